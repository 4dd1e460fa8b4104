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

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/fdstore"
	"github.com/mxshield/mxshield/agent/logs/daemons"
	"github.com/mxshield/mxshield/agent/logs/discover"
	"github.com/mxshield/mxshield/agent/logs/docker"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/syslog"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// BackfillPeriod is how far into the past the agent reads the logs that were written before it started.
const BackfillPeriod = 14 * 24 * time.Hour

// Logs is the set of inputs that the agent reads, either configured or discovered. The caller runs the inputs in All,
// and passes each batch of lines to RecordBatch, so that Logs can report how far behind each input is.
type Logs struct {
	cfg      config.Logs
	sockets  *fdstore.Sockets
	log      *slog.Logger
	warnings *health.Warnings

	All []stream.Input
	// mtaByInput maps an input ID to the MTA configured for it. For other inputs, the MTA is detected from each line.
	mtaByInput map[string]maillog.MTA

	mu                sync.Mutex           // guards the fields below
	caughtUp          map[string]bool      // IDs of the inputs whose end has been reached at least once
	newestEventTime   map[string]time.Time // time of the newest event, by input ID
	backlogSince      map[string]time.Time // since when an input has not reached its end, by input ID
	journalCheckpoint []byte               // of the last batch from mailJournalID
}

const mailJournalID = "journal:" + discover.MailJournal

// New returns a set without inputs; see Open.
func New(cfg config.Logs, sockets *fdstore.Sockets, log *slog.Logger, warnings *health.Warnings) *Logs {
	return &Logs{
		cfg:             cfg,
		sockets:         sockets,
		log:             log,
		warnings:        warnings,
		mtaByInput:      map[string]maillog.MTA{},
		caughtUp:        map[string]bool{},
		newestEventTime: map[string]time.Time{},
		backlogSince:    map[string]time.Time{},
	}
}

// Open opens the configured logs or, if there are none, the discovered logs. checkpoints holds the log positions from
// the state file. journalPeriod is how far back to read a journal that has no checkpoint; 0 means one hour.
// It is set only at the first start, when files are read back to BackfillPeriod whatever their size.
func (l *Logs) Open(ctx context.Context, checkpoints map[string][]byte, journalPeriod time.Duration) {
	parseTimestamp := newTimestampFunc()
	fileOpts := tail.FileOptions{
		Synchronizer:   tail.NewSynchronizer(parseTimestamp),
		ParseTimestamp: parseTimestamp,
		Log:            l.log,
	}
	if journalPeriod > 0 {
		fileOpts.BackfillSince = time.Now().Add(-BackfillPeriod)
	}
	journalOpts := journal.Options{ParseTimestamp: parseTimestamp, Since: journalPeriod, Log: l.log}
	l.migrateJournalCheckpoint(checkpoints)

	for _, log := range l.cfg.Inputs {
		in := OpenInput(withFormatUser(l.cfg, log), fileOpts, journalOpts, checkpoints, l.sockets)
		l.All = append(l.All, in)
		l.mtaByInput[in.ID()] = log.MTA
	}
	if l.cfg.None { // the config disables reading logs
		return
	}

	for _, log := range customFormatLogs(l.cfg) {
		l.All = append(l.All, OpenInput(log, fileOpts, journalOpts, checkpoints, l.sockets))
	}
	if len(l.cfg.Inputs) > 0 {
		return
	}

	// The config names no logs, so search for them now, and again while the agent runs.
	discoverOpts := DiscoverOptions(l.cfg)
	found, err := discover.Logs(ctx, discoverOpts)
	report := l.newDiscoveryReporter()
	report(found)
	l.warnings.Check("input", "mail log discovery failed", err)
	l.All = append(l.All, discover.NewAuto(found, discover.AutoOptions{
		Discover:    discoverOpts,
		File:        fileOpts,
		Journal:     journalOpts,
		Checkpoints: checkpoints,
		OnChange:    report,
		Log:         l.log,
	}))
}

