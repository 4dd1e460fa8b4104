package engine

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A blocked client gets a trial from time to time, in which it may connect again. A trial goes through these steps:
//
//  1. The client's SYN is dropped, and the driver sends an Attempt. If a trial is due, the schedule (package trials)
//     makes an offer, which lets the client's next SYN through.
//  2. The client connects, and the driver sends another Attempt, with IsOpen set. The trial begins.
//  3. The client's log events go to observeInTrial. Its offences are charged to a budget of points, and the trial fails
//     when that is used up. An accepted message or a login passes the trial, which lifts the block.
//
// A daily trial lifts the block only later, in expireTrials. probation.go determines which blocks get trials.

// Attempt is the input for a connection attempt of a blocked client. Effects.Trials has the answer.
type Attempt struct {
	trials.Connection
	IsOpen        bool // the connection has taken an offer; otherwise its SYN was dropped
	HasServerName bool // DNS shows that the client has a mail server's name
	ProcessLimit  int  // clients that the mail server serves at a time; 0 if that is unknown
}

func (in Attempt) apply(e *Engine) {
	a := in.Peer.Addr()
	e.review(a) // it may be due for a firewall, or have got a name

	p, ok := e.probationOf(a, scopeOf(in.Service), e.at.Now)
	var past trials.Past
	if ok {
		past = e.addHistory(&p, a, e.at.Now)
		p.LoginOnly = in.Service != maillog.ServiceMX && !e.getsMXTrials(a, e.at.Now)
	}
	if p.IsFirewalled {
		e.adoptFirewalled(a)
	}

	if !ok {
		e.opts.Trials.Reject(in.Connection, in.IsOpen, e.timeUntilRecheck(a))
		return
	}
	if p.NeedsServerName && !in.HasServerName {
		e.opts.Trials.Reject(in.Connection, in.IsOpen, 0)
		return
	}

	if p.NameReplacesRetry && !in.IsOpen && e.opts.Trials.Status(&p.Block, past, e.at.Now).Ordinary == trials.NeedsRetry {
		e.lookUpForAttempt(in)
	}
	e.opts.Trials.SetProcessLimit(in.ProcessLimit)
	e.opts.Trials.Admit(&p.Block, past, in.Connection, in.IsOpen, e.at.Now)
}

// recheckInterval is how often the filter reports a client whose trials wait for the end of another block. An operator
// or a feed can end that block at any time.
const recheckInterval = 30 * time.Second

// timeUntilRecheck returns how soon an address without trials may get them: when the blocks end that cover its automatic
// block. It returns 0 if the address has no block with trials.
func (e *Engine) timeUntilRecheck(a netip.Addr) time.Duration {
	wait := recheckInterval
	hasBlockWithTrials := false
	for _, b := range e.opts.Table.CoveringBlocks(singleAddress(a), e.at.Now) {
		if b.GetsTrials() {
			hasBlockWithTrials = true
		} else if b.Until.After(e.at.Now) {
			wait = min(wait, b.Until.Sub(e.at.Now))
		}
	}

	if !hasBlockWithTrials {
		return 0
	}
	return wait
}

// AttemptsMissed is the input for the end of a flood in which the driver has sent no Attempt for dropped SYNs.
type AttemptsMissed struct{}

func (AttemptsMissed) apply(e *Engine) { e.opts.Trials.RecordMissedAttempts(e.at.Now) }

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

// findClient returns the prefix of an address for which matches is true. The schedule may know an IPv6 address alone or
// by its whole source, such as its /64, so both are tried.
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

// IsInTrial reports whether an address is in the period of a trial that opens a service.
func (e *Engine) IsInTrial(a netip.Addr, service maillog.Service, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	_, ok := e.findClient(a, func(client netip.Prefix) bool { return e.opts.Trials.IsRunning(client, service, now) })
	return ok
}

// SaveTrials saves the changes to the schedule of trials and to the allowances.
func (e *Engine) SaveTrials(put func(name string, value []byte)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.opts.Trials.Save(put)
	e.opts.Trials.Allowances.Save(put)
}

// ForceSave makes the next SaveTrials include all allowances. Call it when the agent stops.
func (e *Engine) ForceSave() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.opts.Trials.Allowances.ForceSave()
}

