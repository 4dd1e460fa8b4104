package store

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io/fs"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
)

// Writer writes what the agent knows to the state file and reads it back. From time to time it puts entries, scores and
// positions in the logs together into a batch, which is written in one transaction. The batches wait in a queue (writer_commit.go).
//
// Its own lock is taken last. A panic in a registered function is recovered, and the rest of the batch is written.
type Writer struct {
	o      WriterOptions
	log    *slog.Logger
	alarms *health.Warnings
	file   *Store
	seed   uint64            // seed of the scores; set at the start
	loaded map[string][]byte // what an earlier agent stored, until the part that it belongs to has taken it
	extras map[string]func() ([]byte, bool)
	early  map[string]func() ([]byte, bool)
	many   []func(put func(string, []byte))
	anew   []func() error
	kick   wake.Bell // asks for a write soon
	room   wake.Bell // signals that the queue has become shorter

	renewAt time.Time // when the file is copied again; only the maintenance loop uses it

	commitMu sync.Mutex    // held by the one goroutine that writes the queue
	pace     time.Duration // how long a record takes to write; guarded by commitMu
	handMu   sync.Mutex    // held by the one request that writes changes of people

	mu      sync.Mutex     // guards the fields below
	batch   Batch          // what the next batch will have, besides the changes of the Source
	queue   []*Batch       // batches that are not on disk, the oldest first
	hand    Batch          // changes by people that are not on disk
	writing []*Batch       // changes by people that are being written
	first   []block.Entry  // see WriteFirst
	resets  []netip.Prefix // prefixes that people unblocked, until the reset scores under them are stored
	failed  error          // why the last write failed
}

const resetKey = "reset"

// A Source provides the entries and scores that a Writer saves.
type Source interface {
	// BetweenBatches calls f while no log lines are processed, so that their results share one transaction.
	BetweenBatches(f func())
	// WithChanges calls f while the scores are locked. addChanges adds what has changed since its last call.
	WithChanges(f func(addChanges func(*Batch)))
	// Unsaved returns the number of changed sources that addChanges would add.
	Unsaved() int
}

// WriterOptions holds the arguments of OpenWriter.
type WriterOptions struct {
	Path     string
	Node     string
	Log      *slog.Logger
	Warnings *health.Warnings
	Panics   *health.Panics
	Table    *block.Table
	Source   func() Source // is not called before the first commit
	Publish  func()        // announces new entries to the cluster, before they are on disk
}

// Register has a part of the agent keep something in the state file under a name. save is called for each batch, inside Source.WithChanges, and tells whether
// there is something new.
func (k *Writer) Register(name string, save func() (v []byte, news bool)) { k.extras[name] = save }

// RegisterUnlocked is like Extra, for parts whose own lock is taken before that of the Source.
func (k *Writer) RegisterUnlocked(name string, save func() (v []byte, news bool)) {
	k.early[name] = save
}

// OnRecreate is for parts that write to the state file by themselves: f writes all again, because the file is new and empty.
func (k *Writer) OnRecreate(f func() error) { k.anew = append(k.anew, f) }

// RegisterMany is like Register, for a component that saves several keys.
func (k *Writer) RegisterMany(save func(put func(name string, v []byte))) {
	k.many = append(k.many, save)
}

// OpenWriter opens the state file. It reports whether this host had another name when the entries were made.
func OpenWriter(o WriterOptions) (k *Writer, renamed bool, err error) {
	s, aside, err := Open(o.Path, time.Now())
	if ReadOnly(err) {
		o.Log.Error("the state file cannot be written: the agent starts all the same, and what it learns is lost at its end", "error", err)
		if c, cerr := OpenCopy(o.Path); cerr == nil { // status warns from the first write on
			s, err = c, nil
		}
	}
	if err != nil {
		return nil, false, err
	}
	n, err := s.SetNode(o.Node)
	if err != nil {
		s.Close()
		return nil, false, err
	}
	if n > 0 {
		o.Log.Info("this host has another name now: its entries were taken over", "node", o.Node, "entries", n)
	}
	if aside != "" {
		o.Warnings.Warn("state", "the state file was damaged: it is kept as "+aside+"; "+s.Lost(), nil)
	}
	return &Writer{
		o: o, log: o.Log, alarms: o.Warnings, file: s, loaded: map[string][]byte{},
		extras: map[string]func() ([]byte, bool){}, early: map[string]func() ([]byte, bool){},
		kick: wake.New(), room: wake.New(),
	}, n > 0, nil
}

// Close closes the state file without a commit.
func (k *Writer) Close() error { return k.file.Close() }

// Seed returns the hash seed of this host's scores. It is valid after Load.
func (k *Writer) Seed() uint64 { return k.seed }