// newDiscoveryReporter returns a function that logs a result of discovery, and replaces the warnings of the previous
// result.
func (l *Logs) newDiscoveryReporter() func(discover.Result) {
	previous := 0 // number of warnings in the previous result
	return func(found discover.Result) {
		if len(found.Inputs) > 0 {
			l.warnings.Clear("input")
		}
		for i := range max(previous, len(found.Warnings)) {
			key := fmt.Sprintf("input %d", i)
			if i < len(found.Warnings) {
				l.warnings.Warn(key, found.Warnings[i], nil)
			} else {
				l.warnings.Clear(key)
			}
		}
		previous = len(found.Warnings)

		for _, in := range found.Inputs {
			l.log.Info("mail log discovered", "input", in.Name(), "why", in.Reason)
		}
		for _, skipped := range found.Skipped {
			l.log.Info("log skipped", "log", skipped.Name, "why", skipped.Reason)
		}
	}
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

// migrateJournalCheckpoint lets the journal of all mail servers continue at the checkpoint for Postfix's units, if it
// has none of its own and no input uses that one. Records that other mail servers have written since are read as well.
func (l *Logs) migrateJournalCheckpoint(checkpoints map[string][]byte) {
	const oldID, newID = "journal:postfix", mailJournalID
	isOldIDInUse := slices.ContainsFunc(l.cfg.Inputs, func(log config.Log) bool { return log.Journal == "postfix" })
	if checkpoints[oldID] != nil && checkpoints[newID] == nil && !isOldIDInUse {
		checkpoints[newID] = checkpoints[oldID]
	}
}

// OpenInput returns the input for a configured log, without starting to read it. checkpoints holds the saved read
// positions by input ID. It and sockets may be nil if the input will not be run.
func OpenInput(
	log config.Log, fileOpts tail.FileOptions, journalOpts journal.Options,
	checkpoints map[string][]byte, sockets *fdstore.Sockets,
) stream.Input {
	switch {
	case log.Journal == discover.MailJournal:
		journalOpts.Name = log.Journal
		return journal.New(daemons.Units(), journalOpts)
	case log.Journal != "":
		journalOpts.Users = log.Users
		return journal.New([]string{log.Journal}, journalOpts)
	case log.Docker != "":
		return docker.New(log.Docker, docker.Options{File: fileOpts, Journal: journalOpts, Checkpoints: checkpoints})
	case log.Syslog != "":
		return syslog.New(log.Network, log.Syslog, syslog.Options{
			Users:          log.Users,
			Group:          log.Group,
			ParseTimestamp: fileOpts.ParseTimestamp,
			Log:            fileOpts.Log,
			ListenUDP:      sockets.ListenUDP,
		})
	case log.Stdin:
		return tail.NewStdin(tail.StdinOptions{ParseTimestamp: fileOpts.ParseTimestamp, Log: fileOpts.Log})
	case tail.IsGlob(log.File):
		return tail.NewGlob(log.File, tail.GlobOptions{File: fileOpts, Checkpoints: checkpoints})
	}
	return tail.NewFile(log.File, fileOpts)
}

// ActiveInputs returns the inputs that are currently followed. Discovered logs are listed individually.
func (l *Logs) ActiveInputs() (list []stream.Input) {
	for _, in := range l.All {
		if found, ok := in.(*discover.Auto); ok {
			list = append(list, found.Inputs()...)
		} else {
			list = append(list, in)
		}
	}
	return list
}

// activeIDs returns the IDs of ActiveInputs.
func (l *Logs) activeIDs() (ids []string) {
	for _, in := range l.ActiveInputs() {
		ids = append(ids, in.ID())
	}
	return ids
}

// ReadsRejectLog reports whether a log is Exim's main log, and its reject log is read too. log is the ID or the path of
// a file, which may have been rotated.
func (l *Logs) ReadsRejectLog(log string) bool {
	return discover.ReadsRejectLog(l.activeIDs(), strings.TrimPrefix(log, "file:"))
}

// HasMultipleLogs reports whether there is more than one log.
func (l *Logs) HasMultipleLogs() bool {
	return len(l.All) > 1 || slices.ContainsFunc(l.All, func(in stream.Input) bool {
		_, isMulti := in.(multiInput)
		return isMulti
	})
}

// MTA returns the mail server that is configured for the batch's input, or Auto if none is configured.
func (l *Logs) MTA(b *stream.Batch) maillog.MTA { return l.mtaByInput[cmp.Or(b.Parent, b.Input)] }

// RecordBatch records that b has been read. at is the time of its newest event, or zero if it had no events.
func (l *Logs) RecordBatch(b *stream.Batch, at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	switch {
	case b.Checkpoint == nil: // the file no longer exists
		delete(l.newestEventTime, b.Input)
	case !at.IsZero():
		l.newestEventTime[b.Input] = at
	}
	if b.CaughtUp {
		l.caughtUp[b.Input] = true
	}
	if b.CaughtUp || b.Checkpoint == nil {
		delete(l.backlogSince, b.Input)
	} else if l.backlogSince[b.Input].IsZero() {
		l.backlogSince[b.Input] = b.ReadTime
	}
	if b.Input == mailJournalID {
		l.journalCheckpoint = b.Checkpoint
	}
}

// FileCheckpoints returns the checkpoints to save after the last batch; see discover.FileCheckpoints.
func (l *Logs) FileCheckpoints() map[string][]byte {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()

	l.mu.Lock()
	checkpoint := l.journalCheckpoint
	l.mu.Unlock()

	for _, in := range l.ActiveInputs() {
		if in.ID() == mailJournalID {
			return discover.FileCheckpoints(ctx, in, checkpoint)
		}
	}
	return nil
}

// HasCaughtUp reports whether the end of the log with the given input ID has been reached at least once.
func (l *Logs) HasCaughtUp(id string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.caughtUp[id]
}

// AllCaughtUp reports whether every input has delivered all lines that were written before the agent started.
func (l *Logs) AllCaughtUp() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !slices.ContainsFunc(l.All, func(in stream.Input) bool { return !l.caughtUp[in.ID()] })
}
