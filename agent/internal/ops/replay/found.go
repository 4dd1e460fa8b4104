package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/cmdline"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// This file finds the logs that a replay reads if nobody names one.

// foundLogs are logs of this host with what they were rotated to. Rotated files and the journal are read as far back as inputs.PastSpan.
type foundLogs struct {
	names  []string // of files, the newest first, and of journals
	words  []string // the same for people
	closed []string // what the caller may not read
	group  string   // whose members may
}

// find adds what this host keeps of the lines of an input.
func (o *replayOptions) find(f *foundLogs, in tail.Input) {
	files, journals := tail.Kept(in, o.began.Add(-inputs.PastSpan))
	files = slices.DeleteFunc(files, func(name string) bool { return slices.Contains(f.names, name) || f.isClosed(name, name) })
	if n := len(files); n > 0 {
		name := strings.TrimPrefix(in.ID(), "file:")
		if n > 1 {
			name += fmt.Sprintf(" (%d files)", n)
		}
		f.names, f.words = append(f.names, files...), append(f.words, name)
	}
	for _, j := range journals {
		if closed := tail.ClosedJournal(tail.JournalFolders); closed != "" && f.isClosed(closed, "the journal") {
			continue
		}
		if o.journals == nil {
			o.journals = map[string]*tail.Journal{}
		}
		o.journals[j.ID()] = j
		f.names, f.words = append(f.names, j.ID()), append(f.words, fmt.Sprintf("the last %d days of the journal", int(inputs.PastSpan.Hours()/24)))
	}
}

// isClosed reports whether the caller may not read a file, and notes that.
func (f *foundLogs) isClosed(path, words string) bool {
	file, err := os.Open(path)
	if err == nil {
		file.Close()
	}
	if !errors.Is(err, os.ErrPermission) {
		return false
	}
	if !slices.Contains(f.closed, words) {
		f.closed = append(f.closed, words)
	}
	if f.group == "" {
		f.group = tail.GroupOf(path)
	}
	return true
}

// permission is the error if all is closed. command is what the caller has typed.
func (f *foundLogs) permission(command string) error {
	cure := fmt.Sprintf("run `sudo %s`", command)
	if f.group != "" {
		cure += ", or become a member of the group " + f.group
	}
	return hint.New(cure+", or name a log that you may read: "+command+" FILE", "you may not read %s: %w", and(f.closed), os.ErrPermission)
}

// findLogs takes the logs that `check` finds. It says in one line which they are.
func (o *replayOptions) findLogs(ctx context.Context, cfg *config.Config, stderr io.Writer) error {
	var f foundLogs
	for _, l := range append(inputs.FormatLogs(cfg), cfg.Logs...) {
		o.find(&f, inputs.OpenOne(l, tail.FileOptions{}, tail.JournalOptions{}, nil, nil))
	}
	if len(cfg.Logs) == 0 {
		found, err := tail.Discover(ctx, inputs.Where(cfg))
		if err != nil {
			return err
		}
		for _, in := range found.Inputs {
			if in.Units != nil && len(in.Wrote) == 0 && tail.ClosedJournal(tail.JournalFolders) == "" {
				continue // no mail server has written to the journal
			}
			if len(in.Wrote) > 0 {
				in.Units = in.Wrote // journalctl takes three times as long to look for all that could have written
			}
			o.find(&f, in.Open(tail.FileOptions{}, tail.GlobOptions{}, tail.JournalOptions{}))
		}
		for _, l := range found.Left {
			f.isClosed(l.What, l.What)
		}
	}
	switch {
	case len(f.names) > 0:
		fmt.Fprintf(stderr, "note: reading %s\n", and(f.words))
		if len(f.closed) > 0 {
			fmt.Fprintf(stderr, "note: you may not read %s (sudo does)\n", and(f.closed))
		}
	case len(f.closed) > 0:
		return f.permission("mxshield-agent replay")
	default:
		return hint.Add(cmdline.UsageError{Err: errors.New("replay needs a FILE: this host has no log of a mail server, neither a file nor in the journal")},
			"name one: mxshield-agent replay FILE, or - for standard input")
	}
	o.files, o.found = f.names, true
	return nil
}
