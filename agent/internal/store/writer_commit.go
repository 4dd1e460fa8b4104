package store

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file writes the state file. The results of log lines are collected in batches, which wait in a queue. Each batch is one
// short transaction. The file allows one writer at a time, and a change by a person must not wait until a hundred thousand
// blocks are written. When the queue is full, reading of the logs pauses.

const (
	// After a crash the lines since the last commit are read again. A commit costs more than what is in it, so that blocks share one in a flood.
	commitSoon  = 50 * time.Millisecond  // how long a new block waits before it is written
	commitEvery = 250 * time.Millisecond // ... or for how long after the last commit
	commitLazy  = 5 * time.Second        // how often positions and scores are written

	// cutSize is how many changed sources make a batch. maxQueue is how many batches can wait. A source takes some 1,500 bytes.
	cutSize  = 500
	maxQueue = 40

	// commitTime is how long a transaction should take at most. A change by a person may have to wait for one transaction of
	// the agent, and then for its own.
	commitTime = 40 * time.Millisecond

	// clockKey is where the state file has the time of the last batch, in seconds since 1970.
	clockKey = "clock"

	// renewEvery is how often the state file is copied to a new one, so that nothing is left of what was deleted. renewedKey is where it has
	// the time of the last copy, in seconds since 1970. auditKeep is how long the audit trail goes back.
	renewEvery = 7 * 24 * time.Hour
	renewAgain = 24 * time.Hour // after a failure
	renewedKey = "renewed"
	auditKeep  = 365 * 24 * time.Hour

	// maxUnsaved is how many records of the audit trail wait while the disk is full. The store keeps no more either.
	maxUnsaved = 100_000
)

// ScheduleCommit asks for a commit. Several requests can lead to one commit.
func (k *Writer) ScheduleCommit() { k.kick.Ring() }

// WriteFirst asks for a commit that writes e in a small transaction of its own, as for a manual change. On a full disk that may fit into
// the file's free pages while the queued batches do not. It does not wait.
func (k *Writer) WriteFirst(e block.Entry) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.first = append(k.first, e)
	k.ScheduleCommit()
}

