package block

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// A HeldError is returned for an automatic block of a prefix that was recently unblocked and is still in the grace
// period that follows an unblock.
type HeldError struct {
	Prefix netip.Prefix // prefix that could not be blocked
	Clear  Entry        // unblock record whose grace period is still running
}

func (e *HeldError) Error() string {
	return fmt.Sprintf("%s was unblocked and cannot be blocked automatically until its grace period ends at %s", e.Prefix, e.Clear.Until.Format(time.RFC3339))
}

// ErrManualBlock is returned for a lift that overlaps a manual block, which peers up to release 0.5.0 would cancel.
var ErrManualBlock = errors.New("only an operator can remove a manual block")

// Apply adds a block, allow or unblock that this node creates to the block table. The caller sets the Prefix and Kind
// fields, and for a block also Cause, Scope, Until and Hits; Apply fills in the rest. On failure it changes nothing and
// returns a *NeverError, a *HeldError, ErrManualBlock, ErrPrefix or ErrFull.
func (t *Table) Apply(e Entry, now time.Time) (Result, error) {
	e.Local = false
	return t.apply(e, now)
}

// ApplyLocal creates an automatic block whose evidence is too weak to be replicated or persisted, such as the DNSBL
// listing of a source address that may be spoofed. Unlike a block created by Apply, it
//   - has no sequence number, so it is not replicated to peers;
//   - is not returned by Drain, so it does not outlive the agent;
//   - expires at e.Until, regardless of any earlier expiry;
//   - coexists with other blocks of its prefix, without affecting them or being affected.
func (t *Table) ApplyLocal(e Entry, now time.Time) (Result, error) {
	e.Local = true
	return t.apply(e, now)
}

func (t *Table) apply(e Entry, now time.Time) (Result, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trust.initOnce(now)
	if e.Kind == OriginClear {
		return Result{}, fmt.Errorf("%w: an origin_clear entry must be created with ClearOrigin", errMalformedEntry)
	}
	t.store.fillDefaults(&e, now)
	if err := e.validate(); err != nil {
		return Result{}, err
	}
	k := newPrefixKey(e.Prefix)
	at := ceilUnix32(now)
	if err := t.checkAllowedLocked(&e, k, now); err != nil {
		return Result{}, err
	}
	isShared := e.Cause != Feed && !e.Local && !(t.unshared && e.Automatic())
	as := entryRole(&e, 0)
	as.unshared = as.unshared && !isShared // e has no sequence number yet
	var res Result
	if e.Kind == Block {
		manual, hasManual := t.decider.findActiveBlock(k, recordRole{kind: Block}, at)
		if hasManual && e.Automatic() { // an existing manual block makes the automatic one unnecessary
			return Result{Entry: t.records.entry(manual), Already: true}, nil
		}
		autoRole := as
		autoRole.automatic = true
		auto, hasAutomatic := t.decider.findActiveBlock(k, autoRole, at)
		if hasAutomatic && e.Automatic() {
			e.extendFrom(t.records.at(auto), t.records.evidenceOf(t.records.at(auto)), now)
		}
		res.Already = hasManual || hasAutomatic
		res.Open = t.decider.neverBlock.rulesInside(k, e.Cause == Manual)
	}
	var touched []overlappingBlock
	if e.Kind == Clear || e.Kind == Allow {
		touched = t.decider.overlappingBlocks(k, at)
	}

	e.Stamp = t.store.clock.next(now)
	log := t.origins.logFor(e.List)
	if isShared {
		e.Seq = t.origins.nextSeq(log)
	}
	n := newRecord(&e)
	n.log, n.flags = log, n.flags|t.store.unusedDNSBLFlag(e.List)
	i := t.store.put(&n, as, &e)
	if !e.Local {
		t.store.queueForPersist(i)
	}
	if err := t.enforcer.refresh(at, k); err != nil {
		res.Unenforced = err.Error()
	}
	res.Entry = t.records.entry(i)
	res.describeEffects(&t.decider, k, touched, at)
	return res, nil
}

