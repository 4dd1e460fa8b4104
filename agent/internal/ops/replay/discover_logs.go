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
	"github.com/mxshield/mxshield/agent/internal/logs/discover"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/logs/journal"
	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/internal/logs/reread"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// This file discovers the logs to replay if the command line has no files.

// discoveredLogs lists the mail logs found on this host. Rotated files and journal entries are included only as far
// back as the agent's own backfill reads (inputs.BackfillPeriod).
type discoveredLogs struct {
	names        []string // file paths, newest first, and journal IDs
	descriptions []string // descriptions of the logs for messages
	unreadable   []string // logs that the user has no permission to read
	readGroup    string   // Unix group whose members can read the logs listed in unreadable
}

// addInputLogs adds to f the files and journals that hold the past lines of a log input.
func (o *options) addInputLogs(f *discoveredLogs, in stream.Input) {
	known := len(f.names)
	since := o.startTime.Add(-inputs.BackfillPeriod)
	files, journals, err := reread.RetainedLogs(in, since)
	if err != nil {
		o.discoveryErrors = append(o.discoveryErrors, err)
	}
	files = slices.DeleteFunc(files, func(name string) bool {
		if err := oldlogs.CheckExtension(name); err != nil {
			o.discoveryErrors = append(o.discoveryErrors, err)
			return true
		}
		return slices.Contains(f.names, name) || f.recordIfUnreadable(name, name)
	})
	if n := len(files); n > 0 {
		name := strings.TrimPrefix(in.ID(), "file:")
		if n > 1 {
			name += fmt.Sprintf(" (%d files)", n)
		}
		f.names = append(f.names, files...)
		f.descriptions = append(f.descriptions, name)
	}
	for _, j := range journals {
		if closed := journal.UnreadableFile(journal.Dirs); closed != "" && f.recordIfUnreadable(closed, "the journal") {
			continue
		}
		if o.journals == nil {
			o.journals = map[string]func() (io.ReadCloser, error){}
		}
		o.journals[j.ID()] = func() (io.ReadCloser, error) { return j.ReadRange(since, o.startTime) }
		f.names, f.descriptions = append(f.names, j.ID()), append(f.descriptions, fmt.Sprintf("the last %d days of the journal", int(inputs.BackfillPeriod.Hours()/24)))
	}

	if o.programs == nil {
		o.programs = map[string]string{}
	}
	for _, name := range f.names[known:] {
		o.programs[name] = reread.ContainerProgram(in)
	}
}

// recordIfUnreadable reports whether the user lacks permission to read path, and records the file if so.
func (f *discoveredLogs) recordIfUnreadable(path, description string) bool {
	file, err := os.Open(path)
	if err == nil {
		file.Close()
	}
	if !errors.Is(err, os.ErrPermission) {
		return false
	}
	if !slices.Contains(f.unreadable, description) {
		f.unreadable = append(f.unreadable, description)
	}
	if f.readGroup == "" {
		f.readGroup = tail.FileGroup(path)
	}
	return true
}

// permissionError returns the error for the case that no log is readable. Its hint suggests running command with sudo.
func (f *discoveredLogs) permissionError(command string) error {
	remedy := fmt.Sprintf("run `sudo %s`", command)
	if f.readGroup != "" {
		remedy += ", join the group " + f.readGroup
	}
	return hint.New(remedy+", or specify a readable log: "+command+" FILE", "cannot read %s: %w", hint.JoinWithAnd(f.unreadable), os.ErrPermission)
}

// discoverLogs selects the logs that `mxshield-agent check` would find, and prints them in one line.
func (o *options) discoverLogs(ctx context.Context, cfg *config.Config, stderr io.Writer) error {
	var f discoveredLogs
	for _, l := range append(inputs.CustomFormatLogs(cfg.Logs), cfg.Logs.Inputs...) {
		o.addInputLogs(&f, inputs.OpenInput(l, tail.FileOptions{}, journal.Options{}, nil, nil))
	}
	if len(cfg.Logs.Inputs) == 0 {
		found, err := discover.Logs(ctx, inputs.DiscoverOptions(cfg.Logs))
		if err != nil {
			return err
		}
		for _, in := range found.Inputs {
			if in.Units != nil && len(in.ActiveUnits) == 0 && journal.UnreadableFile(journal.Dirs) == "" {
				continue // no MTA has written to the journal
			}
			if len(in.ActiveUnits) > 0 {
				// Select only the systemd units that have written to the journal, because journalctl takes three times
				// as long to search all possible MTA units.
				in.Units = in.ActiveUnits
			}
			o.addInputLogs(&f, in.Open(tail.FileOptions{}, tail.GlobOptions{}, journal.Options{}))
		}
		for _, l := range found.Skipped {
			f.recordIfUnreadable(l.Name, l.Name)
		}
	}
	switch {
	case len(f.names) > 0:
		fmt.Fprintf(stderr, "note: reading %s\n", hint.JoinWithAnd(f.descriptions))
		if len(f.unreadable) > 0 {
			fmt.Fprintf(stderr, "note: no permission to read %s (run with sudo to include all logs)\n", hint.JoinWithAnd(f.unreadable))
		}
	case len(f.unreadable) > 0:
		return f.permissionError("mxshield-agent replay")
	case len(o.discoveryErrors) > 0:
		return o.discoveryErrors[0]
	default:
		return hint.Add(cmdline.UsageError{Err: errors.New("no mail server log found, either as a file or in the journal")},
			"specify a log: `mxshield-agent replay FILE`, or - for standard input")
	}
	o.files = f.names
	o.filesDiscovered = true
	return nil
}
