package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/discover"
	"github.com/mxshield/mxshield/agent/logs/inputs"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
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

// discoverLogs sets o.files to the logs that `mxshield-agent check` would find, and prints them in one line. These are
// the logs that the config lists, or else those of the installed mail servers.
func (o *options) discoverLogs(ctx context.Context, cfg *config.Config, stderr io.Writer) error {
	var logs discoveredLogs
	for _, configured := range inputs.Configured(cfg.Logs) {
		in := inputs.OpenInput(configured, tail.FileOptions{}, journal.Options{}, nil, nil)
		o.addInputLogs(&logs, in)
	}
	if len(cfg.Logs.Inputs) == 0 {
		if err := o.addMailServerLogs(ctx, &logs, cfg); err != nil {
			return err
		}
	}

	if len(logs.names) == 0 {
		switch {
		case len(logs.unreadable) > 0:
			return logs.permissionError("mxshield-agent replay", sampleHint())
		case len(o.discoveryErrors) > 0:
			return o.discoveryErrors[0]
		}
		return hint.Add(usageErrorf("no mail server log found, either as a file or in the journal"),
			"specify a log: `mxshield-agent replay FILE`, or - for standard input; "+sampleHint())
	}

	fmt.Fprintf(stderr, "note: reading %s\n", hint.JoinWithAnd(logs.descriptions))
	if len(logs.unreadable) > 0 {
		fmt.Fprintf(stderr, "note: no permission to read %s (run with sudo to include all logs)\n",
			hint.JoinWithAnd(logs.unreadable))
	}

	o.files = logs.names
	o.filesDiscovered = true
	return nil
}

// addMailServerLogs adds the logs of the installed mail servers.
func (o *options) addMailServerLogs(ctx context.Context, logs *discoveredLogs, cfg *config.Config) error {
	found, err := discover.Logs(ctx, inputs.DiscoverOptions(cfg.Logs))
	if err != nil {
		return err
	}

	for _, in := range found.Inputs {
		if len(in.ActiveUnits) > 0 {
			// Select only the systemd units that have written to the journal, because journalctl takes three times as
			// long to search all possible MTA units.
			in.Units = in.ActiveUnits
		} else if in.Units != nil && len(in.Copies) == 0 && journal.UnreadableFile(journal.Dirs) == "" {
			continue // the whole journal is readable, and no MTA has written to it
		}
		o.addInputLogs(logs, in.Open(tail.FileOptions{}, tail.GlobOptions{}, journal.Options{}))
	}

	for _, skipped := range found.Skipped {
		logs.recordIfUnreadable(skipped.Name, skipped.Name)
	}
	return nil
}

// addInputLogs adds to logs the files and journals that hold the past lines of a log input, such as mail.log,
// mail.log.1 and mail.log.2.gz. It records in o how to read them, and why any were omitted.
func (o *options) addInputLogs(logs *discoveredLogs, in stream.Input) {
	countBefore := len(logs.names)
	since := o.startTime.Add(-inputs.BackfillPeriod)
	retained, journals, err := reread.RetainedLogs(in, since)
	if err != nil {
		o.discoveryErrors = append(o.discoveryErrors, err)
	}

	// Keep the files that are supported, not listed yet, and readable.
	var files []string
	for _, name := range retained {
		if err := oldlogs.CheckExtension(name); err != nil {
			o.discoveryErrors = append(o.discoveryErrors, err)
			continue
		}
		isListed := slices.Contains(logs.names, name) // another input has the same file
		if !isListed && !logs.recordIfUnreadable(name, name) {
			files = append(files, name)
		}
	}
	if n := len(files); n > 0 {
		name := strings.TrimPrefix(in.ID(), "file:")
		if n > 1 {
			name += fmt.Sprintf(" (%d files)", n)
		}
		logs.names = append(logs.names, files...)
		logs.descriptions = append(logs.descriptions, name)
	}

	for _, j := range journals {
		unreadablePath := journal.UnreadableFile(journal.Dirs)
		if unreadablePath != "" && logs.recordIfUnreadable(unreadablePath, "the journal") {
			continue
		}

		if o.journals == nil {
			o.journals = map[string]func() (io.ReadCloser, error){}
		}
		o.journals[j.ID()] = func() (io.ReadCloser, error) { return j.ReadRange(since, o.startTime) }
		days := int(inputs.BackfillPeriod.Hours() / 24)
		logs.names = append(logs.names, j.ID())
		logs.descriptions = append(logs.descriptions, fmt.Sprintf("the last %d days of the journal", days))
	}

	// The lines of a container may lack the name of the program that wrote them, so record it for the parser.
	if o.programs == nil {
		o.programs = map[string]string{}
	}
	for _, name := range logs.names[countBefore:] {
		o.programs[name] = reread.ContainerProgram(in)
	}
}

// recordIfUnreadable reports whether the user lacks permission to read path, and records the file if so.
func (d *discoveredLogs) recordIfUnreadable(path, description string) bool {
	file, err := os.Open(path)
	if err == nil {
		file.Close()
	}
	if !errors.Is(err, os.ErrPermission) {
		return false
	}

	if !slices.Contains(d.unreadable, description) {
		d.unreadable = append(d.unreadable, description)
	}
	if d.readGroup == "" {
		d.readGroup = tail.FileGroup(path)
	}
	return true
}

// permissionError returns the error for the case that no log is readable. Its hint suggests running command with sudo,
// and then the alternatives.
func (d *discoveredLogs) permissionError(command string, alternatives ...string) error {
	remedy := fmt.Sprintf("run `sudo %s`", command)
	if d.readGroup != "" {
		remedy += ", join the group " + d.readGroup
	}
	remedy += ", or specify a readable log: " + command + " FILE"
	for _, alternative := range alternatives {
		remedy += "; " + alternative
	}
	return hint.New(remedy, "cannot read %s: %w", hint.JoinWithAnd(d.unreadable), os.ErrPermission)
}
