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
	"sync/atomic"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/diskio"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
)

// Writer persists the agent's state and restores it at startup. It periodically collects block entries, scores and log
// checkpoints into a batch, which is queued and then written in one transaction (see writer_commit.go).
//
// If a component's save function panics, the panic is recovered and the rest of the batch is written.
type Writer struct {
	opts             WriterOptions
	log              *slog.Logger
	warnings         *health.Warnings
	file             *Store
	seed             uint64            // hash seed of the scorer; set by Load
	unclaimedRecords map[string][]byte // records read by Load that no component has claimed yet

	savers        []func(put func(name string, v []byte)) // see RegisterMany
	scores        Scores                                  // see RegisterScores
	recreateHooks []func() error                          // see OnRecreate

	commitRequested wake.Signal // signals that a commit was requested
	blockAdded      wake.Signal // see ScheduleBlockCommit
	queueShrank     wake.Signal // signals that the queue has become shorter

	nextPurge time.Time // time of the next Purge; used only by RunHousekeeping

	commitMu        sync.Mutex    // held by the goroutine that writes the queued batches
	timePerRecord   time.Duration // average time to write one record; guarded by commitMu
	smallCommitTime time.Duration // duration of the last transaction with at most one full batch; guarded by commitMu
	linesMu         sync.Mutex    // held while log lines are processed, and while a batch is collected
	changesMu       sync.RWMutex  // read-locked during other changes; taken after linesMu
	manualMu        sync.Mutex    // held by the goroutine that writes manual changes

	stalledRead atomic.Pointer[diskio.Call] // last read that timed out
	lastSize    atomic.Int64                // size of the file when it was last known

	mu              sync.Mutex     // guards the fields below
	batch           Batch          // next batch; block entries and scores are added when it is queued
	queue           []*Batch       // unwritten batches, oldest first
	pendingManual   Batch          // manual changes that have not been written yet
	nextSync        *diskio.Call   // the call that will write pendingManual; nil if none has been started
	manualInFlight  Batch          // manual changes that are being written
	priorityEntries []block.Entry  // block entries to write ahead of the queued batches
	scoreResets     []netip.Prefix // manually unblocked prefixes whose score reset is not yet stored
	scoresOmitted   bool           // Batch.OmitsScores of the last queued batch
	lastErr         error          // error of the last write, or nil
}

// These are the keys of the Writer's own records.
const (
	scoreResetKey = "reset"
	seedKey       = "seed"
)

// Scores is the history of clients, which can have more changes than one transaction holds.
type Scores interface {
	SaveChanges(b *Batch, now time.Time)
	Unsaved() int // number of clients whose changes have not been added to a batch yet
}

// WriterOptions holds the arguments of OpenWriter.
type WriterOptions struct {
	Path     string
	Node     string
	Log      *slog.Logger
	Warnings *health.Warnings
	Panics   *health.Panics
	Table    *block.Table
	Publish  func() // announces new entries to the cluster, before they are on disk
}

// Register adds a component whose state is stored under name. The save function is called for each batch, before the
// block table's changes are collected. It returns the state and reports whether that has changed.
func (w *Writer) Register(name string, save func() (v []byte, changed bool)) {
	w.RegisterMany(func(put func(string, []byte)) {
		if v, changed := save(); changed {
			put(name, v)
		}
	})
}

// RegisterScores is like Register, for the history of clients.
func (w *Writer) RegisterScores(s Scores) { w.scores = s }

// OnRecreate registers f to run after the state file was recreated. Components that write to the file directly use it
// to restore their data.
func (w *Writer) OnRecreate(f func() error) { w.recreateHooks = append(w.recreateHooks, f) }

// RegisterMany is like Register, for a component that saves its state under several keys.
func (w *Writer) RegisterMany(save func(put func(name string, v []byte))) {
	w.savers = append(w.savers, save)
}

// OpenWriter opens the state file. renamed reports whether this node's name has changed and its stored block entries
// were updated to the new name.
func OpenWriter(opts WriterOptions) (w *Writer, renamed bool, err error) {
	file, quarantined, err := Open(opts.Path, time.Now())
	if IsReadOnly(err) {
		opts.Log.Error("state file is not writable; starting anyway, but changes will be lost when the agent stops",
			"error", err)
		// Run on a temporary copy. The first failed write raises a status warning.
		if tempCopy, copyErr := OpenCopy(opts.Path); copyErr == nil {
			file = tempCopy
			err = nil
		}
	}
	if err != nil {
		return nil, false, err
	}

	file.now = func() time.Time { return opts.Table.TrustedNow(time.Now()) }
	moved, err := file.SetNode(opts.Node)
	if err != nil {
		file.Close()
		return nil, false, err
	}

	if moved > 0 {
		opts.Log.Info("node name changed; stored entries moved to the new name", "node", opts.Node, "entries", moved)
	}
	if quarantined != "" {
		text := "the state file was corrupt and has been moved to " + quarantined + "; " + file.lossSummary
		opts.Warnings.Warn("state", text, nil)
	}

	return &Writer{
		opts:             opts,
		log:              opts.Log,
		warnings:         opts.Warnings,
		file:             file,
		unclaimedRecords: map[string][]byte{},
		commitRequested:  wake.New(),
		blockAdded:       wake.New(),
		queueShrank:      wake.New(),
	}, moved > 0, nil
}

