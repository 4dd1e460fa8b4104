package block

import (
	"cmp"
	"net/netip"
	"slices"
	"sort"
	"time"
)

// This file writes rule updates to the kernel. The kernel filters packets between any two writes, so their order
// matters. If 192.0.2.0/24 is blocked while 192.0.2.7 is allowed, the rule that lets 192.0.2.7 pass (an exception) must
// be written before the rule that drops the network.
//
// A failed update is recorded in enforcer.failed and retried later. While an exception is missing, the blocks around it
// are withheld from the kernel; see enforce_exceptions.go.

// A Sink enforces the table's decisions by dropping packets. It is the kernel, or a fake in tests. The longest prefix
// that contains an address applies until that prefix expires. The table is locked while it calls the Sink, because the
// order of calls matters, so a Sink must not call back into the table.
type Sink interface {
	// Set drops packets from p to the port groups given by scope (a Scope value) until the given time; the zero time
	// means forever. Scope 0 creates an exception: packets from p pass even if a wider prefix is dropped.
	Set(p netip.Prefix, scope uint8, until time.Time) error
	// Remove deletes the rule for p. It is not an error if there is none.
	Remove(p netip.Prefix) error
}

// A batchSink is a packet filter that can install rules for many prefixes more efficiently than one by one.
type batchSink interface {
	// SetMany is equivalent to calling Set, in order, for each prefix that entries yields. sizeHint is the approximate
	// number of prefixes, or 0 if unknown. SetMany calls failed for each prefix that it could not set.
	SetMany(
		sizeHint int,
		entries func(yield func(p netip.Prefix, scope uint8, until time.Time) bool),
		failed func(p netip.Prefix, err error),
	)
}

// sinkUpdate is one change to the kernel's rules: it sets or removes the rule for a prefix.
type sinkUpdate struct {
	key    prefixKey
	remove bool   // whether to remove the prefix's rule from the kernel
	exempt bool   // for a removal, whether the table lets the prefix pass instead of having no decision on it
	scope  Scope  // ScopeNone creates an exception inside a wider block
	until  uint32 // expiry in Unix seconds, or noExpiry
}

func (u *sinkUpdate) isException() bool { return !u.remove && u.scope == ScopeNone }

// writeOrder returns the sort key of an update. Exceptions are written before drops, so that no legitimate source is
// dropped while a wide block is being installed. Removals come last.
func (u *sinkUpdate) writeOrder() int {
	switch {
	case u.isException():
		return 0
	case !u.remove: // a drop rule
		return 1
	default:
		return 2
	}
}

// sortUpdates puts updates into a safe order: first exceptions, then drop rules, then removals. Within each group,
// wider prefixes come first, so that an exception is removed only after the block that encloses it.
func sortUpdates(updates []sinkUpdate) {
	slices.SortFunc(updates, func(a, b sinkUpdate) int {
		return cmp.Or(cmp.Compare(a.writeOrder(), b.writeOrder()), cmp.Compare(a.key.bits, b.key.bits))
	})
}

// noSizeHint is the total to pass to write if no further rules are known to follow.
const noSizeHint = 0

// write sends all updates to the kernel in a safe order, and returns the first error.
//
// If the updates are the first part of many new rules, total is the approximate number of those. The kernel can then
// grow its maps once, while they are still small, instead of copying them repeatedly with the table locked.
func (enf *enforcer) write(updates []sinkUpdate, total int, nowUnix uint32) (firstErr error) {
	if len(updates) == 0 {
		return nil
	}

	sortUpdates(updates)
	firstBlock := sort.Search(len(updates), func(i int) bool { return !updates[i].isException() })
	firstRemoval := sort.Search(len(updates), func(i int) bool { return updates[i].remove })

	for _, u := range updates[:firstBlock] {
		err := enf.writeException(u.key, nowUnix)
		firstErr = cmp.Or(firstErr, err)
	}

	sizeHint := max(firstRemoval, total+total/8) // an eighth more leaves room for later blocks
	err := enf.setBlocks(updates[firstBlock:firstRemoval], sizeHint)
	firstErr = cmp.Or(firstErr, err)

	for _, u := range updates[firstRemoval:] {
		err := enf.removeOrExempt(u, nowUnix)
		firstErr = cmp.Or(firstErr, err)
	}
	return firstErr
}

// removeOrExempt deletes a rule from the kernel. It writes an exception instead if a wider rule would then drop an
// exempt prefix.
func (enf *enforcer) removeOrExempt(u sinkUpdate, nowUnix uint32) error {
	if enf.needsException(u) {
		return enf.writeException(u.key, nowUnix)
	}
	err := enf.sink.Remove(u.key.prefix())
	enf.recordResult(u.key, err)
	return err
}

// minSizeForBatch is the smallest number of new rules for which SetMany is used.
const minSizeForBatch = 16

// setBlocks sends drop rules to the kernel, except for those that are withheld. It returns the first error.
func (enf *enforcer) setBlocks(updates []sinkUpdate, sizeHint int) (firstErr error) {
	if len(enf.withheld) > 0 {
		updates, firstErr = enf.skipWithheld(updates)
	}

	batcher, ok := enf.sink.(batchSink)
	if !ok || sizeHint < minSizeForBatch {
		for _, u := range updates {
			err := enf.sink.Set(u.key.prefix(), uint8(u.scope), fromUnix32(u.until))
			enf.recordResult(u.key, err)
			firstErr = cmp.Or(firstErr, err)
		}
		return firstErr
	}

	// SetMany reports only failures, so each update counts as written until it does.
	entries := func(yield func(netip.Prefix, uint8, time.Time) bool) {
		for _, u := range updates {
			delete(enf.failed, u.key)
			if !yield(u.key.prefix(), uint8(u.scope), fromUnix32(u.until)) {
				return
			}
		}
	}
	batcher.SetMany(sizeHint, entries, func(p netip.Prefix, err error) {
		enf.recordResult(newPrefixKey(p), err)
		firstErr = cmp.Or(firstErr, err)
	})
	return firstErr
}

// skipWithheld returns the drop rules that may be written now. It marks the others as failed, and returns errWithheld
// if there are any.
func (enf *enforcer) skipWithheld(updates []sinkUpdate) (writable []sinkUpdate, err error) {
	// A prefix that is blocked now no longer waits for an exception.
	for _, u := range updates {
		enf.releaseBlocksAround(u.key)
	}

	for _, u := range updates {
		if enf.withheld[u.key] == 0 {
			writable = append(writable, u)
		} else {
			enf.failed[u.key] = errWithheld
			err = errWithheld
		}
	}
	return writable, err
}

// recordResult marks the kernel update for k as failed if err is not nil. Otherwise it clears the mark, and stops
// withholding the blocks that were waiting for k.
func (enf *enforcer) recordResult(k prefixKey, err error) {
	if err != nil {
		enf.failed[k] = err
		return
	}
	delete(enf.failed, k)
	enf.releaseBlocksAround(k)
}