// Erase rewrites the state file so that no deleted record remains in it, and passes the audit trail through edit.
func (k *Writer) Erase(edit func(string) string) error { return k.file.Erase(edit) }

// Load reads the state file and returns the positions in the logs. It keeps what the functions in to do not take, until another
// part asks for it.
func (k *Writer) Load(to State) (marks map[string][]byte, err error) {
	marks = map[string][]byte{}
	to.Mark = func(id string, m []byte) { marks[id] = slices.Clone(m) }
	to.Extra = func(name string, v []byte) {
		switch {
		case name == "seed" && len(v) == 8:
			k.seed = binary.BigEndian.Uint64(v)
		case name == resetKey:
			k.resets = ParseNets(v)
		default:
			k.loaded[name] = slices.Clone(v)
		}
	}
	if err := k.file.Load(to); err != nil {
		return nil, err
	}
	if k.seed == 0 {
		var b [8]byte
		if _, err := rand.Read(b[:]); err != nil {
			return nil, err
		}
		k.seed = binary.BigEndian.Uint64(b[:])
		k.Put("seed", b[:])
	}
	if last := timeOf(k.Saved(clockKey)); !last.IsZero() {
		k.o.Table.ClockWas(last, time.Now())
	}
	if last := timeOf(k.Saved(renewedKey)); !last.IsZero() {
		k.renewAt = last.Add(renewEvery)
	}
	return marks, nil
}

// Saved returns what an earlier agent stored under a name. It returns it only once.
func (k *Writer) Saved(name string) []byte {
	b := k.loaded[name]
	delete(k.loaded, name)
	return b
}

// Forget deletes what the state file has under a name.
func (k *Writer) Forget(name string) {
	if k.Saved(name) != nil {
		k.Put(name, nil)
	}
}

// The methods below add to what will be written. They may be called with or without the Source's lock.

// Put stores v in the state file under a name.
func (k *Writer) Put(name string, v []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.batch.Put(name, v)
}

// Mark stores how far a log has been read. The Source's lock must be held, so that the position gets into the same batch as the
// results of the lines.
func (k *Writer) Mark(input string, at []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.batch.Marks = with(k.batch.Marks, input, at)
}

// PutEvidence stores the evidence for a block.
func (k *Writer) PutEvidence(p netip.Prefix, evidence []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.batch.Evidence = with(k.batch.Evidence, p, evidence)
}

func with[K comparable](m map[K][]byte, key K, v []byte) map[K][]byte {
	if m == nil {
		m = map[K][]byte{}
	}
	m[key] = v
	return m
}

// Audit adds a record to the audit trail.
func (k *Writer) Audit(a Audit) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.batch.Audit = append(k.batch.Audit, a)
}

// NoteHand adds to the audit trail what a person did.
func (k *Writer) NoteHand(at time.Time, who, action string, p netip.Prefix, detail string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.hand.Audit = append(k.hand.Audit, Audit{Time: at.UTC(), Who: who, Action: action, Prefix: p, Detail: detail})
}

// ByHand adds to the audit trail what a person did, and logs it.
func (k *Writer) ByHand(who, action string, p netip.Prefix, detail string) {
	k.NoteHand(time.Now(), who, action, p, detail)
	k.LogHand(who, action, p, detail)
}

func (k *Writer) LogHand(who, action string, p netip.Prefix, detail string) {
	args := []any{"action", action, "who", who}
	if p.IsValid() {
		args = append(args, "prefix", p)
	}
	if detail != "" {
		args = append(args, "detail", detail)
	}
	k.log.Info("by hand", args...)
}

// Reset notes that the scores under a prefix have been reset. The Source's lock must be held from the reset on.
func (k *Writer) Reset(p netip.Prefix) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.resets = append(k.resets, p)
}

// Sync waits until a change by a person is on disk, and meanwhile sends it to the other nodes. If it returns an error, the
// change is in force, but may be lost at a restart. entries are those that the table made for the change.
func (k *Writer) Sync(entries ...block.Entry) error {
	k.o.Publish()
	k.mu.Lock()
	k.hand.Entries = append(k.hand.Entries, entries...)
	k.mu.Unlock()
	k.handMu.Lock() // another request may write this change too while this one waits
	defer k.handMu.Unlock()
	k.mu.Lock()
	b := k.hand
	k.hand = Batch{}
	if k.resets != nil {
		b.Extra = map[string][]byte{resetKey: FormatNets(k.resets)}
	}
	k.writing = append(k.writing, &b)
	k.mu.Unlock()
	err := k.write(&b)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.writing = nil
	if err == nil {
		return nil
	}
	k.failed = err
	k.batch.Entries = append(k.batch.Entries, b.Entries...)
	k.batch.Audit = append(k.batch.Audit, b.Audit...)
	return k.NotWritten(err)
}