// Close closes the state file without a commit.
func (w *Writer) Close() error { return w.file.Close() }

// Seed returns this host's random seed for the hash functions that the scorer uses. It is valid after Load.
func (w *Writer) Seed() uint64 { return w.seed }

// Load reads the state file, passes the entries to the given callbacks, and returns the log checkpoints. It
// retains the records of other components until they call TakePersistedValue.
func (w *Writer) Load(to LoadFuncs) (checkpoints map[string][]byte, err error) {
	checkpoints = map[string][]byte{}
	to.Checkpoint = func(id string, checkpoint []byte) { checkpoints[id] = slices.Clone(checkpoint) }
	to.Extra = func(name string, v []byte) {
		switch {
		case name == seedKey && len(v) == 8:
			w.seed = binary.BigEndian.Uint64(v)
		case name == scoreResetKey:
			w.scoreResets = ParsePrefixes(v)
		default:
			w.unclaimedRecords[name] = slices.Clone(v)
		}
	}

	if err := w.file.Load(to); err != nil {
		return nil, err
	}

	if w.seed == 0 {
		var b [8]byte
		_, _ = rand.Read(b[:]) // never fails
		w.seed = binary.BigEndian.Uint64(b[:])
		w.Put(seedKey, b[:])
	}

	if last := decodeTime(w.TakePersistedValue(clockKey)); !last.IsZero() {
		w.opts.Table.RestoreClock(last, time.Now())
	}
	if last := decodeTime(w.TakePersistedValue(lastPurgeKey)); !last.IsZero() {
		w.nextPurge = last.Add(purgeInterval)
	}
	return checkpoints, nil
}

// LoadScores passes the stored scores to the callbacks that are not nil: first those in the format of version 0.1.0 to
// legacy, and then the others to current. It is separate from Load because the scorer needs the seed first.
func (w *Writer) LoadScores(legacy, current func(key, val []byte)) error {
	return w.file.view(func(tx *bolt.Tx) error {
		defer w.file.releasePagesIn(tx)
		visitRecords(tx, bucketScores, legacy)
		visitRecords(tx, bucketBalances, current)
		return nil
	})
}

// TakePersistedValue returns the value that a previous agent stored under name. Later calls with the same name return
// nil.
func (w *Writer) TakePersistedValue(name string) []byte {
	b := w.unclaimedRecords[name]
	delete(w.unclaimedRecords, name)
	return b
}

// Delete removes the record that a previous agent stored under name, if there is one.
func (w *Writer) Delete(name string) {
	if w.TakePersistedValue(name) != nil {
		w.Put(name, nil)
	}
}

// The methods below add data to the next batch.

// Put stores v under name with the next commit.
func (w *Writer) Put(name string, v []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.batch.Put(name, v)
}

// BeginLines starts the processing of some log lines. No batch is queued until EndLines, so that all effects of the
// lines are written in one transaction with their checkpoint.
func (w *Writer) BeginLines() { w.linesMu.Lock() }

// BeginChange is like BeginLines, for changes that have no checkpoint. It does not wait for log lines or for other
// changes. It may be called after BeginLines, but not again before EndChange.
func (w *Writer) BeginChange() { w.changesMu.RLock() }

// EndChange ends the change that BeginChange has started.
func (w *Writer) EndChange() { w.changesMu.RUnlock() }

// EndLines stores how far a log input has been read.
func (w *Writer) EndLines(input string, checkpoint []byte) {
	defer w.linesMu.Unlock()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.batch.Checkpoints = setInMap(w.batch.Checkpoints, input, checkpoint)
}

// PutEvidence stores the evidence for a block.
func (w *Writer) PutEvidence(p netip.Prefix, evidence []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()

	diskKeepsUp := len(w.queue) == 0 && w.file.commitDuration() < maxBackpressure
	if diskKeepsUp || len(w.batch.Evidence) < maxPendingEvidence {
		w.batch.Evidence = setInMap(w.batch.Evidence, p, evidence)
	}
}

func setInMap[K comparable](m map[K][]byte, key K, v []byte) map[K][]byte {
	if m == nil {
		m = map[K][]byte{}
	}
	m[key] = v
	return m
}

