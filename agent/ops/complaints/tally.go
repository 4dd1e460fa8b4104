package complaints

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// This file adds up the complaints about a client. A node stores only those that its own log confirms, and asks its
// peers for theirs whenever it counts one.

// A nodeTally holds what one or more nodes know about a client.
type nodeTally struct {
	Complaints []complaintRecord `json:"complaints,omitempty"`
	Messages   int               `json:"messages,omitempty"` // recent messages from the client
}

// localTally returns this node's tally. It takes a weight of MaxReporters to block a client. A host with few mailboxes
// requires fewer reporters than that, so the weights are scaled up accordingly.
func (in *Inbox) localTally(client netip.Addr) nodeTally {
	now := in.trustedNow()
	scale := MaxReporters / float64(in.opts.UserEstimator.RequiredReporters(now))

	complaints := in.opts.Counter.recent(in.opts.Block.SourceOf(client), now)
	for i := range complaints {
		complaints[i].Weight *= scale
	}
	return nodeTally{Complaints: complaints, Messages: in.opts.History.RecentMessages(client, time.Now())}
}

// sharedTally returns the tally for the peers. It can cause a block there, so it is empty if this node shares no blocks.
func (in *Inbox) sharedTally(client netip.Addr) nodeTally {
	if !in.opts.SharesBlocks {
		return nodeTally{}
	}
	return in.localTally(client)
}

// clusterTally adds up the tallies of all nodes that are not suspended, with each user once, and remembers their
// complaints. It also describes the peers that it could not ask.
func (in *Inbox) clusterTally(ctx context.Context, client netip.Addr) (sum nodeTally, missing []string) {
	suspended := in.opts.Table.Suspended()
	peers := slices.DeleteFunc(in.peerNames(), func(peer string) bool { return slices.Contains(suspended, peer) })
	request := peerRequest{Client: client, Own: in.sharedTally(client).Complaints}
	replies := task.Map(peers, func(peer string) reply { return in.ask(ctx, peer, request) })

	source := in.opts.Block.SourceOf(client)
	sum = in.localTally(client)
	in.opts.Counter.remember(source, sum.Complaints)
	for _, r := range replies {
		in.opts.Counter.remember(source, r.Tally.Complaints)
		if r.err != nil {
			missing = append(missing, r.err.Error())
		}
		sum.Messages += r.Tally.Messages
		for _, complaint := range r.Tally.Complaints {
			if len(sum.Complaints) < maxReportersPerSource && !slices.ContainsFunc(sum.Complaints, complaint.made) {
				sum.Complaints = append(sum.Complaints, complaint)
			}
		}
	}
	return sum, missing
}

// couldNotAsk returns a clause about the peers that an answer lacks, or "" if there are none.
func couldNotAsk(missing []string) string {
	if len(missing) == 0 {
		return ""
	}
	return "; could not ask " + strings.Join(missing, ", ")
}

// engineInput returns the engine's input for the complaints about a client.
func (in *Inbox) engineInput(client netip.Addr, tally nodeTally, at time.Time) engine.Complaints {
	totals := totalsOf(tally.Complaints)
	return engine.Complaints{
		Client:    client,
		Reporters: totals.Reporters,
		Weight:    totals.Weight,
		IsTrusted: in.exemptionReason(client) != "" || score.HasLowComplaintRate(tally.Messages, totals.Reporters),
		Time:      at,
	}
}

// scoreLocalComplaints sets the scores of all sources from this node's complaints alone.
func (in *Inbox) scoreLocalComplaints() {
	for _, source := range in.opts.Counter.Sources() {
		tally := in.localTally(source.Addr())
		in.opts.Counter.remember(source, tally.Complaints) // the saved history may lack them
		in.opts.Submit(in.engineInput(source.Addr(), tally, totalsOf(tally.Complaints).LastComplaintAt))
	}
}
