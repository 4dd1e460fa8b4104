// Package inputs opens the logs that the agent reads: the configured logs or, if there are none, the logs found by
// discovery. It tracks how far each input has been read and reports problems that prevent reading.
package inputs

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/fdstore"
	"github.com/mxshield/mxshield/agent/internal/logs/daemons"
	"github.com/mxshield/mxshield/agent/internal/logs/discover"
	"github.com/mxshield/mxshield/agent/internal/logs/docker"
	"github.com/mxshield/mxshield/agent/internal/logs/journal"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/syslog"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// BackfillPeriod is how far into the past the agent reads the logs that were written before it started.
const BackfillPeriod = 14 * 24 * time.Hour

// Logs is the set of inputs that the agent reads, either configured or discovered.
type Logs struct {
	cfg      config.Logs
	sockets  *fdstore.Sockets
	log      *slog.Logger
	warnings *health.Warnings
	All      []stream.Input
	// mtaByInput maps an input ID to the MTA configured for it. For other inputs, the MTA is detected from each line.
	mtaByInput map[string]maillog.MTA

	mu              sync.Mutex // guards the fields below
	caughtUp        map[string]bool
	newestEventTime map[string]time.Time // time of the newest event, by input ID
}

func New(cfg config.Logs, sockets *fdstore.Sockets, log *slog.Logger, warnings *health.Warnings) *Logs {
	return &Logs{
		cfg:             cfg,
		sockets:         sockets,
		log:             log,
		warnings:        warnings,
		mtaByInput:      map[string]maillog.MTA{},
		caughtUp:        map[string]bool{},
		newestEventTime: map[string]time.Time{},
	}
}

// Open opens the configured logs or, if there are none, the discovered logs. checkpoints holds the log positions from
// the state file. journalPeriod is how far back to read a journal that has no checkpoint; 0 means one hour.
func (r *Logs) Open(ctx context.Context, checkpoints map[string][]byte, journalPeriod time.Duration) {
	parseTimestamp := newTimestampFunc()
	fo := tail.FileOptions{
		Synchronizer:   tail.NewSynchronizer(parseTimestamp),
		ParseTimestamp: parseTimestamp,
		Log:            r.log,
	}
	jo := journal.Options{ParseTimestamp: parseTimestamp, Since: journalPeriod, Log: r.log}
	r.migrateJournalCheckpoint(checkpoints)
	for _, l := range r.cfg.Inputs {
		in := OpenInput(l, fo, jo, checkpoints, r.sockets)
		r.All = append(r.All, in)
		r.mtaByInput[in.ID()] = l.MTA
	}
	if r.cfg.None {
		return
	}
	for _, l := range CustomFormatLogs(r.cfg) {
		r.All = append(r.All, OpenInput(l, fo, jo, checkpoints, r.sockets))
	}
	if len(r.cfg.Inputs) > 0 {
		return
	}
	discoverOpts := DiscoverOptions(r.cfg)
	found, err := discover.Logs(ctx, discoverOpts)
	if err != nil {
		r.warnings.Warn("input", "mail log discovery failed", err)
	}
	warned := 0
	report := func(found discover.Result) {
		for i := range max(warned, len(found.Warnings)) {
			if key := fmt.Sprintf("input %d", i); i < len(found.Warnings) {
				r.warnings.Warn(key, found.Warnings[i], nil)
			} else {
				r.warnings.Clear(key)
			}
		}
		warned = len(found.Warnings)
		for _, in := range found.Inputs {
			r.log.Info("mail log discovered", "input", in.Name(), "why", in.Reason)
		}
		for _, l := range found.Skipped {
			r.log.Info("log skipped", "log", l.Name, "why", l.Reason)
		}
	}
	report(found)
	r.All = append(r.All, discover.NewAuto(found, discover.AutoOptions{
		Discover:    discoverOpts,
		File:        fo,
		Journal:     jo,
		Checkpoints: checkpoints,
		OnChange:    report,
		Log:         r.log,
	}))
}

// multiInput is an input that consists of several logs, such as a glob pattern or a container.
type multiInput interface{ Parts() []stream.Status }