// Audit adds a record to the audit trail.
func (w *Writer) Audit(a Audit) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.batch.Audit = appendPending(w.batch.Audit, a)
}

// AuditManual adds a manual change to the audit trail.
func (w *Writer) AuditManual(at time.Time, who, action string, p netip.Prefix, detail string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pendingManual.Audit = appendPending(w.pendingManual.Audit, Audit{
		Time:   at.UTC(),
		Who:    who,
		Action: action,
		Prefix: p,
		Detail: detail,
	})
}

// RecordManual adds a manual change to the audit trail and logs it.
func (w *Writer) RecordManual(who, action string, p netip.Prefix, detail string) {
	w.AuditManual(time.Now(), who, action, p, detail)
	w.LogManual(who, action, p, detail)
}

// LogManual logs a manual change without adding it to the audit trail.
func (w *Writer) LogManual(who, action string, p netip.Prefix, detail string) {
	args := []any{"action", action, "who", who}
	if p.IsValid() {
		args = append(args, "prefix", p)
	}
	if detail != "" {
		args = append(args, "detail", detail)
	}
	w.log.Info("manual change", args...)
}

// RecordScoreReset records that the scores within prefix p have been reset, so that a restarted agent repeats the reset
// if the scores were not saved. Call it after the reset.
func (w *Writer) RecordScoreReset(p netip.Prefix) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.scoreResets = append(w.scoreResets, p)
}

// Sync publishes pending manual changes to the peers and writes them to disk. The arguments are the block table entries
// that the change created. If Sync returns an error, the change is in effect but may be lost on restart. If the disk
// hangs, Sync returns an error after StallTimeout, and the write continues in the background.
func (w *Writer) Sync(entries ...block.Entry) error {
	if err := w.await(w.StartSync(entries...)); err != nil {
		return w.WrapWriteError(err)
	}
	return nil
}

// StartSync is like Sync, but does not wait for the write.
func (w *Writer) StartSync(entries ...block.Entry) *diskio.Call {
	w.opts.Publish()

	w.mu.Lock()
	defer w.mu.Unlock()

	if w.isWriteStalled() {
		// Sync fails, so the list may drop old entries. A regular batch saves them later.
		w.pendingManual.Entries = appendPending(w.pendingManual.Entries, entries...)
	} else {
		w.pendingManual.Entries = append(w.pendingManual.Entries, entries...)
	}

	if w.nextSync == nil {
		w.nextSync = diskio.Go(w.writeManual)
	}
	return w.nextSync
}

// writeManual writes all pending manual changes in one transaction.
func (w *Writer) writeManual() error {
	w.manualMu.Lock()
	defer w.manualMu.Unlock()

	w.mu.Lock()
	b := w.pendingManual
	w.pendingManual = Batch{}
	w.nextSync = nil
	if w.scoreResets != nil {
		b.Extra = map[string][]byte{scoreResetKey: FormatPrefixes(w.scoreResets)}
	}
	w.manualInFlight = b
	w.mu.Unlock()

	err := w.write(&b)

	w.mu.Lock()
	defer w.mu.Unlock()
	w.manualInFlight = Batch{}
	if err == nil {
		return nil
	}

	// Leave the changes to a regular batch.
	w.lastErr = err
	w.batch.Entries = appendPending(w.batch.Entries, b.Entries...)
	w.batch.Audit = appendPending(w.batch.Audit, b.Audit...)
	return err
}

// SyncAll is like Sync, but also waits until all earlier changes are on disk.
func (w *Writer) SyncAll() error {
	if err := w.Sync(); err != nil {
		return err
	}
	if err := w.await(diskio.Go(w.Commit)); err != nil {
		return w.WrapWriteError(err)
	}
	return nil
}

// WrapWriteError returns the API error for a change that is in effect but could not be saved.
func (w *Writer) WrapWriteError(err error) error {
	return &control.Error{
		Status: http.StatusInternalServerError,
		Text:   "the change was applied but could not be saved to the state file: " + err.Error(),
		Hint:   "the change is lost if the agent restarts before it is saved; " + w.writeErrorHint(err),
	}
}

// writeErrorHint returns advice for the operator about a state file that cannot be written.
func (w *Writer) writeErrorHint(err error) string {
	path := w.file.path
	if errors.Is(err, diskio.ErrStalled) {
		return "check the storage of " + path + "; saving resumes automatically when the disk responds"
	}
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return "free some disk space for " + path + ", and saving resumes automatically"
	}

	dir := filepath.Dir(path)
	if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
		// systemd makes a recreated directory visible to the service only when the service restarts.
		return dir + " no longer exists: run `mxshieldctl export >blocks.json`, restart the agent, " +
			"then run `mxshieldctl import blocks.json`"
	}
	return "saving resumes automatically when " + path + " is writable again"
}

