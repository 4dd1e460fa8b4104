package tail

import (
	"bytes"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// These constants limit the size of a batch and of a line. Lines longer than maxLine bytes are truncated. Batches are
// small because all state changes from one batch are written to disk together, which blocks other work.
const (
	maxBatchLines = 512
	maxBatchBytes = 1 << 20
	maxLine       = 64 << 10
)

// These are the values of Status.State.
const (
	Stopped   = "stopped"   // Run is not running
	Waiting   = "waiting"   // there is nothing to read yet; Detail describes what is missing
	Reading   = "reading"   // the input is reading its backlog
	Following = "following" // the input is at the end; new lines are delivered within batchInterval
	Failed    = "failed"    // reading failed with LastError and is retried until it succeeds
	Ended     = "ended"     // standard input was closed, so no more lines can arrive
)

// Batch is a sequence of complete lines from one input. The receiver owns its memory.
type Batch struct {
	Input      string    // input ID, e.g. "file:/var/log/mail.log"; the key for storing Checkpoint
	Parent     string    // ID of the enclosing glob or container, e.g. "file:/var/log/exim4/*log", if any
	Lines      [][]byte  // lines without newlines; empty if only Checkpoint or CaughtUp changed
	Checkpoint []byte    // position after these lines; nil means that the stored checkpoint can be deleted
	CaughtUp   bool      // the end of the input was reached with this batch
	ReadTime   time.Time // when the batch was read, in the time zone of the log's timestamps
}

// send sends b to out. It returns false if ctx is done first.
func send(ctx context.Context, out chan<- Batch, b Batch) bool {
	select {
	case out <- b:
		return true
	case <-ctx.Done():
		return false
	}
}

// positiveOr returns v if it is positive, and def otherwise.
func positiveOr[T int | int64 | time.Duration](v, def T) T {
	if v > 0 {
		return v
	}
	return def
}

// Status describes the state of an input. Its counters start at zero when the process starts.
type Status struct {
	Input               string
	State               string    // Stopped, Waiting, Reading, Following, Failed or Ended
	Detail              string    // human-readable detail, e.g. "waiting for /var/log/mail.log to appear"
	Lag                 int64     // bytes not yet delivered (for files, and for standard input if it is a pipe)
	Lines               uint64    // number of lines delivered
	Truncated           uint64    // number of lines over 64 KiB and of journal records too large to read
	Suppressed          uint64    // messages that rsyslog or journald reported as dropped; a notice without a number counts as 1
	Untrusted           uint64    // journal records and datagrams ignored because their sender is not a trusted user
	Dropped             uint64    // datagrams that the kernel dropped because the receive buffer was full (UDP only)
	Missing             bool      // the path does not exist, or no file matches the pattern
	HiddenByProtectHome bool      // the file is missing because ProtectHome hides its directory from the agent
	CRLineEnds          bool      // the first or the last lines end in CR without LF, so they are not read as lines
	ExcessFiles         int       // number of matching files that are not followed because of GlobOptions.MaxFiles
	LossDetectedAt      time.Time // when the input detected that lines from before startup were lost, or zero
	LoginIgnoredAt      time.Time // when a container's login line was last ignored because clients can forge it, or zero
	TimeZoneNote        string    // human-readable note on timestamps that are not in the host's time zone, if any
	LastLineAt          time.Time
	LastError           string
}

// Input is a source of log lines. Only one Run may be active at a time. Status may be called from any goroutine.
type Input interface {
	// Run sends batches to out until ctx is done, and then returns nil. It returns an error only for problems that
	// retrying cannot fix. checkpointData is the last committed checkpoint, or nil.
	Run(ctx context.Context, checkpointData []byte, out chan<- Batch) error
	Status() Status
	// ID returns an identifier that is stable across restarts.
	ID() string
}

// statusHolder guards an input's Status with a mutex.
type statusHolder struct {
	mu      sync.Mutex
	current Status
}

func (b *statusHolder) update(fn func(*Status)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	fn(&b.current)
}

func (b *statusHolder) get() Status {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.current
}

// suppressionMonitor detects notices from syslog daemons that messages were dropped by rate limiting, which mostly
// happens during an attack.
type suppressionMonitor struct {
	log             *slog.Logger
	input           string
	lastWarning     time.Time
	unreportedDrops uint64 // messages dropped since the last warning
}

// checkLine returns the number of dropped messages that line reports, and logs a warning at most once a minute.
func (w *suppressionMonitor) checkLine(line []byte, now time.Time) uint64 {
	n, setting := parseSuppressionNotice(line)
	if n == 0 {
		return 0
	}
	w.unreportedDrops += n
	if now.Sub(w.lastWarning) >= time.Minute {
		w.log.Warn("log is incomplete: messages were dropped by rate limiting", "input", w.input,
			"dropped", w.unreportedDrops, "hint", setting)
		w.lastWarning = now
		w.unreportedDrops = 0
	}
	return n
}

const (
	journaldRateLimitHint = "set RateLimitBurst=0 in /etc/systemd/journald.conf, or LogRateLimitBurst=0 in the mail server's unit"
	rsyslogRateLimitHint  = "set SysSock.RateLimit.Interval=\"0\" for imuxsock ($SystemLogRateLimitInterval 0 in old syntax; " +
		"RateLimit.Interval for imjournal) in /etc/rsyslog.conf"
)

// parseSuppressionNotice returns the number of dropped messages that line reports, and a hint about the setting to
// change. It returns 0 for any other line. These notices have been observed:
//
//	systemd-journald[321]: Suppressed 1432 messages from postfix@-.service
//	rsyslogd: imuxsock[pid 4711]: begin to drop messages due to rate-limiting
//	rsyslogd-2177: imuxsock lost 60 messages from pid 12 due to rate-limiting
//	rsyslogd: imjournal: 1432 messages lost due to rate-limiting (20000 allowed within 600 seconds)
//
// Lines with other tags are not searched, so they cost almost nothing. A local user can forge such a line in a file,
// but that only causes a warning.
func parseSuppressionNotice(line []byte) (uint64, string) {
	rest := skipTimeAndHost(line)
	switch {
	case bytes.HasPrefix(rest, []byte("rsyslogd")):
		if !bytes.Contains(rest, []byte("rate-limiting")) {
			return 0, ""
		}
		return max(1, numberBefore(rest, " messages")), rsyslogRateLimitHint
	case bytes.HasPrefix(rest, []byte("systemd-journal")):
		_, msg, ok := bytes.Cut(rest, []byte(": Suppressed "))
		if !ok {
			return 0, ""
		}
		return max(1, numberBefore(msg, " messages")), journaldRateLimitHint
	}
	return 0, ""
}

// skipTimeAndHost returns a syslog line without its timestamp (ISO 8601 or RFC 3164) and host name, or nil if it does
// not recognize the header.
func skipTimeAndHost(line []byte) []byte {
	if len(line) < 20 {
		return nil
	}
	if c := line[0]; c >= '0' && c <= '9' {
		i := bytes.IndexByte(line[:min(len(line), 40)], ' ')
		if i < 0 {
			return nil
		}
		line = line[i+1:]
	} else if c >= 'A' && c <= 'Z' && line[3] == ' ' && line[15] == ' ' {
		line = line[16:]
	} else {
		return nil
	}
	i := bytes.IndexByte(line[:min(len(line), 256)], ' ')
	if i < 0 {
		return nil
	}
	return line[i+1:]
}

// numberBefore returns the decimal number directly before word, capped at 1e9, or 0 if there is none.
func numberBefore(b []byte, word string) uint64 {
	i := bytes.Index(b, []byte(word))
	if i < 0 {
		return 0
	}
	start := i
	for start > 0 && b[start-1] >= '0' && b[start-1] <= '9' {
		start--
	}
	var n uint64
	for _, c := range b[start:i] {
		n = n*10 + uint64(c-'0')
		if n > 1e9 {
			return 1e9
		}
	}
	return n
}

// TimestampFunc parses the timestamp of a line.
type TimestampFunc = record.TimestampFunc
