// Package journal reads the systemd journal by running journalctl.
package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/daemons"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// Options configures an Input. Zero values select the defaults.
type Options struct {
	Name    string       // sets the ID to "journal:NAME", independent of the units; optional
	Command []string     // command line that runs journalctl, e.g. with --directory; default {"journalctl"}
	Dirs    []string     // directories of the journal files; default Dirs
	Log     *slog.Logger // logger; default: discard

	Since       time.Duration // how far back to read if there is no checkpoint; default 1 h
	IdleTimeout time.Duration // time without records after which journalctl is restarted; default 10 min
	Backoff     time.Duration // initial delay before rerunning journalctl, doubling up to 30 s; default 250 ms

	// MailFacility adds the records that syslog would write to its mail log. They include those of a server that was
	// started outside its unit, and of a process that exited before journald looked up its unit. Unit patterns then
	// match nothing.
	MailFacility bool

	TrustedUIDs []uint32 // UIDs whose records are accepted; default: root and Users
	Users       []string // user names, resolved when Run starts; default: all mail server users

	Container      string               // name of a container with the journald driver, to follow instead of units
	Program        func() string        // returns the program that the container runs
	ParseTimestamp stream.TimestampFunc // parses the timestamps of container lines; optional
}

// Input follows the records of a set of units in the systemd journal by running journalctl.
//
// Only records from root and from the mail server's user are delivered; journald obtains the UID from the kernel. Any
// other user can write records tagged postfix/smtpd, even within Postfix's unit, where local(8) runs programs on behalf
// of users. Status.Untrusted counts such records.
//
// journalctl silently misses new records when the journal gains a directory, for example when it is made persistent
// (systemd issues 1282 and 8262). It is therefore restarted in that case, and after a long period without records.
//
// Each batch of lines carries a checkpoint, from which a later Run resumes. It holds the cursor, the journal's ID of
// the last record. If that record has been deleted, reading resumes at the next one.
//
// journalctl --follow does not mark the end of the existing records, so Batch.CaughtUp is a heuristic: the last record
// is recent, or no record arrived for half a second.
type Input struct {
	units  []string
	opts   Options
	status stream.StatusHolder
}

// New returns an input for the given units, such as "postfix@-.service". The units need not exist. Patterns are
// allowed, but journalctl exits and is retried as long as they match nothing.
func New(units []string, opts Options) *Input {
	if len(opts.Command) == 0 {
		opts.Command = []string{"journalctl"}
	}
	opts.Since = cmp.Or(opts.Since, time.Hour)
	if opts.Users == nil {
		opts.Users = daemons.Users()
	}
	if opts.Dirs == nil {
		opts.Dirs = Dirs
	}
	opts.IdleTimeout = cmp.Or(opts.IdleTimeout, 10*time.Minute)
	opts.Backoff = cmp.Or(opts.Backoff, 250*time.Millisecond)

	j := &Input{units: slices.Clone(units), opts: opts}
	j.status.Init(j.ID())
	return j
}

// ID returns "journal:" followed by Options.Name if set, otherwise by "CONTAINER_NAME=" and the container name,
// or by the sorted unit names.
func (j *Input) ID() string {
	if j.opts.Name != "" {
		return "journal:" + j.opts.Name
	}
	if j.opts.Container != "" {
		return "journal:" + j.containerMatch()
	}
	return "journal:" + strings.Join(slices.Sorted(slices.Values(j.units)), ",")
}

// containerMatch returns the argument with which journalctl selects the container's records.
func (j *Input) containerMatch() string { return "CONTAINER_NAME=" + j.opts.Container }

// Status returns the state and the counters of the input. It is safe to call from any goroutine.
func (j *Input) Status() stream.Status { return j.status.Get() }

// These constants are the delays and timeouts of the journal reader.
const (
	maxBackoff      = 30 * time.Second
	batchDelay      = 2 * time.Millisecond   // idle time after which a batch is delivered
	idleDelay       = 500 * time.Millisecond // idle time after which the end of the journal is assumed
	recentRecordAge = 5 * time.Second        // a younger record is assumed to be near the end of the journal
	killDelay       = 2 * time.Second        // time between SIGTERM and SIGKILL
)

