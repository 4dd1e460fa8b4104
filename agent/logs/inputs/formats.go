package inputs

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/logs/daemons"
	"github.com/mxshield/mxshield/agent/logs/discover"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/agent/parse/format"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file deals with the logs that log format definitions refer to. Such a definition teaches the parser the lines of
// a program that is not a supported mail server, and can name the file or systemd unit that the program logs to. A
// built-in definition's logs are read if discovery finds them. Those of a custom definition need no discovery.

// customFormatLogs returns the logs that custom log format definitions refer to, except those already listed under
// `logs` in the config.
func customFormatLogs(cfg config.Logs) (list []config.Log) {
	forEachFormatLog(cfg, func(definition *format.Format, log format.Log) {
		isSame := func(other config.Log) bool {
			match, _ := filepath.Match(other.File, log.File)
			sameFile := log.File != "" && (match || other.File == log.File)
			sameUnit := log.Unit != "" && other.Journal == log.Unit
			return sameFile || sameUnit
		}
		if definition.Shipped || slices.ContainsFunc(cfg.Inputs, isSame) || slices.ContainsFunc(list, isSame) {
			return
		}

		in := config.Log{File: log.File, Journal: log.Unit}
		if log.User != "" {
			in.Users = []string{log.User}
		}
		list = append(list, in)
	})
	return list
}

// Configured returns the logs that the config and the custom log formats name.
func Configured(cfg config.Logs) []config.Log {
	list := customFormatLogs(cfg)
	for _, log := range cfg.Inputs {
		list = append(list, withFormatUser(cfg, log))
	}
	return list
}

// withFormatUser makes a configured unit trust the user that a log format names for it, as a discovered one does.
func withFormatUser(cfg config.Logs, in config.Log) config.Log {
	forEachFormatLog(cfg, func(_ *format.Format, log format.Log) {
		if log.User != "" && log.Unit == in.Journal {
			in.Users = append(daemons.Users(), log.User)
		}
	})
	return in
}

// DiscoverOptions returns the options for log discovery. They make it search also for the logs that the built-in log
// format definitions refer to.
func DiscoverOptions(cfg config.Logs) (opts discover.Options) {
	forEachFormatLog(cfg, func(definition *format.Format, log format.Log) {
		if !definition.Shipped {
			return
		}
		found := discover.Log{File: log.File, Reason: "used by log format " + definition.Name}
		if log.Unit != "" {
			found.Units = []string{log.Unit}
			found.Users = []string{log.User}
		}
		opts.OtherLogs = append(opts.OtherLogs, found)
	})

	opts.NeedsSyslog = cfg.Formats != nil && slices.ContainsFunc(cfg.Formats.Formats, func(f *format.Format) bool {
		return !f.Shipped && len(f.Logs) == 0
	})
	return opts
}

// forEachFormatLog calls visit for each log of each format definition.
func forEachFormatLog(cfg config.Logs, visit func(*format.Format, format.Log)) {
	if cfg.Formats == nil {
		return
	}
	for _, f := range cfg.Formats.Formats {
		for _, l := range f.Logs {
			visit(f, l)
		}
	}
}

// CheckFormats parses the last lines of each log. If the log belongs to a format and an expected kind of event is
// absent, it prints the format's hint on how to enable logging of that event.
func CheckFormats(ctx context.Context, cfg config.Logs, opened []stream.Input, printf printFunc) {
	if cfg.Formats == nil {
		return
	}
	for _, in := range opened {
		// The mail servers' units have built-in parsers, and searching the journal is slow.
		if in.ID() != mailJournalID {
			checkFormatsOf(ctx, cfg, in, printf)
		}
	}
}

// A printFunc prints a line of the check command's report. name is the heading of the line, if any.
type printFunc = func(name, format string, args ...any)

// checkFormatsOf is CheckFormats for one input.
func checkFormatsOf(ctx context.Context, cfg config.Logs, in stream.Input, printf printFunc) {
	// Parse the end of the log as the agent would, with the MTA that is configured for it.
	mta := maillog.Auto
	for _, l := range cfg.Inputs {
		if OpenInput(l, tail.FileOptions{}, journal.Options{}, nil, nil).ID() == in.ID() {
			mta = l.MTA
		}
	}
	parser := maillog.New(maillog.Options{Formats: cfg.Formats})
	parser.SwitchLog(in.ID(), mta)

	seen := map[maillog.Kind]bool{}
	lines := parseLastBlock(ctx, in, parser, func(e *maillog.Event) { seen[e.Kind] = true })
	if lines == 0 {
		return
	}

	// A format applies if one of the lines matched it, or if it names this log.
	namesInput := func(l format.Log) bool { return in.ID() == "file:"+l.File || in.ID() == "journal:"+l.Unit }
	for _, definition := range cfg.Formats.Formats {
		if !parser.MatchedFormat(definition.Name) && !slices.ContainsFunc(definition.Logs, namesInput) {
			continue
		}
		for _, missing := range definition.Missing {
			if kind, _ := maillog.ParseKind(missing.Kind); !seen[kind] {
				printf("", "note: no %s event found at the end of this log. If you expect one: %s",
					missing.Kind, missing.Hint)
			}
		}
	}
}

// parseLastBlock parses the end of a log and calls onEvent for each event. It returns the number of lines.
func parseLastBlock(
	ctx context.Context, in stream.Input, parser *maillog.Parser, onEvent func(*maillog.Event),
) (lines int) {
	ctx, stop := context.WithTimeout(ctx, 5*time.Second) // journalctl can be slow
	defer stop()

	everyBlock := func([]byte) bool { return true }
	blocks, _ := reread.Backward(ctx, []stream.Input{in}, everyBlock, nil)
	for b := range blocks {
		var e maillog.Event
		for line, ref := range b.Lines() {
			lines++
			if parser.Parse(line, ref, &e) {
				onEvent(&e)
			}
		}
		break // the first block is the end of the log
	}
	return lines
}
