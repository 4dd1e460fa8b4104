package engine

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file passes log events, stalled sessions and complaints to the scorer. If a client's score reaches the
// threshold, the scorer returns a verdict, which policy.go turns into a block or an exemption.
//
// A blocked client may get a trial, in which it can connect again. Its events then also decide whether the block is
// lifted, which means that it ends early; see trials.go.

// Event is the input for a parsed log line. The caller must have passed it to Clock.DateEvent, which corrects its
// time if the system clock has jumped.
type Event struct{ *maillog.Event }

func (in Event) apply(e *Engine) {
	if e.isForgiven(in.Event) {
		return // the line was read late, and an operator has unblocked the client in the meantime
	}

	e.recordClient(in.Event)
	if in.HasVerifiedName && !in.Submission {
		e.recordVerifiedName(in.Source, e.timeOf(in.Event))
	}

	if blocked := e.trialOf(in.Event); blocked != nil {
		e.observeInTrial(blocked, in.Event)
	} else {
		e.observeOutsideTrial(in.Event)
	}
	if in.RevokesDelivery && !in.Submission {
		e.reviewDailyTrials(in.Source)
	}
}

func (e *Engine) observeOutsideTrial(event *maillog.Event) {
	e.prepareLedger(event)
	offence := e.observe(event, noTrial)
	e.countRecipients(&offence)
	e.liftIfOffset(offence)

	// A client that has ended its block with a login waits longer for its next trial if it goes on guessing names.
	if event.Kind == maillog.AuthFailure {
		e.chargeAfterLift(offence)
	}
}

// isOld reports whether an event is older than the half-life. It computes in seconds, which is much faster than Sub.
func (e *Engine) isOld(event *maillog.Event) bool {
	age := e.at.Trusted().Unix() - event.Time.Unix()
	return age > int64(e.opts.Scoring.Block.HalfLife/time.Second) && !event.Time.IsZero()
}

// PreventedEvent is like Event, for an event in an old log that a block would have prevented. It is scored, as it is in
// a dry run, but is no part of a trial.
type PreventedEvent Event

func (in PreventedEvent) apply(e *Engine) { e.liftIfOffset(e.observe(in.Event, noTrial)) }

// observe applies all rules to an event, which may block its client. It returns the event with what the rules have
// found. trial is the trial in which the event has occurred, or noTrial.
func (e *Engine) observe(event *maillog.Event, trial trialID) trials.Offence {
	// While rotated logs are read, the scorer's time follows the log.
	now := e.at.Now
	if e.at.Backfill {
		if event.Time.After(e.backfillTime) {
			e.backfillTime = event.Time.Round(0) // without a monotonic reading, so that it is not converted again
		}
		now = e.backfillTime
	}

	if !event.Submission { // users often connect from listed residential addresses
		e.requestListQueries(event)
	}
	if e.opts.Listings != nil {
		e.recordRejection(event)
	}

	var result score.Observation
	switch {
	case event.Kind == maillog.DNSBLReject && !event.Submission:
		// It adds no points; see RejectedClient.
		if event.RevokesDelivery {
			e.scoreWithoutOffence(*event, now)
		}
	case e.isSpamOfRegularSender(event):
		e.scoreWithoutOffence(*event, now)
	case e.wasCountedInTrial(event):
		if changesHits(event) {
			e.scoreWithoutOffence(*event, now)
		}
		result.IsRepeat = true // the scorer remembers too few names to recognize the retries of a whole mail queue
		if event.Kind == maillog.UnknownRecipient {
			result.Recipient = score.RepeatedMiss
		}
	default:
		result = e.scoreAndAct(event, now)
	}

	// A recipient in a foreign domain is a relay attempt too, even if the MTA has rejected it for another reason. A
	// known client is more likely to be writing to a local domain that has had no mail.
	if event.ForeignRecipient && !e.activity(event.Source).IsKnown() {
		relay := *event
		relay.Kind = maillog.RelayDenied
		relay.User = event.OrigRecipient
		result.Penalty += e.scoreAndAct(&relay, now).Penalty
	}

	return trials.Offence{
		Event:     event,
		Points:    result.Penalty,
		IsRepeat:  result.IsRepeat,
		Recipient: result.Recipient,
		Login:     result.Login,
		IsAccount: result.IsAccount,
		IsStorm:   e.observeStorm(event, trial, result.IsServerFault || result.Recipient == score.OffsetMiss, now),
	}
}

