package inputs

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/logs/discover"
	"github.com/mxshield/mxshield/agent/internal/logs/journal"
	"github.com/mxshield/mxshield/agent/internal/logs/reread"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/format"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// CustomFormatLogs returns the logs that custom log format definitions refer to, except those already listed under
// `logs` in the config.
func CustomFormatLogs(cfg config.Logs) (list []config.Log) {
	forEachFormatLog(cfg, func(f *format.Format, l format.Log) {
		isSame := func(other config.Log) bool {
			match, _ := filepath.Match(other.File, l.File)
			sameFile := l.File != "" && (match || other.File == l.File)
			sameUnit := l.Unit != "" && other.Journal == l.Unit
			return sameFile || sameUnit
		}
		if f.Shipped || slices.ContainsFunc(cfg.Inputs, isSame) || slices.ContainsFunc(list, isSame) {
			return
		}

		in := config.Log{File: l.File, Journal: l.Unit}
		if l.User != "" {
			in.Users = []string{l.User}
		}
		list = append(list, in)
	})
	return list
}

// DiscoverOptions returns the options for log discovery. They make it search also for the logs that the built-in log
// format definitions refer to.
func DiscoverOptions(cfg config.Logs) (opts discover.Options) {
	forEachFormatLog(cfg, func(f *format.Format, l format.Log) {
		if !f.Shipped {
			return
		}
		found := discover.Log{File: l.File, Reason: "used by log format " + f.Name}
		if l.Unit != "" {
			found.Units = []string{l.Unit}
			found.Users = []string{l.User}
		}
		opts.OtherLogs = append(opts.OtherLogs, found)
	})
	return opts
}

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
		if in.ID() != "journal:"+discover.MailJournal {
			checkFormatsOf(ctx, cfg, in, printf)
		}
	}
}

// A printFunc prints a line of the check command's report. name is the heading of the line, if any.
type printFunc = func(name, format string, args ...any)

func checkFormatsOf(ctx context.Context, cfg config.Logs, in stream.Input, printf printFunc) {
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

	namesInput := func(l format.Log) bool { return in.ID() == "file:"+l.File || in.ID() == "journal:"+l.Unit }
	for _, f := range cfg.Formats.Formats {
		if !parser.MatchedFormat(f.Name) && !slices.ContainsFunc(f.Logs, namesInput) {
			continue
		}
		for _, m := range f.Missing {
			if kind, _ := maillog.ParseKind(m.Kind); !seen[kind] {
				printf("", "note: no %s event found at the end of this log. If you expect one: %s", m.Kind, m.Hint)
			}
		}
	}
}

// parseLastBlock parses the end of a log and calls f for each event. It returns the number of lines.
func parseLastBlock(ctx context.Context, in stream.Input, parser *maillog.Parser, f func(*maillog.Event)) (lines int) {
	ctx, stop := context.WithTimeout(ctx, 5*time.Second) // journalctl can be slow
	defer stop()

	blocks, _ := reread.Backward(ctx, []stream.Input{in}, func([]byte) bool { return true }, nil)
	for b := range blocks {
		var e maillog.Event
		for line, ref := range b.Lines() {
			lines++
			if parser.Parse(line, ref, &e) {
				f(&e)
			}
		}
		break
	}
	return lines
}
