package complaints

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/gossip"
)

// This file defines the requests between the inboxes of a cluster, and answers them. A log search can take longer than
// a request may, so a node queues a forwarded complaint, and the peer repeats its request until it gets the outcome.

// Cluster gives an Inbox access to the other nodes.
type Cluster interface {
	logsearch.Peers
	IsMember() bool
	// Gossip returns an error while this node is not connected.
	Gossip() (*gossip.Cluster, error)
	// PeerRules returns a rule for each address of a peer.
	PeerRules() []block.Never
}

const (
	peerTimeout     = 1500 * time.Millisecond
	busyRetryDelay  = 50 * time.Millisecond
	outcomeLifetime = 15 * time.Minute // how long a node keeps a forwarded complaint for the peer's next request
)

// A peerRequest has either Verify or Client set.
type peerRequest struct {
	Verify []submission `json:"verify_complaints,omitempty"`
	Client netip.Addr   `json:"complaints_about,omitzero"`
	// Own has the asking node's complaints about Client, which still count in a withdrawal if that node is down.
	Own []complaintRecord `json:"own_complaints,omitempty"`
}

type peerResponse struct {
	Suspended bool      `json:"suspended,omitempty"` // the node has suspended the peer, and ignored its request
	Outcomes  []outcome `json:"outcomes,omitempty"`  // of those complaints in Verify that are complete
	Tally     nodeTally `json:"tally,omitzero"`      // answers Client
}

// A reply is the response of one peer, or the reason why there is none.
type reply struct {
	peerResponse
	peer string
	err  error // names the peer
}

// An outcome tells a peer what became of a complaint that it forwarded.
type outcome struct {
	ID        uint64                  `json:"id"`
	Rejection *RejectError            `json:"rejection,omitempty"`
	Result    control.ComplaintResult `json:"result,omitzero"`
	LoginHash uint64                  `json:"login_hash,omitempty"` // replaces a Result that names an account
}

// peerNames returns the peers to ask. Until this node is connected, it does not know them all. The result is then a
// placeholder whose requests fail, so that complaints wait.
func (in *Inbox) peerNames() []string {
	cluster := in.opts.Cluster
	if cluster == nil || !cluster.IsMember() {
		return nil
	}
	if _, err := cluster.Gossip(); err != nil {
		return []string{"the peers"}
	}
	return cluster.PeerNames()
}

// isPeerAddress reports whether the sender of an outgoing message, as the log names it, is another node.
func (in *Inbox) isPeerAddress(sender string) bool {
	addr, err := netip.ParseAddr(sender)
	if err != nil || addr.IsLoopback() || in.opts.Cluster == nil {
		return false
	}
	return slices.ContainsFunc(in.opts.Cluster.PeerRules(), func(r block.Never) bool { return r.Prefix.Contains(addr) })
}

// ask sends a request to a peer. It omits complaints at the end of the request if they do not fit.
func (in *Inbox) ask(ctx context.Context, peer string, request peerRequest) reply {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()

	query := encodeToFit(&request, &request.Verify)
	encoded, err := in.opts.Cluster.Query(ctx, peer, query)
	for errors.Is(err, gossip.ErrBusy) && task.Sleep(ctx, busyRetryDelay) {
		encoded, err = in.opts.Cluster.Query(ctx, peer, query)
	}

	var response peerResponse
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		err = errors.New("request timed out")
	case err != nil:
	case json.Unmarshal(encoded, &response) != nil:
		err = errors.New("malformed response from peer")
	case response.Suspended:
		err = errors.New("peer has suspended this node")
	default:
		return reply{peer: peer, peerResponse: response}
	}
	return reply{peer: peer, err: fmt.Errorf("%s (%w)", peer, err)}
}

// encodeToFit encodes a request or response. It shortens list, a field of message, until the result can be sent.
func encodeToFit[T any](message any, list *[]T) []byte {
	for {
		encoded, _ := json.Marshal(message) // addTime keeps out the times that do not encode
		if len(encoded) <= gossip.MaxQuery || len(*list) == 0 {
			return encoded
		}
		*list = (*list)[:len(*list)/2]
	}
}

// AnswerPeer serves a peer's request about complaints. It returns false for any other request.
func (in *Inbox) AnswerPeer(peer string, encoded []byte) ([]byte, bool) {
	var request peerRequest
	if json.Unmarshal(encoded, &request) != nil || request.Verify == nil && !request.Client.IsValid() {
		return nil, false
	}

	var response peerResponse
	switch {
	case slices.Contains(in.opts.Table.Suspended(), peer):
		response.Suspended = true
	case request.Verify != nil:
		response.Outcomes = in.verifyForPeer(request.Verify)
	default:
		in.opts.Counter.remember(in.opts.Block.SourceOf(request.Client), request.Own)
		response.Tally = in.sharedTally(request.Client)
	}
	return encodeToFit(&response, &response.Outcomes), true
}

// verifyForPeer queues the complaints that are new, and returns the outcomes of those that are complete.
func (in *Inbox) verifyForPeer(list []submission) (outcomes []outcome) {
	var complete []*pendingComplaint
	for _, s := range list {
		pending := in.acceptFromPeer(s)
		if pending == nil {
			break // the peer tries again
		}

		select {
		case <-pending.answered:
			complete = append(complete, pending)
		default:
		}
	}

	// The peer deletes a complaint when it gets the outcome, so the effects must be on disk first. A rejection has none.
	// On a slow disk, this request may time out, but the peer's next one need not wait again.
	isUnsaved := func(p *pendingComplaint) bool { return p.err == nil && !p.isOutcomeSaved.Load() }
	if slices.ContainsFunc(complete, isUnsaved) && in.sync() != nil {
		complete = slices.DeleteFunc(complete, isUnsaved)
	}

	for _, pending := range complete {
		pending.isOutcomeSaved.Store(true)
		outcomes = append(outcomes, in.outcomeOf(pending))
	}
	return outcomes
}

// acceptFromPeer returns the state of a forwarded complaint, which it queues the first time. It returns nil if there is
// no room.
func (in *Inbox) acceptFromPeer(s submission) *pendingComplaint {
	in.mu.Lock()
	pending := in.fromPeers[s.ID]
	isFull := len(in.fromPeers) >= maxPendingComplaints
	in.mu.Unlock()
	if pending != nil || isFull {
		return pending
	}

	pending = newPending(s)
	pending.At = in.trustedNow()
	pending.isFromPeer = true
	if pending.isWithdrawal() {
		in.withdraw(pending)
	}
	if in.enqueue(pending) != nil {
		return nil
	}

	in.mu.Lock()
	defer in.mu.Unlock()
	in.fromPeers[s.ID] = pending
	return pending
}

func (in *Inbox) outcomeOf(pending *pendingComplaint) outcome {
	o := outcome{ID: pending.ID}
	switch {
	case errors.As(pending.err, &o.Rejection):
	case pending.err != nil:
		o.Rejection = rejectf(CauseOlderThanLog, "", "%v", pending.err) // as for a log that cannot be read
	case pending.response.Login != "":
		o.LoginHash = in.clusterHash(pending.response.Login)
	case !pending.isWithdrawal() || pending.foundComplaint:
		o.Result = pending.response
	}
	return o
}