// expireTrials lets the schedule end the connections and offers whose time is up, and the trials of clients that are no
// longer on probation, as after a manual block. It lifts the blocks of the clients that have passed a daily trial.
func (e *Engine) expireTrials() {
	isOnProbation := func(c trials.Connection) bool {
		_, ok := e.probationOf(c.Peer.Addr(), scopeOf(c.Service), e.at.Now)
		return ok
	}

	for _, sender := range e.opts.Trials.Expire(e.at.Now, e.at.Trusted(), isOnProbation) {
		p, ok := e.probationOf(sender, block.ScopeMX, e.at.Now)
		if ok && !p.NeedsLogin && !p.IsFirewalled {
			e.liftAfterTrial(&p.Block, &maillog.Event{Kind: maillog.Delivered, Source: sender})
		}
	}
}

// trialOf returns the block of an event's client if the event may come from a trial, and otherwise nil.
func (e *Engine) trialOf(event *maillog.Event) *trials.Block {
	_, isActive := e.findClient(event.Source, e.opts.Trials.IsActive)
	if !isActive || event.Kind == maillog.OutboundDelivery || e.at.Backfill {
		return nil
	}

	// The active trial must be the one for the block of the event's port.
	service := event.Service()
	p, isOnProbation := e.probationOf(event.Source, scopeOf(service), e.at.Now)
	isPortBlocked := p.AllPorts || service == maillog.ServiceMX
	if !isOnProbation || !isPortBlocked || !e.opts.Trials.IsActive(p.Client) {
		return nil
	}
	return new(p.Block)
}

// A trialID distinguishes the trials of one client.
type trialID struct {
	blockedAt int64 // Unix time
	number    int
}

// noTrial is the trialID of the events outside of trials.
var noTrial trialID

func (e *Engine) idOfTrial(blocked *trials.Block) trialID {
	return trialID{blocked.Since.Unix(), e.opts.Trials.Status(blocked, trials.Past{}, e.at.Now).Trials}
}

// wasCountedInTrial reports whether an event repeats a recipient that has counted against a trial.
func (e *Engine) wasCountedInTrial(event *maillog.Event) bool {
	_, ok := e.findClient(event.Source, func(client netip.Prefix) bool {
		return e.opts.Trials.IsCharged(client, event, e.at.Now)
	})
	return ok && !e.isDuringOutage(event)
}

// isDuringOutage reports whether an event is an unknown recipient in a domain whose user table is down.
func (e *Engine) isDuringOutage(event *maillog.Event) bool {
	return event.Kind == maillog.UnknownRecipient && e.opts.History.IsUserTableDown(event.UnknownDomain, e.at.Now)
}

// observeInTrial scores an event of a blocked client, and applies it to the client's trial.
func (e *Engine) observeInTrial(blocked *trials.Block, event *maillog.Event) {
	e.out.InTrial = true
	e.prepareLedger(event)
	offence := trials.Offence{Event: event}
	if event.Kind == maillog.Delivered || event.Kind == maillog.Recipient {
		e.opts.History.CountTrialMessage(event, e.at.Now) // no credit, which would exempt the client from feeds
	} else {
		offence = e.observe(event, e.idOfTrial(blocked))
	}
	e.countRecipients(&offence)

	// The kind of rejection that has led to a DNSBL block also counts against its trial.
	isForList := blocked.IsListing || e.isUnknownWithListingPoints(event.Source)
	if isForList && event.Unexplained {
		listings := e.cachedListings(event.Source)
		if event.MentionsDNSBL || listings.Listed() {
			event = new(*event)
			event.Kind = maillog.DNSBLReject
			offence.Event = event
		}
	}

	// A DNSBL rejection adds nothing to the score, but counts against the trial.
	isListReject := event.Kind == maillog.DNSBLReject
	if isListReject && !isRank(event) {
		offence.Points = e.opts.Scoring.Weights[event.Kind] * float64(event.Count)
	}

	if isRank(event) && !isForList {
		return // a rank matters only if the client is blocked for a listing
	}
	if isListReject && event.AutomatedSender && blocked.IsListing {
		return // the MTA may apply another DNSBL to bounces, so this does not show that the listing persists
	}

	if e.isDuringOutage(event) {
		return // the trial must not remember the recipient as a nonexistent one
	}

	if e.offences[event.Kind] || offence.Points > 0 || offence.IsStorm {
		e.opts.Trials.Charge(blocked, offence, e.at.Now)
		e.opts.History.RecordTrialOffence(event.Source)
		return
	}

	if event.Kind != maillog.Delivered || !blocked.NeedsDelivery {
		e.tryPass(blocked, event)
	}
}