// commitFirst writes the entries of WriteFirst. After an error, the next call tries again.
func (k *Writer) commitFirst() {
	k.mu.Lock()
	list := k.first
	k.mu.Unlock()
	if len(list) == 0 || k.write(&Batch{Entries: list}) != nil {
		return // the batch that follows has the entries too, and reports the error
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.first = k.first[len(list):]
}

// Run writes the state file until ctx ends.
func (k *Writer) Run(ctx context.Context) {
	lazy := time.NewTicker(commitLazy)
	defer lazy.Stop()
	for last := (time.Time{}); ; last = time.Now() {
		select {
		case <-ctx.Done():
			return
		case <-k.kick:
			select {
			case <-ctx.Done():
				return
			case <-time.After(max(commitSoon, commitEvery-time.Since(last))):
			}
		case <-lazy.C:
		}
		if err := k.Commit(); err != nil {
			if k.alarms.Due("commit", time.Minute, time.Now()) {
				k.log.Error("the state file cannot be written: blocks hold in the kernel, but a restart would forget the newest", "error", err)
			}
		}
	}
}

// WaitForDisk starts a new batch if the last lines led to many changes. It waits while too many changes are not on disk. If
// writing fails, it does not wait, and the agent continues without the disk.
func (k *Writer) WaitForDisk(ctx context.Context) {
	if k.o.Source().Unsaved() < cutSize {
		return
	}
	k.Cut()
	for {
		k.ScheduleCommit()
		k.mu.Lock()
		full := len(k.queue) >= maxQueue && k.failed == nil
		k.mu.Unlock()
		if !full {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-k.room:
		}
	}
}

// Cut collects everything that has changed since the last cut into a batch, and puts it into the queue.
func (k *Writer) Cut() {
	source := k.o.Source()
	source.BetweenBatches(func() {
		var early Batch
		k.collect(&early, k.early)
		source.WithChanges(func(addChanges func(*Batch)) { k.enqueue(early.Extra, addChanges) })
	})
}

// collect adds to b the values that have changed.
func (k *Writer) collect(b *Batch, savers map[string]func() ([]byte, bool)) {
	for name, save := range savers {
		k.o.Panics.Guard(savePanic, func() {
			if v, changed := save(); changed {
				b.Put(name, v)
			}
		})
	}
}

// savePanic names a panic of a registered function in the status.
const savePanic = "state record"

// enqueue completes the current batch and adds it to the queue.
func (k *Writer) enqueue(early map[string][]byte, addChanges func(*Batch)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	b := k.batch
	k.batch = Batch{}
	addChanges(&b)
	for name, v := range early {
		b.Put(name, v)
	}
	k.collect(&b, k.extras)
	for _, save := range k.many {
		k.o.Panics.Guard(savePanic, func() { save(b.Put) })
	}
	if k.resets != nil { // this batch has the reset scores
		b.Put(resetKey, nil)
		k.resets = nil
	}
	if b.Empty() {
		return
	}
	b.Put(clockKey, secondsOf(k.o.Table.Steady(time.Now())))
	// Other nodes can send a hundred thousand entries at once. They may be in other batches than the positions in the logs.
	for len(b.Entries) > len(b.Balances)+2*cutSize {
		k.queue = append(k.queue, &Batch{Entries: b.Entries[:cutSize:cutSize]})
		b.Entries = b.Entries[cutSize:]
	}
	k.queue = append(k.queue, &b)
}

// Commit writes everything that has changed so far. After an error, the next commit writes it too.
func (k *Writer) Commit() error {
	k.commitMu.Lock()
	defer k.commitMu.Unlock()
	k.commitFirst()
	k.Cut()
	for {
		k.mu.Lock()
		b, n := k.nextLocked()
		k.mu.Unlock()
		if n == 0 {
			err := k.write(new(Batch)) // this finds out whether the file still exists
			k.mu.Lock()
			k.failed = err
			k.mu.Unlock()
			return err
		}
		began := time.Now()
		err := k.write(b)
		if records := size(b); err == nil && records > 0 {
			k.pace = (3*k.pace + time.Since(began)/time.Duration(records)) / 4
		}
		k.mu.Lock()
		if k.failed = err; err == nil {
			k.queue = slices.Delete(k.queue, 0, n)
		} else {
			k.queue = []*Batch{joined(k.queue)} // keep one batch, because the disk may be full for days
		}
		k.mu.Unlock()
		k.room.Ring()
		if err != nil {
			return err
		}
	}
}

// nextLocked joins as many batches from the head of the queue as can be written in commitTime, and returns their number. They
// stay in the queue, because readers look there for what is not on disk.
func (k *Writer) nextLocked() (*Batch, int) {
	n, records := 0, 0
	for n < len(k.queue) {
		records += size(k.queue[n])
		if n > 0 && time.Duration(records)*k.pace > commitTime {
			break
		}
		n++
	}
	if n == 1 {
		return k.queue[0], 1
	}
	return joined(k.queue[:n]), n
}

func size(b *Batch) int {
	return len(b.Entries) + len(b.Balances) + len(b.Scores) + len(b.Evidence) + len(b.Audit) + len(b.Marks) + len(b.Extra)
}

// joined returns a new batch with the content of several.
func joined(list []*Batch) *Batch {
	var j Batch
	for _, b := range list {
		j.Entries = append(j.Entries, b.Entries...)
		j.Audit = append(j.Audit, b.Audit...)
		j.Balances, j.Scores = over(j.Balances, b.Balances), over(j.Scores, b.Scores)
		j.Marks = over(j.Marks, b.Marks)
		j.Extra = over(j.Extra, b.Extra)
		j.Evidence = over(j.Evidence, b.Evidence)
	}
	j.Audit = j.Audit[max(0, len(j.Audit)-maxUnsaved):]
	return &j
}

// over returns the values of both maps. Newer values replace older ones.
func over[K comparable](older, newer map[K][]byte) map[K][]byte {
	if older == nil {
		return maps.Clone(newer)
	}
	maps.Copy(older, newer)
	return older
}

// write writes a batch. If the file was damaged in the meantime, it is opened again first and gets all entries again.
func (k *Writer) write(b *Batch) error {
	err := k.file.Commit(b)
	if !errors.Is(err, ErrDamaged) {
		return err
	}
	mended, aside, merr := k.file.Mend(time.Now())
	if merr != nil {
		return merr
	}
	if mended {
		text := "the state file was removed, replaced or read-only: the present one has all blocks, but evidence and history may be missing"
		if aside != "" {
			text = "the state file was damaged: it is kept as " + aside + "; " + k.file.Lost() + "; the blocks are whole"
		}
		k.alarms.Warn("state", text, nil)
		if err := k.rewriteAll(); err != nil {
			return err
		}
	}
	return k.file.Commit(b)
}

// rewriteAll writes what is usually written only at the start, and all entries of the table.
func (k *Writer) rewriteAll() error {
	seed := Batch{Extra: map[string][]byte{"seed": binary.BigEndian.AppendUint64(nil, k.seed)}}
	if err := k.file.Commit(&seed); err != nil {
		return err
	}
	for _, write := range k.anew {
		var err error
		k.o.Panics.Guard(savePanic, func() { err = write() })
		if err != nil {
			return err
		}
	}
	for from := uint32(0); ; {
		var b Batch
		if b.Entries, from = k.o.Table.Entries(from, 10*cutSize); len(b.Entries) == 0 {
			return nil
		}
		if err := k.file.Commit(&b); err != nil {
			return err
		}
	}
}

func (k *Writer) Compact() {
	n, err := k.file.Compact(k.o.Table.Count(time.Now()).Entries, k.o.Table.Holds,
		func(p netip.Prefix) bool {
			return k.o.Table.Decide(p, k.o.Table.Steady(time.Now())).Drop
		})
	if err != nil {
		k.alarms.Warn("compact", "the state file cannot be compacted", err)
		return
	}
	if n > 0 {
		k.log.Debug("compacted the state file", "removed", n)
	}
}

// Renew copies the state file once a week. Lines are read on meanwhile, and blocks reach the kernel, but changes by people wait.
func (k *Writer) Renew(now time.Time) {
	if now.Before(k.renewAt) {
		return
	}
	k.renewAt = now.Add(renewAgain)
	k.Put(renewedKey, secondsOf(now))
	err := k.Commit() // stored first: if the disk is so slow that the watchdog ends the agent, the next one must not do the same
	if err == nil {
		err = k.file.Renew(now.Add(-auditKeep))
	}
	if err != nil {
		k.alarms.Warn("renew", "the state file may still have data about persons that are older than privacy.keep: it cannot be copied", err)
		return
	}
	k.alarms.Clear("renew")
	k.renewAt = now.Add(renewEvery)
}

// secondsOf returns a time as the state file has it, and timeOf reads it. What is no time is the zero time.
func secondsOf(t time.Time) []byte { return binary.BigEndian.AppendUint64(nil, uint64(t.Unix())) }

func timeOf(b []byte) (t time.Time) {
	if len(b) == 8 {
		t = time.Unix(int64(binary.BigEndian.Uint64(b)), 0)
	}
	return t
}
