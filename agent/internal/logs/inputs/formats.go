package inputs

import (
	"bytes"
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/format"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// FormatLogs returns the logs that formats of this host name, and that `logs` in the config does not.
func FormatLogs(cfg *config.Config) (list []config.Log) {
	eachLog(cfg, func(f *format.Format, l format.Log) {
		named := func(o config.Log) bool {
			match, _ := filepath.Match(o.File, l.File)
			return l.File != "" && (match || o.File == l.File) || l.Unit != "" && o.Journal == l.Unit
		}
		if f.Shipped || slices.ContainsFunc(cfg.Logs, named) || slices.ContainsFunc(list, named) {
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

// Where says where to look for logs: those of shipped formats may be there too.
func Where(cfg *config.Config) (o tail.DiscoverOptions) {
	eachLog(cfg, func(f *format.Format, l format.Log) {
		if !f.Shipped {
			return
		}
		found := tail.Found{File: l.File, Why: "the format " + f.Name + " reads it"}
		if l.Unit != "" {
			found.Units, found.Users = []string{l.Unit}, []string{l.User}
		}
		o.Others = append(o.Others, found)
	})
	return o
}

func eachLog(cfg *config.Config, visit func(*format.Format, format.Log)) {
	if cfg.Formats == nil {
		return
	}
	for _, f := range cfg.Formats.Formats {
		for _, l := range f.Logs {
			visit(f, l)
		}
	}
}

// CheckFormats says what to switch on in a program whose log has none of the events that its format misses then. It looks at the end of the log.
func CheckFormats(ctx context.Context, cfg *config.Config, opened []tail.Input, p func(name, format string, a ...any)) {
	eachLog(cfg, func(f *format.Format, l format.Log) {
		of := func(in tail.Input) bool { return in.ID() == "file:"+l.File || in.ID() == "journal:"+l.Unit }
		i := slices.IndexFunc(opened, of)
		if i < 0 || len(f.Missing) == 0 {
			return
		}
		ctx, stop := context.WithTimeout(ctx, 5*time.Second)
		defer stop()
		parser, kinds, lines := maillog.New(maillog.Options{Formats: cfg.Formats}), map[maillog.Kind]bool{}, 0
		parser.Switch(opened[i].ID(), maillog.Auto)
		blocks, _ := tail.Back(ctx, opened[i:i+1], func([]byte) bool { return true })
		for b := range blocks {
			var e maillog.Event
			for line := range bytes.Lines(b.Text) {
				if lines++; parser.Parse(line, b.Ref, &e) {
					kinds[e.Kind] = true
				}
			}
			break
		}
		for _, m := range f.Missing {
			if k, _ := maillog.ParseKind(m.Kind); lines > 0 && !kinds[k] {
				p("", "note: the end of this log has no event %s. If there should be one: %s", m.Kind, m.Cure)
			}
		}
	})
}