// isUnknownWithListingPoints reports whether an unknown client is blocked for the points of dns.lists.
func (e *Engine) isUnknownWithListingPoints(a netip.Addr) bool {
	blocking := e.opts.Table.Decide(singleAddress(a), e.at.Now).By
	return blocking != nil && NeedsRecheck(blocking) && !e.activity(a).IsKnown()
}

// tryPass lifts the blocks of a client if the event passes its trial.
func (e *Engine) tryPass(blocked *trials.Block, event *maillog.Event) {
	hasPassed := e.opts.Trials.Pass(blocked, event, e.at.Now)
	if hasPassed {
		e.liftAfterTrial(blocked, event)
	}
}

// Delivery is the input for what has become of an accepted message. It decides a trial for a peer's block, because this
// host may be a backup MX that accepts mail for any name. The message passes if the MTA checks the recipients of its
// domain, or once it has been delivered. A bounce for an unknown recipient counts like a rejection.
type Delivery maillog.Delivery

func (in Delivery) apply(e *Engine) {
	event := maillog.Event{Kind: maillog.Delivered, Source: in.Client, Time: e.at.Trusted(), Count: 1}
	blocked := e.trialOf(&event)
	if blocked == nil || !blocked.NeedsDelivery {
		return
	}

	switch {
	case in.State == maillog.NoRecipient:
		event.Kind = maillog.UnknownRecipient
		event.User = in.Recipient
		event.AutomatedSender = in.AutomatedSender
		e.observeInTrial(blocked, &event)
	case in.State == maillog.Completed || e.opts.History.ChecksRecipients(in.Domain, e.at.Now):
		e.tryPass(blocked, &event)
	}
}

// reviewDailyTrials is called when an accepted message has bounced or been discarded. It ends the daily trials of its
// client, unless this node or a peer knows of other mail.
func (e *Engine) reviewDailyTrials(a netip.Addr) {
	client, getsDaily := e.findClient(a, e.opts.Trials.HasDelivered)
	if !getsDaily {
		return
	}
	e.opts.Trials.RevokeMessage(client)

	l := e.ledgerOf(a)
	p, _ := e.probationOf(a, block.ScopeMX, e.at.Now)
	hasMailInCluster := p.HasDelivered || l != nil && l.Hits > 0
	if !hasMailInCluster && !e.standing(a).HasDelivered() {
		e.opts.Trials.RevokeDaily(client, e.at.Now)
	}
}

// chargeAfterLift applies a failed login to the pause before the next trial of its client, if its block for brute
// force has been lifted. Otherwise, an attacker with one valid account could lift its block and then guess without
// cost.
func (e *Engine) chargeAfterLift(offence trials.Offence) {
	now := e.at.Now
	client, wasLifted := e.findClient(offence.Source, func(client netip.Prefix) bool {
		return e.opts.Trials.WasLiftedByLogin(client, now)
	})
	if !wasLifted {
		return
	}

	var relapse *trials.Block // the client's block, if it has been blocked again since the lift
	p, isOnProbation := e.probationOf(offence.Source, block.ScopeSubmission, now)
	if isOnProbation && p.Client == client {
		relapse = &p.Block
	}
	e.opts.Trials.ChargeAfterLift(client, relapse, offence, now)
}

// liftAfterTrial lifts the blocks of a client whose event has passed its trial. The client may have a block from
// scoring, one for a DNSBL listing, or both. A login does not lift the block for a listing.
func (e *Engine) liftAfterTrial(blocked *trials.Block, event *maillog.Event) {
	blocking := e.opts.Table.Decide(singleAddress(event.Source), e.at.Now).By
	if blocking == nil || !blocking.GetsTrials() || e.opts.Trials.IsTooEarly(blocked, e.at.Now) {
		return
	}

	reason := "client whose mail was accepted in a trial"
	if event.Kind == maillog.AuthSuccess {
		reason = "client that logged in during a trial"
	}
	cause := blocking.Cause
	if blocked.NeedsLogin {
		cause = block.AuthBrute
	}

	liftedScored := blocking.IsScored() && e.lift(blocked.Client, cause, reason)
	liftedListing := false
	if !blocked.NeedsLogin { // the block for a listing may cover only one address of an IPv6 client
		liftedListing = e.liftListing(blocked.Client, reason) || e.liftListing(singleAddress(event.Source), reason)
	}
	if liftedScored || liftedListing {
		Lifted(blocked.Client).apply(e) // halves its score
	}
}
