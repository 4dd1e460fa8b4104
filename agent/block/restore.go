package block

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// This file restores the automatic blocks of an export. Each becomes a block of this node, but keeps its original
// timestamp. An unblock or a lift that was made after the export therefore cancels it, even if this node receives that
// entry only later. Peers also count the block for the time at which it was made, so an import is no burst for them.

// ErrExpired is returned by Restore for a block that has ended.
var ErrExpired = errors.New("the block has expired")

// A ConflictError is returned for an imported block that another entry or an exemption rules out or makes needless.
type ConflictError struct {
	With string // describes the entry or the exemption
}

func (e *ConflictError) Error() string { return "it conflicts with " + e.With }

// Restore adds an automatic block that was made earlier, usually on another host, and returns the stored entry.
//
// The caller sets Prefix, Kind and Cause, and whichever of Scope, Since, Until, Stamp, Hits, List, Grounds and Reason
// it knows. A timestamp in the future is replaced by a new one. The expiry is capped like that of any automatic block.
// On failure, Restore changes nothing. Its errors include a *ConflictError, ErrExpired, ErrPrefix and ErrFull.
func (t *Table) Restore(e Entry, now time.Time) (Result, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.restoreLocked(e, now, noBatch)
}

func (t *Table) restoreLocked(e Entry, now time.Time, b *batch) (Result, error) {
	t.initTrustLocked(now)

	if !e.GetsTrials() {
		return Result{}, malformedf("only an automatic block can be restored")
	}
	t.store.completeRestored(&e, now)
	if err := e.validate(); err != nil {
		return Result{}, err
	}

	nowUnix := ceilUnix32(now)
	rec := newRecord(&e)
	rec.log = t.origins.logFor(e.List)
	if t.store.noTrials {
		rec.until = rec.untilWithoutTrials()
	}
	if rec.isExpired(nowUnix) {
		return Result{}, ErrExpired
	}
	if other := t.findRestoreConflictLocked(&rec, t.automaticRole(&e), now); other != "" {
		return Result{}, &ConflictError{With: other}
	}
	if err := t.checkRoomLocked(e.Cause, now); err != nil {
		t.rejectedCause = e.Cause
		return Result{}, err
	}

	t.store.clock.observe(rec.stamp)
	if t.isShared(&e) {
		rec.seq = t.origins.nextSeq(rec.log)
	}
	id := t.store.put(&rec, &e)

	result := Result{Entry: t.records.entry(id), Changed: true}
	if err := t.saveAndEnforceLocked(id, nowUnix, b); err != nil {
		result.Unenforced = err.Error()
	}
	return result, nil
}

// completeRestored makes e a block of this node, fills in the fields that an export may lack, and caps its times.
func (s *entryStore) completeRestored(e *Entry, now time.Time) {
	e.Origin = s.origins.self().name
	e.Epoch = s.origins.logs[s.origins.logFor(e.List)].epoch
	e.Seq = noSeq
	e.By = ""
	if e.Scope == ScopeNone {
		e.Scope = e.Cause.Scope()
	}

	// Beside a list, a reason would mean IsOfKnownClient. A summary takes the reason's place in the state file.
	hasEvidence := e.IsForListing() || e.Grounds != ""
	if hasEvidence || strings.HasPrefix(e.Reason, evidencePrefix) {
		e.Reason = ""
	}

	// A block that has been extended is newer than its start. Its expiry shows how old it can be at most.
	if e.Stamp == 0 && !e.Since.IsZero() {
		madeAt := laterTime(e.Since, e.Until.Add(-MaxAutomatic))
		e.Stamp = StampAt(earlierTime(madeAt, now))
	}
	if e.Stamp == 0 || e.Stamp > StampAt(now)|stampCounterMask {
		e.Stamp = s.clock.next(now)
	}
	if e.Since.IsZero() || e.Since.After(now) {
		e.Since = e.Stamp.Time()
	}

	if e.Until.IsZero() {
		e.Until = now.Add(MaxAutomatic)
	}
	// Without its list, a block for a listing cannot be ended when the client is delisted.
	if e.Cause == DNSBL && !hasEvidence {
		e.Until = earlierTime(e.Until, now.Add(DNSBLTrialInterval))
	}
}

// findRestoreConflictLocked describes what keeps this node from storing the automatic block rec under the given role.
// It returns "" if nothing does.
func (t *Table) findRestoreConflictLocked(rec *record, role recordRole, now time.Time) string {
	k := rec.key()

	const isAutomatic = true
	switch err := t.decider.checkNeverBlocked(k.prefix(), isAutomatic, now).(type) {
	case *NeverError:
		return err.By.Rule
	case *HeldError:
		return fmt.Sprintf("the grace period of the unblock of %s", err.Clear.Prefix)
	}
	if t.origins.isIgnored(rec) {
		return "a later `origin clear` of this node"
	}

	covering := t.records.coveringRecords(k)
	if id := t.decider.cancelledBy(rec, covering); id != noRecord {
		return fmt.Sprintf("the unblock of %s", t.records.at(id).key().prefix())
	}
	for _, id := range covering {
		other := t.records.at(id)
		// This node's blocks of one prefix end for different reasons, such as a delisting or a trial, so all are kept.
		isSibling := other.isAutomatic() && other.key() == k && t.origins.isOwn(other)
		if isSibling || !other.includes(rec) {
			continue
		}
		if t.decider.cancelledBy(other, covering) == noRecord && !t.decider.isCancelledInside(other, k) {
			return fmt.Sprintf("the block of %s, which closes its ports for at least as long", other.key().prefix())
		}
	}

	// Peers keep the newest record of a key. If an older one replaced it here, the checksums would differ for good.
	if id, ok := t.records.find(k, role); ok {
		stored := t.records.at(id)
		hasEnded := stored.isExpired(ceilUnix32(now)) || t.decider.cancelledBy(stored, covering) != noRecord
		if !hasEnded || stored.stamp >= rec.stamp {
			return "another automatic block of that prefix on this node"
		}
	}
	return ""
}

// isCancelledInside reports whether an unblock of a narrower prefix in k cancels the block rec.
func (d *decider) isCancelledInside(rec *record, k prefixKey) bool {
	for inner := range d.records.prefixesInside(k) {
		for _, other := range d.records.withPrefix(inner) {
			if other.cancels(rec) && !d.records.origins.isIgnored(other) {
				return true
			}
		}
	}
	return false
}

// includes reports whether rec is a persistent block that closes the ports of the other block for at least as long.
func (rec *record) includes(other *record) bool {
	isPersistentBlock := rec.kind == Block && rec.cause != Feed && !rec.has(flagLocal)
	return isPersistentBlock && rec.scope >= other.scope && !expiresLater(other.until, rec.until)
}