// newTimestampFunc returns a function, safe for concurrent use, that parses the timestamp of a log line.
func newTimestampFunc() stream.TimestampFunc {
	var mu sync.Mutex
	parser := maillog.New(maillog.Options{})
	return func(line []byte, ref time.Time) (time.Time, bool) {
		mu.Lock()
		defer mu.Unlock()
		return parser.Timestamp(line, ref)
	}
}

// migrateJournalCheckpoint converts the journal checkpoint of version 0.1.0, which read only Postfix's units. Records
// that other mail servers have written since that checkpoint are read as well.
func (r *Logs) migrateJournalCheckpoint(checkpoints map[string][]byte) {
	const before, now = "journal:postfix", "journal:" + discover.MailJournal
	if checkpoints[before] == nil || checkpoints[now] != nil || slices.ContainsFunc(r.cfg.Inputs, func(l config.Log) bool { return l.Journal == "postfix" }) {
		return
	}
	checkpoints[now] = checkpoints[before]
}

func OpenInput(l config.Log, fo tail.FileOptions, jo journal.Options, checkpoints map[string][]byte, sockets *fdstore.Sockets) stream.Input {
	switch {
	case l.Journal == discover.MailJournal:
		jo.Name = l.Journal
		return journal.New(daemons.Units(), jo)
	case l.Journal != "":
		jo.Users = l.Users
		return journal.New([]string{l.Journal}, jo)
	case l.Docker != "":
		return docker.New(l.Docker, docker.Options{File: fo, Journal: jo, Checkpoints: checkpoints})
	case l.Syslog != "":
		return syslog.New(l.Network, l.Syslog, syslog.Options{
			Users:          l.Users,
			Group:          l.Group,
			ParseTimestamp: fo.ParseTimestamp,
			Log:            fo.Log,
			ListenUDP:      sockets.ListenUDP,
		})
	case l.Stdin:
		return tail.NewStdin(tail.StdinOptions{ParseTimestamp: fo.ParseTimestamp, Log: fo.Log})
	case tail.IsGlob(l.File):
		return tail.NewGlob(l.File, tail.GlobOptions{File: fo, Checkpoints: checkpoints, Log: fo.Log})
	}
	return tail.NewFile(l.File, fo)
}

// ActiveInputs returns the inputs that are currently followed. Discovered logs are listed individually.
func (r *Logs) ActiveInputs() (list []stream.Input) {
	for _, in := range r.All {
		if found, ok := in.(*discover.Auto); ok {
			list = append(list, found.Inputs()...)
		} else {
			list = append(list, in)
		}
	}
	return list
}

// HasMultipleLogs reports whether there is more than one log.
func (r *Logs) HasMultipleLogs() bool {
	return len(r.All) > 1 || slices.ContainsFunc(r.All, func(in stream.Input) bool {
		_, parts := in.(multiInput)
		return parts
	})
}

// MTA returns the mail server that is configured for the batch's input, or Auto if none is configured.
func (r *Logs) MTA(b *stream.Batch) maillog.MTA { return r.mtaByInput[cmp.Or(b.Parent, b.Input)] }

// RecordBatch records that b has been read. at is the time of its newest event, or zero if it had no events.
func (r *Logs) RecordBatch(b *stream.Batch, at time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case b.Checkpoint == nil: // the file no longer exists
		delete(r.newestEventTime, b.Input)
	case !at.IsZero():
		r.newestEventTime[b.Input] = at
	}
	if b.CaughtUp {
		r.caughtUp[b.Input] = true
	}
}

// AllCaughtUp reports whether every input has delivered all lines that were written before the agent started.
func (r *Logs) AllCaughtUp() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !slices.ContainsFunc(r.All, func(in stream.Input) bool { return !r.caughtUp[in.ID()] })
}

