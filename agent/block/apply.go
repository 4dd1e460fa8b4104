package block

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// A HeldError refuses an automatic block because a person unblocked the prefix a short time ago.
type HeldError struct {
	Prefix netip.Prefix
	Clear  Entry
}

func (e *HeldError) Error() string {
	return fmt.Sprintf("%s was unblocked and is held against automatic blocks until %s", e.Prefix, e.Clear.Until.Format(time.RFC3339))
}

// ErrManualBlock rejects a clear that no operator has made, because it would end a manual block.
var ErrManualBlock = errors.New("only an operator can end a manual block")

// Apply makes an entry of this node. It needs Prefix and Kind, a block also Cause, Scope, Until and Hits; Apply fills in
// the rest. It changes nothing if it fails, with a *NeverError, a *HeldError, ErrManualBlock, ErrPrefix or ErrFull.
func (t *Table) Apply(e Entry, now time.Time) (Result, error) {
	e.Local = false
	return t.apply(e, now)
}

// ApplyLocal makes an automatic block that rests on something too weak to be shared or kept, such as the listing of an
// address that nobody has proved to have. Unlike a block of Apply
//   - it has no number, so no other node hears of it;
//   - Drain does not return it, so it ends with the agent at the latest;
//   - it ends at e.Until, whatever was said before;
//   - it stands beside other blocks of its prefix, and neither changes the other.
func (t *Table) ApplyLocal(e Entry, now time.Time) (Result, error) {
	e.Local = true
	return t.apply(e, now)
}

func (t *Table) apply(e Entry, now time.Time) (Result, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trust.boot(now)
	if e.Kind == OriginClear {
		return Result{}, fmt.Errorf("%w: origin clears are made by ClearOrigin", errEntry)
	}
	t.ledger.complete(&e, now)
	if err := e.check(); err != nil {
		return Result{}, err
	}
	k, at := keyOf(e.Prefix), unix32(now)
	if err := t.refusalLocked(&e, k, now); err != nil {
		return Result{}, err
	}
	var res Result
	if e.Kind == Block {
		manual, byHand := t.decider.standing(k, role{kind: Block}, at)
		if byHand && e.Automatic() { // a manual block needs no evidence
			return Result{Entry: t.records.entry(manual), Already: true}, nil
		}
		auto, byEvidence := t.decider.standing(k, role{kind: Block, automatic: true, local: e.Local, list: e.List}, at)
		if byEvidence && e.Automatic() {
			e.goOnFrom(t.records.at(auto), t.records.accountOf(t.records.at(auto)).hits, now)
		}
		res.Already = byHand || byEvidence
		res.Open = t.decider.never.inside(k, e.Cause == Manual)
	}
	var touched []touchedBlock
	if e.Kind == Clear || e.Kind == Allow {
		touched = t.decider.touched(k, at)
	}

	e.Stamp = t.ledger.clock.next(now)
	log := t.origins.logFor(e.List)
	if e.Cause != Feed && !e.Local { // feeds and local blocks are not sent to other nodes
		e.Seq = t.origins.number(log)
	}
	n, as := nodeOf(&e), roleOf(&e, 0)
	n.log, n.marks = log, n.marks|t.ledger.idleMark(e.List)
	i := t.ledger.put(&n, as, &e)
	if !e.Local {
		t.ledger.save(i)
	}
	if err := t.enforcer.refresh(at, k); err != nil {
		res.Unenforced = err.Error()
	}
	res.Entry = t.records.entry(i)
	res.tell(&t.decider, k, touched, at)
	return res, nil
}

// complete sets the fields that the caller of Apply leaves out, and limits the end of the entry. The entry gets its stamp and
// its number later, when it is accepted.
func (l *ledger) complete(e *Entry, now time.Time) {
	e.Origin, e.Epoch, e.Seq, e.Stamp = l.origins.self().name, l.origins.logs[l.origins.logFor(e.List)].epoch, 0, 1
	if e.Since.IsZero() {
		e.Since = now
	}
	switch {
	case e.Kind == Clear && e.Until.IsZero():
		e.Until = now
	case e.Kind == Clear:
		e.Until = earlier(e.Until, now.Add(MaxHold))
		if old, ok := l.records.find(keyOf(e.Prefix), roleOf(e, 0)); ok { // a new clear never shortens a hold
			if u := time32(l.records.at(old).until); u.After(e.Until) {
				e.Until = u
			}
		}
	case e.Automatic():
		e.Until = earlier(e.Until, now.Add(MaxAutomatic))
	}
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// refusalLocked returns why this node must not make e, or nil.
func (t *Table) refusalLocked(e *Entry, k pkey, now time.Time) error {
	if n := t.ledger.wanted; n >= MaxManual && (e.Kind == Allow || e.Kind == Block && e.Cause == Manual) {
		if _, ok := t.records.find(k, roleOf(e, 0)); !ok {
			return hint.New("remove old ones, or give lists of addresses to the agent as a feed: every host reads its own feeds",
				"the cluster has %d manual blocks and allows, at most %d fit", n, MaxManual)
		}
	}
	if e.OwnWish() && e.Cause != Manual && t.decider.overlapsManual(k, unix32(now)) {
		return ErrManualBlock
	}
	if e.Kind != Block {
		return nil
	}
	if by := t.decider.never.around(k); by != nil {
		return &NeverError{e.Prefix, *by}
	}
	if !e.Automatic() {
		return nil
	}
	if by := t.decider.never.sender(k); by != nil {
		return &NeverError{e.Prefix, *by}
	}
	if c, ok := t.decider.held(k, StampAt(now)); ok {
		return &HeldError{e.Prefix, t.records.entry(c)}
	}
	if n := t.records.live; n >= t.ledger.max {
		return fmt.Errorf("%w: %d entries", ErrFull, n)
	}
	return nil
}

// goOnFrom makes the automatic block e continue an older one of the same prefix, which has that many hits.
func (e *Entry) goOnFrom(old *node, hits uint32, now time.Time) {
	e.Since = time32(old.since)
	if e.Local || e.List != 0 { // a list's answer has its own time
		return
	}
	e.Scope |= old.scope
	// The clock may have been wrong when the old block was made, so its end is limited too.
	if u := time32(min(old.until, unix32(now.Add(MaxAutomatic)))); u.After(e.Until) {
		e.Until = u
	}
	e.Hits = max(e.Hits, hits) // both count from the first event
}