// The methods below read both the state file and the batches that are not written yet.

// unwrittenLocked returns the batches that are not on disk yet, the newest first.
func (w *Writer) unwrittenLocked() []*Batch {
	list := append(slices.Clone(w.queue), &w.batch, &w.manualInFlight, &w.pendingManual)
	slices.Reverse(list)
	return list
}

// Evidence returns the stored or pending evidence for the block of p, or nil if there is none.
func (w *Writer) Evidence(p netip.Prefix) []byte {
	w.mu.Lock()
	for _, batch := range w.unwrittenLocked() {
		if evidence := batch.Evidence[p]; evidence != nil {
			w.mu.Unlock()
			return evidence
		}
	}
	w.mu.Unlock()

	evidence, err := readFile(w, func() ([]byte, error) { return w.file.Evidence(p) })
	if err != nil {
		return nil // callers fall back to the summary in the block entry
	}
	return evidence
}

// History returns the audit records about p, the newest first, including those that are not on disk yet.
func (w *Writer) History(p netip.Prefix, limit int) ([]Audit, error) {
	var list []Audit
	w.mu.Lock()
	for _, b := range w.unwrittenLocked() {
		for _, a := range slices.Backward(b.Audit) {
			if a.Prefix.Overlaps(p) && len(list) < limit {
				list = append(list, a)
			}
		}
	}
	w.mu.Unlock()

	if len(list) == limit {
		return list, nil
	}

	missing := limit - len(list)
	old, err := readFile(w, func() ([]Audit, error) { return w.file.History(p, missing) })

	pending := list
	for _, a := range old {
		// Skip records that were written to disk since the pending ones were listed.
		isSame := func(b Audit) bool {
			return a.Time.Equal(b.Time) && a.Who == b.Who && a.Action == b.Action && a.Prefix == b.Prefix
		}
		if !slices.ContainsFunc(pending, isSame) {
			list = append(list, a)
		}
	}
	fixAuditOrder(list)
	return list, err
}

// maxAuditReorder is the largest time difference between two audit records that are swapped to restore chronological
// order. Records can be stored out of order because manual changes are written ahead of queued automatic ones.
const maxAuditReorder = time.Minute

// fixAuditOrder restores the newest-first order of audit records that were written ahead of slightly older ones.
// Records further apart than maxAuditReorder keep their write order, because the clock may have been set back.
func fixAuditOrder(list []Audit) {
	for i := range list {
		for ; i > 0; i-- {
			ahead := list[i].Time.Sub(list[i-1].Time)
			if ahead <= 0 || ahead > maxAuditReorder {
				break
			}
			list[i], list[i-1] = list[i-1], list[i]
		}
	}
}

// Status adds the path, size and last write error of the state file to the status.
func (w *Writer) Status(to *control.Status, warnings map[string]string) {
	size, err := readFile(w, func() (int64, error) { return w.file.Size(), nil })
	if err == nil {
		w.lastSize.Store(size)
	}
	to.State = control.State{Path: w.file.path, Bytes: w.lastSize.Load()}

	if err := w.writeError(); err != nil {
		to.State.Error = err.Error()
		warnings["unsaved"] = "blocks and allowlist entries are not being saved, " +
			"so a restart would lose recent changes: " + to.State.Error + "; " + w.writeErrorHint(err)
	}
}

// FormatPrefixes encodes IP prefixes for the state file, one per line. For example, the agent saves Postfix's
// mynetworks this way, so that it can exempt them even if Postfix does not respond at the next start.
func FormatPrefixes(nets []netip.Prefix) []byte {
	var b []byte
	for _, p := range nets {
		b = append(p.AppendTo(b), '\n')
	}
	return b
}

// ParsePrefixes decodes the result of FormatPrefixes. It skips invalid lines.
func ParsePrefixes(b []byte) (nets []netip.Prefix) {
	for line := range strings.Lines(string(b)) {
		if p, err := netip.ParsePrefix(strings.TrimSpace(line)); err == nil {
			nets = append(nets, p)
		}
	}
	return nets
}

// PendingScoreResets returns the manually unblocked prefixes whose scores must be reset again, because the previous
// agent process exited before it had saved the reset scores.
func (w *Writer) PendingScoreResets() []netip.Prefix {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.scoreResets
}

// TakePersistedValues is like TakePersistedValue for all names that start with prefix. The keys of the result omit the
// prefix.
func (w *Writer) TakePersistedValues(prefix string) map[string][]byte {
	found := map[string][]byte{}
	for name := range w.unclaimedRecords {
		if rest, ok := strings.CutPrefix(name, prefix); ok {
			found[rest] = w.TakePersistedValue(name)
		}
	}
	return found
}