// AddStatus appends the status of each input to the agent's status and adds any problems to warnings. The files that
// match a glob pattern are listed after the pattern.
func (r *Logs) AddStatus(to *control.Status, warnings map[string]string) {
	add := func(t stream.Status, parent string) {
		in := control.Input{
			ID:         t.Input,
			Of:         parent,
			State:      t.State,
			Detail:     t.Detail,
			Lag:        t.Lag,
			Lines:      t.Lines,
			Truncated:  t.Truncated,
			Suppressed: t.Suppressed,
			Untrusted:  t.Untrusted,
			Dropped:    t.Dropped,
			LastLine:   t.LastLineAt,
			LastError:  t.LastError,
		}
		if t.TimeZoneNote != "" {
			in.Detail = strings.TrimPrefix(in.Detail+"; "+t.TimeZoneNote, "; ")
		}
		r.mu.Lock()
		newestEvent := r.newestEventTime[t.Input]
		r.mu.Unlock()
		if lag := to.Now.Sub(newestEvent); (t.State == stream.Reading || t.Lag > 0) && !newestEvent.IsZero() && lag > 0 {
			in.LagSeconds = lag.Round(time.Millisecond).Seconds()
		}
		if t.Suppressed > 0 {
			warnings["suppressed "+t.Input] = fmt.Sprintf("%s: %s dropped by syslog or journald rate limiting, so attacks may be missed; raise RateLimitBurst in journald.conf, or the imuxsock rate limit in rsyslog.conf", t.Input, hint.Count(t.Suppressed, "log message was", "log messages were"))
		}
		if !t.LossDetectedAt.IsZero() && to.Now.Sub(t.LossDetectedAt) < 24*time.Hour {
			warnings["lost "+t.Input] = t.Input + ": lines logged while the agent was stopped may have been missed, because the rotated file was deleted or cannot be decompressed; add delaycompress to the logrotate config"
		}
		if to.Now.Sub(t.LoginIgnoredAt) < time.Hour {
			warnings["forgeable "+t.Input] = t.Input + ": Dovecot's logins are ignored, because any client can forge them through nginx's lines in the same output; in Mailu, write info_log_path = /proc/1/fd/1 to overrides/nginx/dovecot/proxy.conf and restart front"
		}
		if t.Dropped > 0 {
			warnings["dropped "+t.Input] = fmt.Sprintf("%s: the kernel dropped %s because the receive buffer was full, so log lines were lost; raise net.core.rmem_max, or use a Unix socket", t.Input, hint.Count(t.Dropped, "datagram", "datagrams"))
		}
		if t.State == stream.Ended {
			warnings["ended "+t.Input] = t.Detail + "; restart the agent together with the command that pipes the log to it"
		}
		to.Inputs = append(to.Inputs, in)
	}
	for _, in := range r.ActiveInputs() {
		t := in.Status()
		if text := describeProblem(&t); text != "" {
			warnings["unread "+t.Input] = text
		}
		g, ok := in.(multiInput)
		parts := []stream.Status{t}
		if ok {
			parts = g.Parts()
		}
		if text := describeFullDisk(t.Input, parts); text != "" {
			warnings["unread full "+t.Input] = text
		}
		if !ok {
			add(t, "")
			continue
		}
		// Error counters and warnings are reported for the individual files, not for the pattern.
		to.Inputs = append(to.Inputs, control.Input{
			ID:        t.Input,
			State:     t.State,
			Detail:    t.Detail,
			Lag:       t.Lag,
			Lines:     t.Lines,
			LastLine:  t.LastLineAt,
			LastError: t.LastError,
		})
		for i, p := range sortForDisplay(parts) {
			if i < maxListedFiles || p.Suppressed > 0 || !p.LossDetectedAt.IsZero() || !p.LoginIgnoredAt.IsZero() || p.State == stream.Failed {
				add(p, t.Input)
			}
		}
	}
}

// maxListedFiles is the number of files per glob pattern that the status lists. Further files are listed only if they
// have a problem.
const maxListedFiles = 64

// sortForDisplay sorts file statuses by most recent line if there are more than maxListedFiles. A shorter list stays
// sorted by name.
func sortForDisplay(parts []stream.Status) []stream.Status {
	if len(parts) > maxListedFiles {
		slices.SortStableFunc(parts, func(a, b stream.Status) int { return b.LastLineAt.Compare(a.LastLineAt) })
	}
	return parts
}
