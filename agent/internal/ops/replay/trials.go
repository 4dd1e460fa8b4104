package replay

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file takes the place of the kernel in a replay. The log shows sessions that a block would have prevented. Each
// of them is a connection attempt, which the engine may admit as a trial.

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
	waitsUntil   time.Time // earlier connection attempts would not reach the agent
	sessionUntil time.Time // events before this time belong to a session whose start is in the log
	isAdmitted   bool      // that session is a trial connection that has not been revoked
	trial        *simulatedTrial
	isFreed      bool
}

const (
	maxSessionTime = 5 * time.Minute // assumed end of a session without a disconnect in the log
	queueDelay     = 2 * time.Second // Postfix may log an accepted message after the disconnect
)

// blockOf returns the block that would have dropped the packets behind an event, unless they were part of a trial.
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

func (r *replay) clientOf(b *simulatedBlock, a netip.Addr) *blockedClient {
	c := r.findClient(b, a)
	if c == nil {
		if b.clients == nil {
			b.clients = map[netip.Prefix]*blockedClient{}
		}
		c = &blockedClient{}
		b.clients[r.sourcePrefix(a)] = c
	}
	return c
}

// isInTrial reports whether an event of a client that b blocks would have reached the mail server in a trial.
func (r *replay) isInTrial(b *simulatedBlock, e *maillog.Event, at time.Time) bool {
	if !r.cfg.GivesTrials() {
		return false
	}

	c := r.clientOf(b, e.Source)
	if c.trial != nil && at.Before(c.trial.From) { // the log is out of order
		return false
	}

	// The limit on parallel connections is not simulated, because the others would only open a little later.
	isAdmitted := c.trial != nil && r.engine.IsInTrial(e.Source, at)
	isInSession := at.Before(c.sessionUntil) && e.Service() != maillog.ServiceMailbox
	switch {
	case e.Kind == maillog.Connect:
		isAdmitted = isAdmitted || r.attempt(b, c, e, at)
		c.isAdmitted = isAdmitted
		c.sessionUntil = at.Add(maxSessionTime)
	case isAdmitted: // the trial is still running
	case isInSession || e.Kind == maillog.Disconnect || e.Kind == maillog.Recipient:
		isAdmitted = c.isAdmitted && isInSession
	default: // the server logs no connects
		isAdmitted = r.attempt(b, c, e, at)
	}

	if e.Kind == maillog.Disconnect && isInSession {
		c.sessionUntil = at.Add(queueDelay)
	}
	if !isAdmitted || c.trial == nil {
		return false
	}
	if at.After(c.trial.Until) {
		c.trial.Until = at.UTC()
	}
	return true
}

// attempt submits a connection attempt and reports whether it is admitted.
func (r *replay) attempt(b *simulatedBlock, c *blockedClient, e *maillog.Event, at time.Time) bool {
	if at.Before(c.waitsUntil) {
		return false
	}

	connection := trials.Connection{Peer: netip.AddrPortFrom(e.Source, 0), Service: e.Service()}
	r.step(engine.Attempt{Connection: connection, IsOpen: true})
	answer := r.effects.Trials
	if answer.Grants[0].Duration == 0 {
		c.waitsUntil = at.Add(answer.Offers[0].Duration)
		return false
	}

	if len(answer.Started) > 0 || c.trial == nil {
		c.trial = &simulatedTrial{From: at.UTC(), Until: at.UTC()}
		if b.isNetwork {
			c.trial.Client = e.Source
		}
		for _, other := range r.blocksInForce(e.Source) {
			other.Trials = append(other.Trials, c.trial)
		}
	}
	return true
}

// recordTrialEffects applies the failed trials and the lifts of the last step to the blocks.
func (r *replay) recordTrialEffects() {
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
			case b.Prefix.Bits() >= lift.Entry.Prefix.Bits():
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