// fillDefaults sets the fields that the caller of Apply omits, and caps the expiry. The timestamp and sequence number
// are assigned later, once the entry has been accepted.
func (l *entryStore) fillDefaults(e *Entry, now time.Time) {
	e.Origin, e.Epoch, e.Seq, e.Stamp = l.origins.self().name, l.origins.logs[l.origins.logFor(e.List)].epoch, 0, 1
	if e.Since.IsZero() {
		e.Since = now
	}
	if e.IsDelisting() {
		e.Until = now.Truncate(time.Second) // rounding up would be a grace period on peers up to release 0.5.0
	}
	switch {
	case e.Kind == Clear && e.Until.IsZero():
		e.Until = now
	case e.Kind == Clear:
		e.Until = earlierTime(e.Until, now.Add(MaxHold))
		// A repeated unblock never shortens the grace period. A lift carries its end too, because peers up to release
		// 0.5.0 replace the operator's record with the lift.
		if old, ok := l.records.find(newPrefixKey(e.Prefix), recordRole{kind: Clear}); ok {
			if u := fromUnix32(l.records.at(old).until); u.After(e.Until) {
				e.Until = u
			}
		}
	case e.Automatic():
		e.Until = earlierTime(e.Until, now.Add(MaxAutomatic))
	}
}

func earlierTime(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// checkAllowedLocked returns an error if this node is not permitted to create e.
func (t *Table) checkAllowedLocked(e *Entry, k prefixKey, now time.Time) error {
	if n := t.store.manualRuleCount; n >= MaxManual && (e.Kind == Allow || e.Kind == Block && e.Cause == Manual) {
		if _, ok := t.records.find(k, entryRole(e, 0)); !ok {
			return hint.New("remove old entries, or load large lists of IP addresses as a feed on each node",
				"too many manual blocks and allowlist entries (%d, the limit is %d)", n, MaxManual)
		}
	}
	if e.IsDelisting() && t.decider.overlapsManual(k, ceilUnix32(now)) {
		return ErrManualBlock
	}
	if e.Kind != Block {
		return nil
	}
	if err := t.decider.checkNeverBlocked(e.Prefix, e.Automatic(), now); err != nil {
		return err
	}
	if n := t.records.usedCount; n >= t.store.maxEntries && e.Automatic() {
		return fmt.Errorf("%w: %d entries", ErrFull, n)
	}
	return nil
}

// checkNeverBlocked returns an error if a never-block rule or a grace period forbids a block of p.
func (d *decider) checkNeverBlocked(p netip.Prefix, isAutomatic bool, now time.Time) error {
	k := newPrefixKey(p)
	if by := d.neverBlock.absoluteRule(k); by != nil {
		return &NeverError{p, *by}
	}
	if !isAutomatic {
		return nil
	}

	if by := d.neverBlock.dnsAllowRule(k); by != nil {
		return &NeverError{p, *by}
	}
	if c, ok := d.findGracePeriod(k, StampAt(now)); ok {
		return &HeldError{p, d.records.entry(c)}
	}
	return nil
}

// CheckExemption returns a *NeverError or a *HeldError if all of p is exempt from automatic blocks, and otherwise nil.
// Unlike Apply, it also reports an Allow entry. Apply stores a block that such an entry overrides.
func (t *Table) CheckExemption(p netip.Prefix, now time.Time) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if o := t.decider.decide(newPrefixKey(p), ceilUnix32(now)); o.rule == RuleManualAllow {
		allowed := t.records.at(o.recordID).key().prefix()
		return &NeverError{p, Never{Prefix: allowed, Rule: "allowlist entry"}}
	}
	return t.decider.checkNeverBlocked(p, true, now)
}

// extendFrom makes the automatic block e continue old, an earlier block of the same prefix, by taking over its start
// time, scope and expiry. oldEvidence is the evidence that led to old.
func (e *Entry) extendFrom(old *record, oldEvidence evidence, now time.Time) {
	e.Since = fromUnix32(old.since)
	if e.Local || e.List != 0 { // a block based on a DNSBL response keeps its own expiry
		return
	}
	e.Scope |= old.scope
	if old.cause == AuthBrute && e.Cause != AuthBrute { // the block must still need a login to be lifted
		e.Cause = AuthBrute
		e.Grounds = oldEvidence.summary
		e.Reason = ""
	}
	// The clock may have been wrong when the old block was created, so its expiry is capped too.
	if u := fromUnix32(min(old.until, ceilUnix32(now.Add(MaxAutomatic)))); u.After(e.Until) {
		e.Until = u
	}
	e.Hits = max(e.Hits, oldEvidence.hits) // the new count already includes the old events, so do not add
}
