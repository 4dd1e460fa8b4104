// Package stream defines what all log inputs have in common. An Input delivers complete lines in batches to a single
// consumer and does not interpret them. Packages tail, journal, docker and syslog implement Input with the help of
// Output.
//
// Each Batch carries a checkpoint that covers all lines up to the end of the batch. The consumer should commit it
// together with the effects of those lines, and pass the last committed checkpoint to Run after a restart. No line is
// then lost or counted twice, apart from the exceptions that each input documents.
//
//	in := tail.NewFile("/var/log/mail.log", tail.FileOptions{Log: log})
//	out := make(chan stream.Batch)
//	go func() { done <- in.Run(ctx, checkpoint, out) }()
//	for b := range out { process(b.Lines); commit(b.Input, b.Checkpoint) }
package stream

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// These constants limit the size of a batch and of a line. Lines longer than MaxLine bytes are truncated. Batches are
// small because all state changes from one batch are written to disk together, which blocks other work.
const (
	MaxBatchLines = 512
	MaxBatchBytes = 1 << 20
	MaxLine       = 64 << 10
)

// These are the values of Status.State.
const (
	Starting  = "starting"  // Run has not reported a state yet
	Stopped   = "stopped"   // Run has returned
	Waiting   = "waiting"   // there is nothing to read yet; Detail describes what is missing
	Reading   = "reading"   // the input is reading its backlog
	Following = "following" // the input is at the end; new lines are delivered within pace.BatchInterval
	Failed    = "failed"    // reading failed with LastError and is retried until it succeeds
	Ended     = "ended"     // standard input was closed, so no more lines can arrive
)

// Batch is a sequence of complete lines from one input. The receiver owns its memory.
type Batch struct {
	Input      string    // input ID, e.g. "file:/var/log/mail.log"; the key for storing Checkpoint
	Parent     string    // ID of the enclosing glob or container, e.g. "file:/var/log/exim4/*log", if any
	Lines      [][]byte  // lines without newlines; empty if only Checkpoint or CaughtUp changed
	Checkpoint []byte    // position after these lines; nil means that the stored checkpoint can be deleted
	IsBacklog  bool      // the lines were already in a file when the input began to read it
	CaughtUp   bool      // the end of the input was reached with this batch
	EndsWrite  bool      // the last line ended a write to a file; false if that is unknown
	ReadTime   time.Time // when the batch was read, in the time zone of the log's timestamps
}

// Send sends b to out. It returns false if ctx is done first.
func Send(ctx context.Context, out chan<- Batch, b Batch) bool {
	select {
	case out <- b:
		return true
	case <-ctx.Done():
		return false
	}
}

// SendDeletion sends a batch that makes the consumer delete the checkpoint of an input. It returns false if ctx is done
// first.
func SendDeletion(ctx context.Context, out chan<- Batch, input, parent string) bool {
	return Send(ctx, out, Batch{Input: input, Parent: parent, ReadTime: time.Now()})
}

// Status describes the state of an input. Its counters start at zero when the process starts.
type Status struct {
	Input     string
	State     string // Starting, Stopped, Waiting, Reading, Following, Failed or Ended
	Detail    string // human-readable detail, e.g. "waiting for /var/log/mail.log to appear"
	LastError string

	Lag        int64     // bytes not yet delivered (for files, and for standard input if it is a pipe)
	Lines      uint64    // number of lines delivered
	LastLineAt time.Time // when a line was last delivered, or zero

	Delay time.Duration // age of the oldest undelivered record at the last check (journal only)

	Truncated  uint64 // number of lines over 64 KiB and of journal records too large to read
	Suppressed uint64 // messages that rsyslog or journald reported as dropped; a notice without a number counts as 1
	Untrusted  uint64 // journal records and datagrams ignored because their sender is not a trusted user
	Dropped    uint64 // datagrams that the kernel dropped because the receive buffer was full (UDP only)

	SuppressionHint string // setting that ends the last suppression

	Missing             bool // the path does not exist, or no file matches the pattern
	HiddenByProtectHome bool // the file is missing because ProtectHome hides its directory from the agent
	CRLineEnds          bool // the first or the last lines end in CR without LF, so they are not read as lines
	Compressed          bool // the file is compressed, so it has no lines
	ExcessFiles         int  // number of matching files that are not followed because of GlobOptions.MaxFiles

	SuppressedAt   time.Time // when Suppressed last grew
	DroppedAt      time.Time // when Dropped last grew
	LossDetectedAt time.Time // when the input detected that unread lines were lost, or zero
	LoginIgnoredAt time.Time // when a container's login line was last ignored because clients can forge it, or zero
	TimeZoneNote   string    // human-readable note on timestamps that are not in the host's time zone, if any
}

// Merge adds the status of one log to that of the input that it is a part of, such as a glob pattern. The input has
// failed if any part has, and is still reading its backlog if any part is.
func (s *Status) Merge(part Status) {
	isBehind := part.State == Reading && s.State == Following
	if part.State == Failed || isBehind {
		s.State = part.State
	}
	s.LastError = cmp.Or(part.LastError, s.LastError)

	s.Lag += part.Lag
	s.Lines += part.Lines
	s.LastLineAt = Later(s.LastLineAt, part.LastLineAt)
	s.Truncated += part.Truncated
	s.Suppressed += part.Suppressed
	s.SuppressedAt = Later(s.SuppressedAt, part.SuppressedAt)
	s.SuppressionHint = cmp.Or(part.SuppressionHint, s.SuppressionHint)
	s.Untrusted += part.Untrusted
	s.CRLineEnds = s.CRLineEnds || part.CRLineEnds
	s.Compressed = s.Compressed || part.Compressed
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

// StatusHolder guards an input's Status with a mutex.
type StatusHolder struct {
	mu      sync.Mutex
	current Status
}

// Init sets the status of a new input with the given ID. It must be called before the holder is shared.
func (h *StatusHolder) Init(id string) { h.current = Status{Input: id, State: Starting} }

// SetState sets the state and its detail.
func (h *StatusHolder) SetState(state, detail string) {
	h.Update(func(s *Status) {
		s.State = state
		s.Detail = detail
	})
}

// Fail records an error that ends Run, and returns it.
func (h *StatusHolder) Fail(err error) error {
	h.Update(func(s *Status) {
		s.State = Failed
		s.LastError = hint.Text(err)
	})
	return err
}

// Update calls fn with the status while it holds the lock.
func (h *StatusHolder) Update(fn func(*Status)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	fn(&h.current)
}

// Get returns a copy of the status.
func (h *StatusHolder) Get() Status {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.current
}

// TimestampFunc parses the timestamp of a line.
type TimestampFunc = record.TimestampFunc

// Later returns the later of two times.
func Later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