// scoreWithoutOffence handles an event that adds no points, but may revoke the credit for its message.
func (e *Engine) scoreWithoutOffence(event maillog.Event, now time.Time) {
	event.Kind = maillog.Other
	e.scoreAndAct(&event, now)
}

// isSpamOfRegularSender reports whether the server has rejected spam from a client that has delivered mail on two days.
// That adds no points: the filter has done its work, and a block would only delay the good mail of a forwarder.
func (e *Engine) isSpamOfRegularSender(event *maillog.Event) bool {
	isDiscarded := event.RevokesDelivery && event.MTA != maillog.Sendmail // it logs a message before rejecting it
	if event.Kind != maillog.SpamReject || event.Submission || isDiscarded {
		return false
	}

	activity := e.activity(event.Source)
	if event.RevokesDelivery {
		activity.Reasons.MailDays-- // today may count only for this message
	}
	return activity.IsRegularSender()
}

// scoreAndAct adds an event to its client's score, and acts on the result: it warns the operator, blocks clients, and
// has the score reported to the peers, as necessary.
func (e *Engine) scoreAndAct(event *maillog.Event, now time.Time) score.Observation {
	verdict := &e.verdict // filled in by Observe if result.HasVerdict is true
	result, notices := e.opts.History.Observe(event, now, e.at.Trusted(), verdict)
	e.out.Notices = append(e.out.Notices, notices...)

	// A line from long before the agent's first start adds points, but causes no block.
	if result.HasVerdict && !e.at.IsStale(event.Time) {
		e.decideScored(verdict, event.Source)
	}
	if result.IsBlockPrevented && !e.at.IsStale(event.Time) {
		e.out.ExemptClient = event.Source
	}
	if event.Login != nil {
		e.observeLogin(event, result.Login) // blocks the clients that attack one account together
	}

	if e.opts.Clustered {
		e.out.ShareScore = e.out.ShareScore || e.concernsPeers(event)
		e.out.ShareKnownSender = e.confirmsKnownSender(event, result.IsNewlyKnown)
		e.out.ShareUsers = result.IsFirstOfDay && event.Kind == maillog.AuthSuccess
	}
	return result
}

// confirmsKnownSender reports whether the peers must now learn that the client of an event is a known sender. They
// cannot be told of a later bounce, so an accepted message counts only when it is delivered, if the log shows that.
func (e *Engine) confirmsKnownSender(event *maillog.Event, isNewlyKnown bool) bool {
	const maxNewSenders = 1000 // any others are left to the hourly exchange
	a := event.Source
	switch {
	case event.Kind == maillog.Recipient:
		e.logsDeliveries = true
		wasAwaited := e.newSenders.Get(a) != nil
		e.newSenders.Delete(a)
		return wasAwaited && e.activity(a).IsLocallyKnownSender()
	case event.Kind == maillog.Delivered && isNewlyKnown && e.logsDeliveries:
		e.newSenders.Touch(a, maxNewSenders)
		return false
	}
	return isNewlyKnown
}

// Stall is the input for a session that has kept a flooded server waiting.
type Stall score.Stall

func (in Stall) apply(e *Engine) {
	if e.activity(in.Source).IsKnown() {
		return // a client that has had accepted mail or logins may just be slow
	}
	v, ok := e.opts.History.ObserveStall(score.Stall(in), e.at.Now)
	if ok {
		e.decideScored(&v, in.Source)
	}
}

// Complaints is the input for the current number of users who have complained about a client.
type Complaints struct {
	Client    netip.Addr
	Reporters int
	Weight    float64   // effective number of complaints
	IsTrusted bool      // complaints alone must not block the client
	Time      time.Time // time from which the complaints age
	IsNew     bool      // a complaint was just added; otherwise the input causes no block
}

func (in Complaints) apply(e *Engine) {
	v, ok := e.opts.History.SetComplaints(in.Client, in.Reporters, in.Weight, in.IsTrusted, in.Time)
	if ok && in.IsNew {
		e.decideScored(&v, in.Client)
	}
}