// SyncAll waits until the change and everything before it is on disk.
func (k *Writer) SyncAll() error {
	if err := k.Sync(); err != nil {
		return err
	}
	if err := k.Commit(); err != nil {
		return k.NotWritten(err)
	}
	return nil
}

func (k *Writer) NotWritten(err error) error {
	return &control.Error{
		Status: http.StatusInternalServerError, Text: "it is done, but could not be written to the state file: " + err.Error(),
		Hint: "it holds until the agent restarts; " + k.cure(err),
	}
}

// cure says what to do about a state file that cannot be written.
func (k *Writer) cure(err error) string {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return "make room for " + k.file.Path() + " and it will be written"
	}
	if dir := filepath.Dir(k.file.Path()); !exists(dir) {
		// systemd shows the service a new folder only when it starts it.
		return dir + " is gone: `mxshieldctl export >blocks.json`, restart the agent, `mxshieldctl import blocks.json`"
	}
	return "it will be written when " + k.file.Path() + " can be"
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// The methods below return what was written or will be.

// unwrittenLocked returns the batches that are not on disk yet, the newest first.
func (k *Writer) unwrittenLocked() []*Batch {
	list := append(slices.Clone(k.queue), &k.batch)
	list = append(list, k.writing...)
	list = append(list, &k.hand)
	slices.Reverse(list)
	return list
}

// Evidence returns the evidence for a block, or nil.
func (k *Writer) Evidence(p netip.Prefix) []byte {
	k.mu.Lock()
	for _, u := range k.unwrittenLocked() {
		if b := u.Evidence[p]; b != nil {
			k.mu.Unlock()
			return b
		}
	}
	k.mu.Unlock()
	b, err := k.file.Evidence(p)
	if err != nil {
		return nil // the entry itself still explains the block
	}
	return b
}

// History returns the audit records about p, the newest first, including those that are not on disk yet.
func (k *Writer) History(p netip.Prefix, limit int) ([]Audit, error) {
	var list []Audit
	k.mu.Lock()
	for _, b := range k.unwrittenLocked() {
		for _, a := range slices.Backward(b.Audit) {
			if a.Prefix.IsValid() && a.Prefix.Overlaps(p) && len(list) < limit {
				list = append(list, a)
			}
		}
	}
	k.mu.Unlock()
	if len(list) == limit {
		return list, nil
	}
	old, err := k.file.History(p, limit-len(list))
	fresh := list
	for _, a := range old { // a record is in both lists if it was written in the meantime
		if !slices.ContainsFunc(fresh, func(b Audit) bool {
			return a.Time.Equal(b.Time) && a.Who == b.Who && a.Action == b.Action && a.Prefix == b.Prefix
		}) {
			list = append(list, a)
		}
	}
	inOrder(list)
	return list, err
}

// outrun is how much earlier a change by a person may get to disk than older records of the agent.
const outrun = time.Minute

// inOrder sorts records that got to disk before older ones. Otherwise it keeps the order of writing, even if the clock was set
// back.
func inOrder(list []Audit) {
	for i := range list {
		for ; i > 0; i-- {
			if ahead := list[i].Time.Sub(list[i-1].Time); ahead <= 0 || ahead > outrun {
				break
			}
			list[i], list[i-1] = list[i-1], list[i]
		}
	}
}

// Status adds the state file to the status.
func (k *Writer) Status(to *control.Status, warnings map[string]string) {
	to.State = control.State{Path: k.file.Path(), Bytes: k.file.Size()}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.failed != nil {
		to.State.Error = k.failed.Error()
		warnings["unsaved"] = "blocks and allows are not saved, and a restart would forget the newest: " + to.State.Error + "; " + k.cure(k.failed)
	}
}

// FormatNets and parseNets convert mynetworks for the state file. An agent that starts while Postfix does not answer must not
// block these networks.
func FormatNets(nets []netip.Prefix) []byte {
	var b []byte
	for _, p := range nets {
		b = append(p.AppendTo(b), '\n')
	}
	return b
}

func ParseNets(b []byte) (nets []netip.Prefix) {
	for line := range strings.Lines(string(b)) {
		if p, err := netip.ParsePrefix(strings.TrimSpace(line)); err == nil {
			nets = append(nets, p)
		}
	}
	return nets
}

// Resets returns the prefixes that people had unblocked when an earlier agent ended, before the reset scores under them were stored.
func (k *Writer) Resets() []netip.Prefix {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.resets
}

// SavedWith returns what an earlier agent stored under names that begin with prefix. The keys of the result are without prefix.
func (k *Writer) SavedWith(prefix string) map[string][]byte {
	found := map[string][]byte{}
	for name := range k.loaded {
		if rest, ok := strings.CutPrefix(name, prefix); ok {
			found[rest] = k.Saved(name)
		}
	}
	return found
}