// Run implements stream.Input. It returns nil when ctx is done, and an error only if no unit is given.
func (j *Input) Run(ctx context.Context, checkpointData []byte, out chan<- stream.Batch) error {
	if len(j.units) == 0 && j.opts.Container == "" { // without a filter, journalctl would print the whole journal
		return hint.New("specify the mail server's systemd unit, such as postfix@-.service",
			"cannot follow the journal: no unit specified")
	}

	// Start at the saved checkpoint. Without one, go back by Options.Since.
	r := j.newReader(out)
	r.checkpoint = stream.Checkpoint{Time: time.Now().Add(-j.opts.Since).UnixMicro()}
	defer r.ReportStop()

	if checkpointData != nil {
		saved, err := stream.DecodeCheckpoint(checkpointData)
		if err == nil && len(saved.Files) > 0 {
			err = fmt.Errorf("%w: belongs to a file, not to the journal", stream.ErrBadCheckpoint)
		}
		if err != nil {
			r.Log.Warn("starting without a checkpoint; lines may be counted twice", "input", r.InputID, "error", err)
		} else {
			r.checkpoint = saved
		}
	} else {
		// Save the starting point at once. After a restart, Since may be shorter, and journalctl can be slow to start.
		b := r.TakeBatch(stream.NotAtEnd)
		if r.Deliver(ctx, b, r.checkpoint) != nil {
			return nil
		}
	}

	r.lastRead = r.checkpoint
	r.delivered.Store(r.checkpoint)
	var lagWatcher sync.WaitGroup
	defer lagWatcher.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	lagWatcher.Go(func() { r.watchLag(ctx) })

	// Restart journalctl whenever it exits. The pause doubles with each failure, until a run delivers records.
	pause := j.opts.Backoff
	r.readsAllBoots = !isOfThisBoot(r.checkpoint.Cursor)
	r.startCatchingUp()
	for {
		countBefore := r.recordCount
		err := r.follow(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err == errRestartJournalctl {
			continue // not a failure, so the status stays as it is
		}

		// If journalctl cannot use the saved cursor, only the text of its error shows that.
		isAboutCursor := strings.Contains(strings.ToLower(err.Error()), "cursor")
		if r.recordCount > countBefore {
			pause = j.opts.Backoff
		} else if r.lastRead.Cursor != "" && isAboutCursor {
			r.Log.Warn("journalctl rejected the saved cursor; resuming from its timestamp", "input", r.InputID,
				"time", r.lastRead.Timestamp(), "error", err)
			r.lastRead.Cursor = ""
			r.checkpoint.Cursor = ""
		} else {
			r.readsAllBoots = false // a damaged file of an earlier boot must not hide new records
		}

		r.ReportFailure("cannot follow the journal; retrying", "retrying in "+hint.Duration(pause), err)
		if !task.Sleep(ctx, pause) {
			return nil
		}
		pause = min(2*pause, maxBackoff)
		r.startCatchingUp()
	}
}

// startCatchingUp records that the end of the journal has yet to be reached.
func (r *reader) startCatchingUp() {
	r.Status.SetState(stream.Reading, "")
	r.CaughtUp = false
}

// trustedUIDs returns the UIDs whose records are accepted.
func (j *Input) trustedUIDs() []uint32 {
	return daemons.TrustedUIDs(j.opts.TrustedUIDs, j.opts.Users)
}

// reader holds the state of one call of Input.Run.
type reader struct {
	stream.Output
	journal     *Input
	trustedUIDs []uint32
	decoder     *record.Decoder

	checkpoint     stream.Checkpoint // position after the lines in the pending batch
	lastRead       stream.Checkpoint // position after the last record, which may be within a line
	ignoredRecords int               // number of records since the last batch that produced no log line
	recordCount    uint64            // number of records received, over all runs of journalctl
	delivered      atomic.Value      // the checkpoint as of the last flush, for watchLag

	// In systemd 250 to 257, --follow omits earlier boots, so journalctl first runs to the end without that option.
	// --merge would include them, but also the journals of containers and other hosts.
	readsAllBoots bool
}

// errRestartJournalctl signals that journalctl should be restarted without delay.
var errRestartJournalctl = errors.New("journalctl must be restarted")

func (j *Input) newReader(out chan<- stream.Batch) *reader {
	return &reader{
		Output:      stream.NewOutput(j.ID(), out, j.opts.Log, &j.status),
		journal:     j,
		trustedUIDs: j.trustedUIDs(),
		decoder:     record.NewDecoder(record.NewZoneDetector(j.opts.ParseTimestamp, nil), record.Options{}),
	}
}

// commandLine returns the journalctl command line that selects the records of j, with the given options. Unless these
// name another, the output has the export format.
func (j *Input) commandLine(options ...string) []string {
	output := []string{"--no-pager", "--output=export", "--output-fields=" + record.JournalFields}
	args := slices.Concat(j.opts.Command, output, options)
	if j.opts.MailFacility { // journalctl cannot combine --unit with an alternative
		args = append(args, "SYSLOG_FACILITY=2")
		for _, field := range []string{"_SYSTEMD_UNIT=", "OBJECT_SYSTEMD_UNIT="} { // the latter for journald's notices
			args = append(args, "+")
			for _, u := range j.units {
				args = append(args, field+u)
			}
		}
		return args
	}

	for _, u := range j.units {
		args = append(args, "--unit="+u)
	}
	if j.opts.Container != "" {
		args = append(args, j.containerMatch())
	}
	return args
}

// args returns the journalctl command line that resumes after the last record.
func (r *reader) args() []string {
	start := startOption(r.lastRead)
	if r.readsAllBoots {
		return r.journal.commandLine(start)
	}
	return r.journal.commandLine("--follow", "--no-tail", start)
}

// startOption returns the option with which journalctl starts at a checkpoint.
func startOption(checkpoint stream.Checkpoint) string {
	if checkpoint.Cursor != "" {
		// With --cursor, the first record may be the one that was delivered last, so addRecord skips it.
		// --after-cursor is avoided because it always skips the first record, even if the cursor's own record has been
		// deleted.
		return "--cursor=" + checkpoint.Cursor
	}

	since := checkpoint.Time + 1 // in microseconds; the record at the checkpoint's time has been delivered
	return fmt.Sprintf("--since=@%d.%06d", since/1e6, since%1e6)
}

// isOfThisBoot reports whether a cursor is known to refer to a record of the current boot.
func isOfThisBoot(cursor string) bool {
	uuid, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	id := strings.ReplaceAll(strings.TrimSpace(string(uuid)), "-", "")
	return strings.Contains(cursor, ";b="+id+";")
}

// follow runs journalctl once and delivers its records until it exits, must be restarted, or ctx is done. It never
// returns nil.
func (r *reader) follow(ctx context.Context) error {
	command := startJournalctl(ctx, r.args())
	defer command.stop()

	opts := &r.journal.opts
	dirs := listDirs(opts.Dirs)
	started := time.Now()
	lastRecord := started
	dirCheckInterval := min(time.Second, opts.IdleTimeout)
	dirCheck := task.NextTick(dirCheckInterval)
	idleTimer := time.NewTimer(2 * idleDelay) // journalctl needs extra time to open the journal files
	defer idleTimer.Stop()

	for {
		select {
		case rec, ok := <-command.records:
			if !ok && r.readsAllBoots && errors.Is(command.err, errJournalctlExited) {
				r.readsAllBoots = false
				return cmp.Or(r.flush(ctx, stream.AtEnd), errRestartJournalctl)
			}
			if !ok {
				if err := r.flush(ctx, stream.NotAtEnd); err != nil {
					return err
				}
				return command.err
			}
			if err := r.addRecord(ctx, rec); err != nil {
				return err
			}
			lastRecord = time.Now()
			idleTimer.Reset(batchDelay)

		case now := <-dirCheck:
			dirCheck = task.NextTick(dirCheckInterval)
			hasNewDir := !listDirs(opts.Dirs).isSubsetOf(dirs)
			isIdle := now.Sub(lastRecord) >= opts.IdleTimeout
			// journalctl is also restarted hourly, because unit patterns match only the units that existed when it
			// started.
			isOld := now.Sub(started) >= max(time.Hour, opts.IdleTimeout)
			if !hasNewDir && !isIdle && !isOld {
				continue
			}
			if err := r.flush(ctx, stream.NotAtEnd); err != nil {
				return err
			}
			return errRestartJournalctl

		case <-idleTimer.C: // no record has arrived for a while
			// Old records may be followed by more after a short pause. Deliver them now, but report the end of the
			// journal only if nothing arrives for idleDelay.
			isRecent := time.Since(r.checkpoint.Timestamp()) < recentRecordAge
			atEnd := r.PendingLines() == 0 || isRecent
			isOnlySlow := r.readsAllBoots && !isRecent // without --follow, journalctl exits at the end
			if err := r.flush(ctx, atEnd && !isOnlySlow); err != nil {
				return err
			}
			if atEnd {
				r.handleCaughtUp(command)
			} else {
				idleTimer.Reset(idleDelay)
			}

		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// handleCaughtUp is called at the end of the journal. It reports missing read permission, or recovery from an earlier
// error.
func (r *reader) handleCaughtUp(c *journalctl) {
	if r.recordCount == 0 && strings.Contains(c.stderr.String(), "not seeing messages") {
		err := hint.New("add the agent's user to group systemd-journal, or run the agent as root",
			"cannot read the journal: permission denied")
		r.ReportFailure("no permission to read the journal", "", err)
		return
	}
	r.ReportRecovery()
}

// addRecord adds the line that a record completes to the batch, and moves the checkpoint past the record. A long line
// of a container spans several records. A record without a cursor could not be parsed.
func (r *reader) addRecord(ctx context.Context, rec record.Record) error {
	if rec.Cursor != "" && sameRecord(rec.Cursor, r.lastRead.Cursor) {
		return nil // journalctl has been restarted at this record
	}

	r.recordCount++
	if rec.Cursor == "" {
		r.CountSkipped(record.ErrDamaged)
		return nil // the next record will move the checkpoint past this one
	}

	line, err := r.decode(rec)
	if err != nil {
		r.CountSkipped(err)
		r.ignoredRecords++
	} else {
		zone := line.RefTime.Location()
		if !r.Accepts(line.Text, zone) {
			if err := r.flush(ctx, stream.NotAtEnd); err != nil {
				return err
			}
		}
		r.Add(line.Text, zone)
	}

	r.lastRead.Cursor = rec.Cursor
	r.lastRead.Time = rec.Time.UnixMicro()
	if r.decoder.HasPending() {
		return nil // the checkpoint must stay before an incomplete line
	}
	r.checkpoint = r.lastRead
	if r.ignoredRecords >= stream.MaxBatchLines { // flush so that the checkpoint advances
		return r.flush(ctx, stream.NotAtEnd)
	}
	return nil
}

// sameRecord reports whether two cursors refer to the same record. A cursor has the form
// "s=...;i=...;b=...;m=...;t=...;x=...". The s field identifies the file's sequence numbering, so it changes when
// journald moves records to another directory (see sd_journal_get_cursor(3)).
func sameRecord(a, b string) bool {
	if a == b {
		return true
	}
	_, restA, _ := strings.Cut(a, ";")
	_, restB, _ := strings.Cut(b, ";")
	return restA == restB && strings.Contains(restA, "x=")
}

// decode returns the line that a record completes, if the record is from a trusted user.
func (r *reader) decode(rec record.Record) (record.Line, error) {
	if rec.UID < 0 || !slices.Contains(r.trustedUIDs, uint32(rec.UID)) {
		return record.Line{}, record.ErrUntrusted
	}
	if program := r.journal.opts.Program; program != nil {
		r.decoder.Program = program()
	}
	return r.decoder.Add(rec)
}

// flush sends the pending lines as a batch. If there are none, it sends an empty batch only to advance the checkpoint
// past stream.MaxBatchLines ignored records, or to signal that the end of the journal was just reached.
func (r *reader) flush(ctx context.Context, atEnd bool) error {
	batch := r.TakeBatch(atEnd)
	if r.HasNews(&batch) || r.ignoredRecords >= stream.MaxBatchLines {
		if err := r.Deliver(ctx, batch, r.checkpoint); err != nil {
			return err
		}
		r.ignoredRecords = 0
	}
	r.delivered.Store(r.checkpoint)

	r.ReportProgress(func(s *stream.Status) {
		s.State = stream.Reading
		s.Detail = ""
		if atEnd {
			s.State = stream.Following
		}
		if s.Untrusted > 0 {
			s.Detail = fmt.Sprintf("ignored %s from untrusted users", hint.Count(s.Untrusted, "record", "records"))
		}
	})
	return nil
}
