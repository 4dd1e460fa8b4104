package complaints

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file counts a verified complaint, and passes the totals of its client to the engine.

// If a /24 has at least minKnownSendersToExemptNetwork known senders, complaints alone do not block any address in it.
const minKnownSendersToExemptNetwork = 5

const wordsWithdrawn = "the complaint was withdrawn"

// countVerifiedComplaint counts a complaint that the log has confirmed, and updates the source's score.
func (in *Inbox) countVerifiedComplaint(
	ctx context.Context, pending *pendingComplaint,
) (control.ComplaintResult, *RejectError) {
	now := time.Now()
	source := in.opts.Block.SourceOf(pending.Client)
	trustedNow := in.opts.Table.TrustedNow(now)
	totals, withdrawn, rejection := in.addUnlessWithdrawn(pending, source, trustedNow)
	if rejection != nil {
		return control.ComplaintResult{}, rejection
	}

	response := control.ComplaintResult{Source: source, Reporters: totals.Reporters}
	if withdrawn {
		response.Words = wordsWithdrawn
		return response, nil
	}

	tally, missing := in.clusterTally(ctx, pending.Client)
	complaints := in.engineInput(pending.Client, tally, now)
	complaints.IsNew = true
	in.opts.Submit(complaints)

	in.mu.Lock()
	in.stats.Counted++
	in.mu.Unlock()

	response.Blocked = in.opts.Table.Decide(source, now).Drop
	response.Reporters = complaints.Reporters
	users := hint.Count(response.Reporters, "user has", "users have")
	response.Words = fmt.Sprintf("%s complained about %s in the last 24 hours", users, control.ShortPrefix(source))
	switch {
	case response.Blocked:
		response.Words += "; the client is blocked"
	case complaints.IsTrusted:
		reason := cmp.Or(in.exemptionReason(pending.Client), "few of its messages draw a complaint")
		response.Words += "; complaints alone do not block this client, because " + reason
	}
	response.Words += couldNotAsk(missing)
	return response, nil
}

// exemptionReason returns why complaints alone must not block a client, or "" if they may. Known senders, which have a
// history of legitimate mail with this host, are exempt. So are addresses in a network with many known senders, because
// newsletter services and large providers have many adjacent hosts, some of which connect for the first time each day.
func (in *Inbox) exemptionReason(client netip.Addr) string {
	if activity := in.opts.History.Activity(client, time.Now()); activity.IsKnownSender() {
		return "it is a known client" + control.Parenthesize(activity.Reasons.String())
	}
	if n := in.opts.History.Senders.CountNeighbours(client, in.trustedNow()); n >= minKnownSendersToExemptNetwork {
		return fmt.Sprintf("its network has %d known clients", n)
	}
	return ""
}

// addUnlessWithdrawn adds a complaint to the Counter, unless the user retracted the complaint while it awaited
// verification.
func (in *Inbox) addUnlessWithdrawn(
	pending *pendingComplaint, source netip.Prefix, now time.Time,
) (totals Totals, withdrawn bool, err *RejectError) {
	in.mu.Lock()
	defer in.mu.Unlock()

	if pending.withdrawn.Load() {
		return in.opts.Counter.Totals(source, now), true, nil
	}
	totals, err = in.opts.Counter.Add(source, pending.Reporter, pending.submittedAt, now)
	return totals, false, err
}
