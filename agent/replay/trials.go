package replay

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file takes the place of the kernel in a replay, as far as trials are concerned.
//
// From time to time, the agent lets a blocked client connect, to see whether it now behaves. That is a trial. If the
// client passes, the engine lifts its block. In the live agent, the kernel reports the connection attempts of blocked
// clients, and the engine admits some of them.
//
// A replay has only the log, which shows every session because the client was not really blocked. So each session of a
// blocked client is passed to the engine as a connection attempt. If the engine admits it, its events count as usual.
// Otherwise they count as prevented by the block.

// A simulatedTrial is a trial in the JSON output.
type simulatedTrial struct {
	From  time.Time `json:"from"`
	Until time.Time `json:"until"` // time of its last log line
	// Client and Passed are set only in the block of a network, where a passed trial frees only that client.
	Client netip.Addr `json:"client,omitzero"`
	Passed bool       `json:"passed,omitempty"`
}

// A blockedClient holds what the kernel and the mail server would know about the connections of a blocked address.
type blockedClient struct {
	waitsUntil   time.Time       // earlier connection attempts would not reach the agent
	sessionUntil time.Time       // events before this time belong to a session whose start is in the log
	isAdmitted   bool            // that session is a trial connection that has not been revoked
	trial        *simulatedTrial // the latest trial, or nil
	isFreed      bool            // the client has passed a trial and is exempt from the block of its network
}

const (
	maxSessionTime = 5 * time.Minute // assumed end of a session without a disconnect in the log
	queueDelay     = 2 * time.Second // Postfix may log an accepted message after the disconnect
)

// blockOf returns the block that would have dropped the packets behind an event, unless they were part of a trial.
// It returns nil if there is none.
func (r *replay) blockOf(e *maillog.Event, at time.Time) *simulatedBlock {
	if e.Kind == maillog.OutboundDelivery {
		return nil
	}

	for _, b := range r.coveringBlocks(e.Source) {
		if !b.isInForce(at) || !r.blocksService(b.Scope, e.Service()) {
			continue
		}
		if c := r.findClient(b, e.Source); c == nil || !c.isFreed {
			return b
		}
	}
	return nil
}

func (b *simulatedBlock) isInForce(at time.Time) bool { return at.Before(b.Until) && b.Lifted.IsZero() }

// blocksInForce returns all blocks that apply to an address now.
func (r *replay) blocksInForce(a netip.Addr) (list []*simulatedBlock) {
	for _, latest := range r.coveringBlocks(a) {
		for b := latest; b != nil; b = b.previous {
			if b.isInForce(r.clock.Now) {
				list = append(list, b)
			}
		}
	}
	return list
}

// findClient returns the state of the client with address a under block b. For a network, it may be nil.
func (r *replay) findClient(b *simulatedBlock, a netip.Addr) *blockedClient {
	if b.isNetwork {
		return b.clients[r.sourcePrefix(a)]
	}
	return &b.client
}

// clientOf is like findClient, but creates the state if there is none.
func (r *replay) clientOf(b *simulatedBlock, a netip.Addr) *blockedClient {
	client := r.findClient(b, a)
	if client == nil {
		if b.clients == nil {
			b.clients = map[netip.Prefix]*blockedClient{}
		}
		client = &blockedClient{}
		b.clients[r.sourcePrefix(a)] = client
	}
	return client
}

// reachesServer follows the sessions and trials of a client that b blocks. It reports whether the event would have
// reached the mail server, in a trial or in the rest of a batch.
func (r *replay) reachesServer(b *simulatedBlock, e *maillog.Event, at time.Time) bool {
	isInBatch := r.continuesBatch(e, at)
	if !r.cfg.GivesTrials() {
		return isInBatch
	}

	client := r.clientOf(b, e.Source)
	if client.trial != nil && at.Before(client.trial.From) { // the log is out of order
		return false
	}

	isAdmitted := isInBatch || r.followSession(b, client, e, at)
	if !isAdmitted || client.trial == nil {
		return isInBatch
	}

	// The trial lasts until its last event.
	if at.After(client.trial.Until) {
		client.trial.Until = at.UTC()
	}
	return true
}

// followSession updates the client's session with an event, and submits a connection attempt to the engine if the
// event begins a session. It reports whether the event's connection is admitted.
func (r *replay) followSession(b *simulatedBlock, client *blockedClient, e *maillog.Event, at time.Time) bool {
	// The limit on parallel connections is not simulated, because the others would only open a little later.
	isTrialRunning := client.trial != nil && r.engine.IsInTrial(e.Source, e.Service(), at)
	isInSession := at.Before(client.sessionUntil) && e.Service() != maillog.ServiceMailbox
	if e.Kind == maillog.Disconnect && isInSession {
		client.sessionUntil = at.Add(queueDelay)
	}

	switch {
	case e.Kind == maillog.Connect:
		client.isAdmitted = isTrialRunning || r.attempt(b, client, e, at)
		client.sessionUntil = at.Add(maxSessionTime)
		return client.isAdmitted
	case isTrialRunning:
		return true
	case isInSession: // the event shares the outcome of the session's connection attempt
		return client.isAdmitted
	case e.Kind == maillog.Disconnect, e.Kind == maillog.Recipient: // these never begin a session
		return false
	}

	// The server logs no connects, so the event itself stands for a connection attempt.
	return r.attempt(b, client, e, at)
}

// attempt submits a connection attempt to the engine and reports whether it is admitted. If that starts a trial, it
// records the trial for the client and its blocks.
func (r *replay) attempt(b *simulatedBlock, client *blockedClient, e *maillog.Event, at time.Time) bool {
	if at.Before(client.waitsUntil) {
		return false
	}

	connection := trials.Connection{Peer: netip.AddrPortFrom(e.Source, 0), Service: e.Service()}
	r.step(engine.Attempt{Connection: connection, IsOpen: true})
	response := r.effects.Trials

	// The grant is how long the client may connect now. The offer is how long the kernel would wait before it reports
	// another attempt. Any earlier ones make room for this client.
	grant := response.Grants[len(response.Grants)-1]
	offer := response.Offers[len(response.Offers)-1]
	if grant.Duration == 0 {
		client.waitsUntil = at.Add(offer.Duration)
		return false
	}

	if len(response.Started) > 0 || client.trial == nil {
		client.trial = &simulatedTrial{From: at.UTC(), Until: at.UTC()}
		if b.isNetwork {
			client.trial.Client = e.Source
		}
		for _, other := range r.blocksInForce(e.Source) {
			other.Trials = append(other.Trials, client.trial)
		}
	}
	return true
}

// recordTrialEffects applies the failed trials and the lifts of the last step to the blocks.
func (r *replay) recordTrialEffects() {
	// These clients have used up what their trial allows, so the rest of their sessions would have been dropped.
	for _, client := range r.effects.Trials.Closed {
		for _, b := range r.coveringBlocks(client.Addr()) {
			if c := r.findClient(b, client.Addr()); c != nil {
				c.isAdmitted = false
			}
		}
	}

	for _, lift := range r.effects.Lifts {
		a := lift.Entry.Prefix.Addr()
		for _, b := range r.blocksInForce(a) {
			switch {
			case lift.Err != nil: // the lift has failed
			case b.Prefix.Bits() >= lift.Entry.Prefix.Bits(): // the lift covers the whole block
				b.Lifted = r.clock.Now.UTC()
			default: // the block of the network remains for its other clients
				c := r.clientOf(b, a)
				c.isFreed = true
				if c.trial != nil {
					c.trial.Passed = true
				}
			}
		}
	}
}
