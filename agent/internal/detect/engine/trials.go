package engine

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Attempt is the input for a connection attempt of a blocked client. Effects.Trials has the answer.
type Attempt struct {
	trials.Connection
	IsOpen        bool // the connection has taken an offer; otherwise its SYN was dropped
	HasServerName bool
}

func (in Attempt) apply(e *Engine) {
	a := in.Peer.Addr()
	p, ok := e.probationOf(a, scopeOf(in.Service), e.at.Now)
	lacksName := p.NeedsServerName && !in.HasServerName
	if !ok || p.OtherNode != "" || lacksName {
		e.opts.Trials.Reject(in.Connection, in.IsOpen)
		return
	}

	past := pastOf(e.activity(a), p.Since)
	e.opts.Trials.Admit(&p.Block, past, in.Connection, in.IsOpen, e.at.Now)
}

// OpenTrialConnections returns the trial connections for which there has been no ConnectionsEnded.
func (e *Engine) OpenTrialConnections() []trials.Connection {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.opts.Trials.Open()
}

// ConnectionsEnded is the input for trial connections that have ended.
type ConnectionsEnded []trials.Connection

func (in ConnectionsEnded) apply(e *Engine) {
	for _, c := range in {
		if client, ok := e.findClient(c.Peer.Addr(), e.opts.Trials.IsActive); ok {
			e.opts.Trials.Release(client, c, e.at.Now)
		}
	}
}

// findClient returns the client of an address for which matches is true. An IPv6 address may be blocked alone or with
// its source.
func (e *Engine) findClient(a netip.Addr, matches func(netip.Prefix) bool) (netip.Prefix, bool) {
	if single := singleAddress(a); matches(single) {
		return single, true
	}
	if a.Is4() {
		return netip.Prefix{}, false
	}
	source := e.sourceOf(a)
	return source, matches(source)
}

// IsInTrial reports whether an address is in the period of a trial.
func (e *Engine) IsInTrial(a netip.Addr, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	_, ok := e.findClient(a, func(client netip.Prefix) bool { return e.opts.Trials.IsRunning(client, now) })
	return ok
}

// SaveTrials saves the changes to the schedule of trials.
func (e *Engine) SaveTrials(put func(name string, value []byte)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.opts.Trials.Save(put)
}

func (e *Engine) expireTrials() {
	e.opts.Trials.Expire(e.at.Now, e.at.Trusted(), func(c trials.Connection) bool {
		_, ok := e.probationOf(c.Peer.Addr(), scopeOf(c.Service), e.at.Now)
		return ok
	})
}

// trialOf returns the block of an event's client if the event may come from a trial, and otherwise nil.
func (e *Engine) trialOf(event *maillog.Event) *trials.Block {
	_, isActive := e.findClient(event.Source, e.opts.Trials.IsActive)
	if !isActive || event.Kind == maillog.OutboundDelivery || e.at.Backfill {
		return nil
	}

	p, ok := e.probationOf(event.Source, scopeOf(event.Service()), e.at.Now)
	isPortBlocked := p.AllPorts || event.Service() == maillog.ServiceMX
	if !ok || !isPortBlocked || !e.opts.Trials.IsActive(p.Client) {
		return nil
	}
	return new(p.Block)
}

// isChargedRetry reports whether an event repeats an unknown recipient that a trial has charged.
func (e *Engine) isChargedRetry(event *maillog.Event) bool {
	_, ok := e.findClient(event.Source, func(client netip.Prefix) bool {
		return e.opts.Trials.IsCharged(client, event, e.at.Now)
	})
	return ok
}

// observeInTrial scores an event of a client that b blocks, and applies it to the client's trial.
func (e *Engine) observeInTrial(b *trials.Block, event *maillog.Event) {
	e.out.InTrial = true
	offence := trials.Offence{Event: event, IsNewLogin: e.opts.History.IsNewLoginName(event)}
	if event.Kind == maillog.Delivered {
		e.opts.History.CountMessage(event) // credit would exempt the client from feeds
	} else {
		offence.Points = e.observe(event)
	}

	// If postscreen logs only a rank, it may still pass the client, or drop it silently.
	isRank := event.FromPostscreen && event.DNSBLZone == nil
	weight := e.opts.Scoring.Weights[event.Kind]
	if event.Kind == maillog.DNSBLReject && !isRank {
		offence.Points = weight * float64(event.Count) // the scorer waits for a confirmation
	}

	isRejectedBounce := event.Kind == maillog.DNSBLReject && event.AutomatedSender
	switch {
	case isRank && !b.IsListing:
	case isRejectedBounce && b.IsListing: // another list may apply to bounces
	case weight > 0 || offence.Points > 0:
		e.opts.Trials.Charge(b, offence, e.at.Now)
	case e.opts.Trials.Pass(b, event, e.at.Now):
		e.passTrial(b, event)
	}
}

// chargeAfterLift charges a failed login with a new name to a client whose block for brute force has been lifted.
func (e *Engine) chargeAfterLift(event *maillog.Event) {
	now := e.at.Now
	client, ok := e.findClient(event.Source, func(client netip.Prefix) bool {
		return e.opts.Trials.WasLiftedByLogin(client, now)
	})
	if !ok || !e.opts.History.IsNewLoginName(event) {
		return
	}

	var relapse *trials.Block
	if p, ok := e.probationOf(event.Source, block.ScopeSubmission, now); ok && p.Client == client {
		relapse = &p.Block
	}
	e.opts.Trials.ChargeAfterLift(client, relapse, event.Count, now)
}

func (e *Engine) passTrial(b *trials.Block, event *maillog.Event) {
	by := e.opts.Table.Decide(singleAddress(event.Source), e.at.Now).By
	if by == nil || !getsTrials(by) {
		return
	}

	reason := "client whose mail was accepted on probation"
	if event.Kind == maillog.AuthSuccess {
		reason = "client that logged in on probation"
	}
	cause := by.Cause
	if b.NeedsLogin {
		cause = block.AuthBrute
	}

	liftedScored := isScored(by) && e.lift(b.Client, cause, reason)
	liftedListing := !b.NeedsLogin && e.liftListing(b.Client, reason)
	if liftedScored || liftedListing {
		Delisted(b.Client).apply(e)
	}
}
