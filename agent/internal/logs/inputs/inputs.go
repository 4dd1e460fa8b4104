// Package inputs opens the logs that the agent reads: those in the config, or else those that it finds. It says what keeps one from being read.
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
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// PastSpan is how far back older logs are read.
const PastSpan = 14 * 24 * time.Hour

// Logs are the logs that the agent reads: those in the config, or else those that it found.
type Logs struct {
	cfg     *config.Config
	sockets *fdstore.Sockets
	log     *slog.Logger
	alarms  *health.Warnings
	All     []tail.Input
	mtas    map[string]maillog.MTA // by input; without an entry, each line shows which server wrote it

	mu       sync.Mutex // guards the fields below
	caughtUp map[string]bool
	reached  map[string]time.Time // by input: the time of the newest event
}

func New(cfg *config.Config, sockets *fdstore.Sockets, log *slog.Logger, alarms *health.Warnings) *Logs {
	return &Logs{cfg: cfg, sockets: sockets, log: log, alarms: alarms, mtas: map[string]maillog.MTA{}, caughtUp: map[string]bool{}, reached: map[string]time.Time{}}
}

// Open opens the logs in the config, or else the logs that it finds. marks are the positions from the state file. journal is
// how far back a journal without a position is read; 0 is an hour.
func (r *Logs) Open(ctx context.Context, marks map[string][]byte, journal time.Duration) {
	stamp := newStamp()
	fo, jo := tail.FileOptions{Pace: tail.NewPace(stamp), Stamp: stamp, Log: r.log}, tail.JournalOptions{Stamp: stamp, Since: journal, Log: r.log}
	r.takeOverJournalMark(marks)
	for _, l := range r.cfg.Logs {
		in := OpenOne(l, fo, jo, marks, r.sockets)
		r.All = append(r.All, in)
		r.mtas[in.ID()] = l.MTA
	}
	if r.cfg.NoLogs {
		return
	}
	for _, l := range FormatLogs(r.cfg) {
		r.All = append(r.All, OpenOne(l, fo, jo, marks, r.sockets))
	}
	if len(r.cfg.Logs) > 0 {
		return
	}
	look := Where(r.cfg)
	found, err := tail.Discover(ctx, look)
	if err != nil {
		r.alarms.Warn("input", "the search for the mail servers' logs failed", err)
	}
	warned := 0
	tell := func(found tail.Discovered) {
		for i := range max(warned, len(found.Warnings)) {
			if key := fmt.Sprintf("input %d", i); i < len(found.Warnings) {
				r.alarms.Warn(key, found.Warnings[i], nil)
			} else {
				r.alarms.Clear(key)
			}
		}
		warned = len(found.Warnings)
		for _, in := range found.Inputs {
			r.log.Info("found a mail server's log", "input", in.Name(), "why", in.Why)
		}
		for _, l := range found.Left {
			r.log.Info("not read", "log", l.What, "why", l.Why)
		}
	}
	tell(found)
	r.All = append(r.All, tail.NewAuto(found, tail.AutoOptions{Discover: look, File: fo, Journal: jo, Marks: marks, Found: tell, Log: r.log}))
}

// logs is an input that consists of several files: a pattern, or a container.
type logs interface{ Parts() []tail.Status }

// newStamp returns the function by which the inputs learn when a line was written.
func newStamp() tail.Stamp {
	var mu sync.Mutex
	parser := maillog.New(maillog.Options{})
	return func(line []byte, ref time.Time) (time.Time, bool) {
		mu.Lock()
		defer mu.Unlock()
		return parser.Stamp(line, ref)
	}
}

// takeOverJournalMark converts the position of version 0.1.0 in the journal. That version read Postfix's units only. What other
// mail servers have written since then is read as well.
func (r *Logs) takeOverJournalMark(marks map[string][]byte) {
	const before, now = "journal:postfix", "journal:" + tail.MailJournal
	if marks[before] == nil || marks[now] != nil || slices.ContainsFunc(r.cfg.Logs, func(l config.Log) bool { return l.Journal == "postfix" }) {
		return
	}
	marks[now] = marks[before]
}

func OpenOne(l config.Log, fo tail.FileOptions, jo tail.JournalOptions, marks map[string][]byte, sockets *fdstore.Sockets) tail.Input {
	switch {
	case l.Journal == tail.MailJournal:
		jo.Name = l.Journal
		return tail.NewJournal(tail.MailUnits(), jo)
	case l.Journal != "":
		jo.Users = l.Users
		return tail.NewJournal([]string{l.Journal}, jo)
	case l.Docker != "":
		return tail.NewContainer(l.Docker, tail.ContainerOptions{File: fo, Journal: jo, Marks: marks})
	case l.Syslog != "":
		return tail.NewSyslog(l.Network, l.Syslog, tail.SyslogOptions{Users: l.Users, Group: l.Group, Stamp: fo.Stamp, Log: fo.Log, ListenUDP: sockets.ListenUDP})
	case l.Stdin:
		return tail.NewStdin(tail.StdinOptions{Stamp: fo.Stamp, Log: fo.Log})
	case tail.IsGlob(l.File):
		return tail.NewGlob(l.File, tail.GlobOptions{File: fo, Marks: marks, Log: fo.Log})
	}
	return tail.NewFile(l.File, fo)
}

