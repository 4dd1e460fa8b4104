package engine

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// A block can end early in two ways:
//
//   - An operator unblocks the client. That clears its offences, and starts a grace period without automatic blocks.
//   - The block is lifted, for example because the client has delivered a message in a trial connection. The client
//     keeps half of its score. If it reaches the threshold again, that is a relapse, and the lifted block resumes.
//
// Both are entries of the kind block.Clear in the block table, where they cancel older blocks. Entry.IsLift is
// true for a lift. A block is from scoring if it is not from an operator, a feed or a DNSBL alone.

// Unblocked is the input for prefixes that an operator has unblocked. Their old offences must not cause a new block.
type Unblocked []netip.Prefix

// AllUnblocked returns the input for the withdrawal of all of this node's blocks.
func AllUnblocked() Unblocked {
	return Unblocked{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}
}

func (in Unblocked) apply(e *Engine) {
	e.opts.History.ResetMany(in)
	e.opts.Trials.Forget(in, e.at.Now)
	e.opts.Trials.Allowances.Forget(in, e.sourceOf)

	// An address cannot be reset apart from its source, such as its IPv6 /64.
	for _, p := range in {
		if source := e.sourceOf(p.Addr()); p.Bits() > source.Bits() {
			p = source
		}
		e.out.Resets = append(e.out.Resets, p)
	}
}

// OriginCleared is the input for a node whose blocks an operator has withdrawn.
type OriginCleared string

func (in OriginCleared) apply(e *Engine) {
	e.opts.Trials.Allowances.ForgetFirewalledBy(string(in))
	if string(in) == e.opts.Node {
		AllUnblocked().apply(e)
	}
}

// maxPendingResets is the number of waiting networks at which their scores are reset before the next Tick.
const maxPendingResets = 10_000

// scheduleReset resets the scores in a prefix. Networks wait for the next Tick, so that they share one scan.
func (e *Engine) scheduleReset(p netip.Prefix) {
	if isClient := p.Bits() >= e.sourceOf(p.Addr()).Bits(); isClient {
		Unblocked{p}.apply(e)
		return
	}

	e.pendingResets = append(e.pendingResets, p)
	if len(e.pendingResets) == maxPendingResets {
		e.applyPendingResets()
	}
}

// applyPendingResets resets the scores in the waiting networks.
func (e *Engine) applyPendingResets() {
	if len(e.pendingResets) > 0 {
		Unblocked(e.pendingResets).apply(e)
		e.pendingResets = nil
	}
}

// Lifted is the input for a client whose block has ended without an operator. It keeps half of its score.
type Lifted netip.Prefix

func (in Lifted) apply(e *Engine) {
	client := netip.Prefix(in)
	now := e.at.Now
	e.opts.History.HalveScore(client, now)

	if lifted := e.liftedBlock(client); lifted != nil {
		b := e.trialBlock(client, lifted, now)
		past := pastOf(e.activity(client.Addr()), b.Since)
		e.opts.Trials.RecordLift(&b, past, now)
	}
}

// liftedBlock returns the longest block from scoring that would still apply to a client without its lifts, or nil.
func (e *Engine) liftedBlock(client netip.Prefix) (longest *block.Entry) {
	entries := e.opts.Table.CoveringEntries(client)
	for _, b := range entries {
		isCancelled := slices.ContainsFunc(entries, func(other block.Entry) bool { return other.Cancels(&b) })
		isUnblocked := slices.ContainsFunc(entries, func(other block.Entry) bool {
			return !other.IsLift() && other.Cancels(&b)
		})
		if !b.IsScored() || !b.Until.After(e.at.Now) || !isCancelled || isUnblocked {
			continue
		}

		// Take the block that ends last and, among equals, the one that started last.
		if longest == nil || cmp.Or(b.Until.Compare(longest.Until), b.Since.Compare(longest.Since)) > 0 {
			longest = &b
		}
	}
	return longest
}

// resumeLiftedBlock marks a verdict as a relapse if its client has a lifted block, and makes it end no later than that
// block. Passing a trial must not leave a client worse off. An offence on ports that the block had left open is no
// relapse.
func (e *Engine) resumeLiftedBlock(v *score.Verdict) {
	lifted := e.liftedBlock(v.Prefix)
	v.IsRelapse = lifted != nil && !v.IsListing() && v.Scope <= lifted.Scope
	if v.IsRelapse && v.Until.After(lifted.Until) {
		v.Until = lifted.Until
	}
}

// A Lift is the end of a block on all nodes, without a grace period.
type Lift struct {
	Entry block.Entry
	Err   error // the block table has rejected the entry
}

// lift ends the blocks from scoring of source: those for brute force if that is the cause, and otherwise the others.
// It reports whether it has ended any. Further blocks may still apply to source.
func (e *Engine) lift(source netip.Prefix, cause block.Cause, reason string) bool {
	return e.applyLift(block.NewLift(source, cause, cause.Scope(), reason))
}

// liftListing is like lift, for the blocks whose cause is a DNSBL listing.
func (e *Engine) liftListing(source netip.Prefix, reason string) bool {
	return e.applyLift(block.NewLift(source, block.DNSBL, block.ScopeNone, reason))
}

// applyLift adds a lift to the block table if it cancels any block, and reports whether it did.
func (e *Engine) applyLift(entry block.Entry) bool {
	wouldEnd := func(b block.Entry) bool {
		lift := entry
		lift.Stamp = b.Stamp // the table will assign a later one
		return lift.Cancels(&b)
	}
	covering := e.opts.Table.CoveringBlocks(entry.Prefix, e.at.Now)
	if !slices.ContainsFunc(covering, wouldEnd) {
		return false
	}
	return e.storeLift(entry)
}

// storeLift adds a lift to the block table, and reports whether the table has accepted it.
func (e *Engine) storeLift(entry block.Entry) bool {
	result, err := e.opts.Table.Apply(entry, e.at.Now)
	if err == nil {
		entry = result.Entry
	}
	e.out.Lifts = append(e.out.Lifts, Lift{entry, err})
	return err == nil
}

// Withdrawn is the input for a client of whose complaints too few remain. It ends the client's blocks for complaints.
type Withdrawn netip.Prefix

func (in Withdrawn) apply(e *Engine) {
	client := netip.Prefix(in)

	// These blocks keep the same ports closed anyway. A manual one forbids a lift, and a lift would cancel the others.
	hasOtherCause := func(b block.Entry) bool {
		return !b.Automatic() || b.IsScored() && !b.NeedsLogin() && b.Cause != block.Complaint
	}
	if slices.ContainsFunc(e.opts.Table.CoveringBlocks(client, e.at.Now), hasOtherCause) {
		return
	}

	if e.lift(client, block.Complaint, "client whose complaints were withdrawn") {
		Lifted(client).apply(e)
	}
}

// Proxy is the input for a proxy in front of the mail server. It lifts a block that this node made for the proxy's
// health checks. The proxy is exempt only on this node, so the block would stay in force on a router in the cluster.
type Proxy netip.Addr

func (in Proxy) apply(e *Engine) {
	source := e.sourceOf(netip.Addr(in))
	isForHealthChecks := func(b block.Entry) bool {
		return b.Origin == e.opts.Node && b.Prefix == source && b.Cause == block.ProtocolAbuse
	}

	covering := e.opts.Table.CoveringBlocks(source, e.at.Now)
	if slices.ContainsFunc(covering, isForHealthChecks) {
		e.lift(source, block.ProtocolAbuse, "proxy that was blocked for its health checks")
	}
}