// Following returns the inputs. Logs that the agent found itself are listed one by one.
func (r *Logs) Following() (list []tail.Input) {
	for _, in := range r.All {
		if found, ok := in.(*tail.Auto); ok {
			list = append(list, found.Inputs()...)
		} else {
			list = append(list, in)
		}
	}
	return list
}

// Several reports whether there is more than one log.
func (r *Logs) Several() bool {
	return len(r.All) > 1 || slices.ContainsFunc(r.All, func(in tail.Input) bool { _, parts := in.(logs); return parts })
}

// MTA returns the mail server that the config names for a batch. It is Auto if the config names none.
func (r *Logs) MTA(b *tail.Batch) maillog.MTA { return r.mtas[cmp.Or(b.Of, b.Input)] }

// Read notes that a batch was read. at is the time of its newest event; zero if it had none.
func (r *Logs) Read(b *tail.Batch, at time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case b.Mark == nil: // the file no longer exists
		delete(r.reached, b.Input)
	case !at.IsZero():
		r.reached[b.Input] = at
	}
	if b.CaughtUp {
		r.caughtUp[b.Input] = true
	}
}

// AllCaughtUp reports whether all lines from before the start have been read.
func (r *Logs) AllCaughtUp() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !slices.ContainsFunc(r.All, func(in tail.Input) bool { return !r.caughtUp[in.ID()] })
}

// Status adds the inputs to the status. A pattern is shown with its files. Problems go to warnings.
func (r *Logs) Status(to *control.Status, warnings map[string]string) {
	add := func(t tail.Status, of string) {
		in := control.Input{
			ID: t.Input, Of: of, State: t.State, Detail: t.Detail, Lag: t.Lag, Lines: t.Lines, Truncated: t.Truncated,
			Suppressed: t.Suppressed, Untrusted: t.Untrusted, Dropped: t.Dropped, LastLine: t.LastLine, LastError: t.LastError,
		}
		if t.Zone != "" {
			in.Detail = strings.TrimPrefix(in.Detail+"; "+t.Zone, "; ")
		}
		r.mu.Lock()
		reached := r.reached[t.Input]
		r.mu.Unlock()
		if behind := to.Now.Sub(reached); (t.State == tail.Reading || t.Lag > 0) && !reached.IsZero() && behind > 0 {
			in.LagSeconds = behind.Round(time.Millisecond).Seconds()
		}
		if t.Suppressed > 0 {
			warnings["suppressed "+t.Input] = fmt.Sprintf("%s: the log says that %s suppressed: raise RateLimitBurst in journald.conf, or the rate limit of imuxsock in rsyslog.conf", t.Input, hint.Count(t.Suppressed, "message was", "messages were"))
		}
		if !t.Lost.IsZero() && to.Now.Sub(t.Lost) < 24*time.Hour {
			warnings["lost "+t.Input] = t.Input + ": lines from the time when the agent was stopped may be missing, because their file is gone or could not be unpacked: write delaycompress into the config of logrotate"
		}
		if t.Dropped > 0 {
			warnings["dropped "+t.Input] = fmt.Sprintf("%s: the kernel dropped %s, because they came faster than they were read: raise net.core.rmem_max, or use a unix socket, whose senders wait", t.Input, hint.Count(t.Dropped, "datagram", "datagrams"))
		}
		if t.State == tail.Ended {
			warnings["ended "+t.Input] = t.Detail + ": start the agent again with the pipe that feeds it"
		}
		to.Inputs = append(to.Inputs, in)
	}
	for _, in := range r.Following() {
		t := in.Status()
		if text := inputTrouble(&t); text != "" {
			warnings["unread "+t.Input] = text
		}
		g, ok := in.(logs)
		if !ok {
			add(t, "")
			continue
		}
		// The files have the counts and the warnings.
		to.Inputs = append(to.Inputs, control.Input{ID: t.Input, State: t.State, Detail: t.Detail, Lag: t.Lag, Lines: t.Lines, LastLine: t.LastLine, LastError: t.LastError})
		for i, p := range foremost(g.Parts()) {
			if i < maxParts || p.Suppressed > 0 || !p.Lost.IsZero() || p.State == tail.Failed {
				add(p, t.Input)
			}
		}
	}
}

// maxParts is how many files of a pattern status shows. If there are more, it shows the others only if they have a problem.
const maxParts = 64

// foremost sorts a short list by name. In a longer list the files that were written to last come first.
func foremost(parts []tail.Status) []tail.Status {
	if len(parts) > maxParts {
		slices.SortStableFunc(parts, func(a, b tail.Status) int { return b.LastLine.Compare(a.LastLine) })
	}
	return parts
}
