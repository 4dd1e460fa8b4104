package trials

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file decides the outcome of a trial, the period in which a blocked client may connect again. An accepted message
// or a login passes the trial. Each offence costs points, and the trial fails when they reach Budget. The points also
// lengthen the pause before the next trial. daily.go has the different rules of the daily trial.
//
// For example, 20 unknown recipients cost the whole budget. The trial then ends, and the pause grows from 15 to 30
// minutes.
//
// A client is known if it had logged in before its block or, unless the block is for brute force, had delivered mail.
// It is active while its log lines may come from a trial; see Schedule.IsActive.
// A passed trial lifts the block, which means that the block ends early.

// Budget is the number of points at which a trial fails. As many points double the pause.
const Budget = 50

const (
	// recipientFactor scales the points of an unknown recipient. The mail that caused a block comes first in its
	// sender's queue, and must be rejected before the good mail is tried.
	recipientFactor = 0.25
	// excessRecipients is how many recipients a trial allows beyond the allowance, even if they add few points.
	excessRecipients = 20
	// loginNamePoints is the cost of a new login name.
	loginNamePoints = 15
	// networkLoginNames is the number of login names after which the unknown clients of a network share a pause,
	// because an attacker may use another address for each guess.
	networkLoginNames = 15
	// maxRecipients limits record.recipients. The trials of a first block have room for about 250 unknown recipients.
	maxRecipients = 512
	// queueLifetime is how long a mail server retries a deferred message. Postfix and Sendmail give up after five days.
	queueLifetime = 5 * 24 * time.Hour
)

// An Offence is a log event that counts against its client.
type Offence struct {
	*maillog.Event
	Points    float64 // what it has added to the client's score
	IsRepeat  bool    // it repeats an earlier mistake of the client
	IsStorm   bool    // it completes a storm
	Recipient score.RecipientClass
	Login     score.LoginClass
	IsAccount bool // it is a failed login under a name that has logged in on this host

	ExceedsAllowance bool // it is one nonexistent recipient too many
}

// newLogins returns the number of new login names that the offence shows.
func (o Offence) newLogins() float64 {
	if o.Login.IsNew() {
		return 1
	}
	return 0
}

// isNameless reports whether the offence is a failed login whose name is not logged.
func (o Offence) isNameless() bool { return o.Kind == maillog.AuthFailure && o.User == 0 }

// recordLoginName records whether a failed login is that of a real account, if the log shows its name.
func (r *record) recordLoginName(o Offence) {
	if !o.isNameless() {
		r.triesAccount = o.IsAccount
	}
}

// cost returns the part of the budget that an offence uses.
func (r *record) cost(o Offence) float64 {
	attempts := float64(o.Passwords()) // for other offences than logins, that is their Count
	switch {
	case o.IsStorm, o.Login == score.GuessedLogin:
		return Budget
	case o.IsAccount && r.needsLogin && (!r.HadLogin || o.Login.IsNew()):
		return attempts // the name is no guess
	case o.Temporary && o.IsRepeat:
		return 0 // a queue must retry a deferral

	case o.ExceedsAllowance:
		return attempts * Budget / excessRecipients

	// A backlog can hold hundreds of messages for a few deleted mailboxes, so rapid repeats cost no more than slow ones.
	case o.Kind == maillog.UnknownRecipient && o.IsRepeat:
		return attempts * recipientFactor
	case o.Kind == maillog.UnknownRecipient:
		return o.Points * recipientFactor

	case o.isNameless() && !r.HadLogin:
		return Budget * attempts // no user has logged in from there, and each attempt may have a new name
	case r.isKnown():
		return max(o.Points, loginNamePoints*o.newLogins())
	case o.Login.IsNew() && r.last.Points < Budget:
		return min(loginNamePoints, Budget-r.last.Points) // points above Budget would lengthen the pause further
	case o.Login.IsNew():
		return Budget // a guess on a parallel connection, after the trial has failed
	}
	return max(o.Points, attempts) // each repeat costs a point, or one name would allow thousands of guesses
}

// recipientHash returns a hash of the recipient, if the event names an unknown recipient or has deferred a
// spamtrap or a relay attempt.
func recipientHash(e *maillog.Event) (hash uint32, ok bool) {
	isRetried := e.Temporary && (e.Kind == maillog.Trap || e.Kind == maillog.RelayDenied)
	mayRepeat := e.Kind == maillog.UnknownRecipient && !e.UnloggedRecipient || isRetried
	return uint32(e.User >> 32), mayRepeat && e.User != 0
}

// addRecipient remembers the recipient of an event, if necessary in place of the oldest one.
func (r *record) addRecipient(e *maillog.Event, isDaily bool) {
	hash, ok := recipientHash(e)
	if !ok || slices.Contains(r.recipients, hash) {
		return
	}

	if e.Kind == maillog.RelayDenied && !isDaily {
		return // a relay tester repeats its recipient too
	}

	limit := maxRecipients
	if isDaily && e.Temporary {
		limit = allowance.MaxRecipients // they stay in the queue for days
	}
	if len(r.recipients) >= limit {
		r.recipients = r.recipients[1:]
	}
	r.recipients = append(r.recipients, hash)
}

// IsCharged reports whether an event is about a recipient for which a trial has already charged the client
// during its block. A client that has lifted its block may retry a deferred recipient for longer.
func (s *Schedule) IsCharged(client netip.Prefix, e *maillog.Event, now time.Time) bool {
	hash, ok := recipientHash(e)
	if !ok {
		return false
	}
	r, _ := s.records.get(client)
	end := r.until
	if e.Temporary {
		end = r.retriesUntil()
	}
	return now.Before(end) && slices.Contains(r.recipients, hash)
}

// retriesUntil returns the time until which the client may retry the recipients that were deferred in its trials.
func (r *record) retriesUntil() time.Time {
	if r.wasLifted {
		return r.until.Add(queueLifetime)
	}
	return r.until
}

// Charge charges an offence to the trial of an active client. If that uses up the budget, the trial fails and its
// connections are closed.
func (s *Schedule) Charge(b *Block, o Offence, now time.Time) {
	a := s.accessFor(b, o.Event)
	r := s.updatedRecord(b, Past{}, now)
	s.startIfOffered(a, &r, now) // a log line can arrive before the report of its connection

	r.addRecipient(o.Event, a.isDaily)
	if a.isDaily {
		s.chargeDaily(b, a, &r, o, now)
	} else {
		s.chargeOrdinary(b, a, &r, o, now)
	}
	s.records.put(b.Client, r)
}

// chargeOrdinary is Charge for an ordinary trial.
//
// A DNSBL rejection also ends the trial of a DNSBL block. The open connections may then use the rest of the budget,
// because postscreen logs a listing before it replies, and the mail server may accept other recipients.
func (s *Schedule) chargeOrdinary(b *Block, a *access, r *record, o Offence, now time.Time) {
	r.attempts = attempts{last: now} // the offence uses up its retry
	hadBudget := r.last.Points < Budget
	if o.Kind == maillog.AuthFailure && b.AllPorts {
		r.recordLoginName(o)
		if !hadBudget {
			a.lateFailures++
		}
	}

	// If trials come more often than the pause would allow, offences use up their budget that much faster.
	factor := 1.0
	if r.triesAccount {
		factor = max(1, float64(s.pause(r.pausePoints, b))/float64(maxAccountPause/s.speedup))
	}

	// The whole cost counts against this trial, but sometimes only a part of it lengthens the pause.
	if cost := r.cost(o); cost > 0 {
		r.last.Points += cost * factor
		r.last.Offence = o.Kind
		if r.paysOnlyForNames() {
			r.pausePoints += loginNamePoints * o.newLogins()
		} else {
			r.pausePoints += cost
		}
		r.pauseEnd = now.Add(s.pause(r.pausePoints, b))
	}

	exhaustsBudget := hadBudget && r.last.Points >= Budget
	isStillListed := b.IsListing && o.Kind == maillog.DNSBLReject
	if r.last.Outcome == Running && (exhaustsBudget || isStillListed) {
		r.last.Outcome = Failed
		r.last.End = now
		s.withdrawOffers(a)
	}

	if exhaustsBudget {
		s.close(a, now)
	}

	isInBlockedNetwork := b.Prefix != b.Client
	mayBeGuess := o.Login.IsNew() || o.isNameless()
	if isInBlockedNetwork && mayBeGuess && !r.isKnown() {
		s.chargeNetwork(b, Budget*float64(o.Passwords()), now)
	}
}

// chargeNetwork adds the cost of a guessed login to the record of the blocked network. After networkLoginNames guesses,
// all unknown clients in the network must wait for the network's pause.
func (s *Schedule) chargeNetwork(b *Block, cost float64, now time.Time) {
	network := s.networkRecord(b)
	network.until = b.Until
	network.pausePoints += cost
	if network.pausePoints >= networkLoginNames*Budget {
		network.pauseEnd = now.Add(s.pause(network.pausePoints, b))
	}
	s.records.put(b.Prefix, network)
}

// WasLiftedByLogin reports whether a client's block for brute force has been lifted, and has not expired yet.
func (s *Schedule) WasLiftedByLogin(client netip.Prefix, now time.Time) bool {
	r, _ := s.records.get(client)
	return r.wasLifted && r.needsLogin && now.Before(r.until)
}

// ChargeAfterLift lengthens the next pause of a client if a failed login outside of a trial has a new name. Call it
// only if WasLiftedByLogin holds. An attacker with one valid account could otherwise lift its block by logging in, and
// then try a name on each of many parallel connections for free. relapse is the block that the client has received
// since the lift, or nil if it is not blocked.
func (s *Schedule) ChargeAfterLift(client netip.Prefix, relapse *Block, o Offence, now time.Time) {
	r, _ := s.records.get(client)
	if relapse != nil {
		r = s.updatedRecord(relapse, Past{}, now)
	}

	r.recordLoginName(o)
	if o.Login.IsNew() {
		r.pausePoints += float64(loginNamePoints * o.Passwords())
		if relapse != nil {
			r.pauseEnd = now.Add(s.pause(r.pausePoints, relapse))
		}
	}
	s.records.put(client, r)
}

// Pass reports whether an event passes the trial of an active client, and if so records that. A login passes a block of
// all ports. An accepted message passes any block that does not need a login, but in a daily trial only at its end.
func (s *Schedule) Pass(b *Block, e *maillog.Event, now time.Time) bool {
	isLogin := e.Kind == maillog.AuthSuccess && b.AllPorts
	isMessage := e.Kind == maillog.Delivered || e.WithMessage
	if !isLogin && (!isMessage || b.IsFirewalled) {
		return false
	}

	a := s.accessFor(b, e)
	r := s.updatedRecord(b, Past{}, now)
	defer func() { s.records.put(b.Client, r) }()
	s.startIfOffered(a, &r, now)

	if isMessage && !e.Submission && !r.hasDelivered() {
		s.recordDelivery(&r)
		s.withdrawOffers(a) // their offerKey changes
	}
	if a.isDaily {
		if isMessage {
			r.daily.messages++
			a.sender = e.Source
		}
		// The daily trial resumes after a relapse, so a guesser with one account could otherwise repeat that at once.
		isOrdinaryDue := !now.Before(s.status(b, &r, now).Next)
		return isLogin && isOrdinaryDue
	}
	if !isLogin && b.NeedsLogin {
		return false
	}

	// A trial that has ended can still be passed in two cases. One device of a user may have logged in while another
	// one used up the budget. And any accepted message disproves the reason for a DNSBL block, which is that the mail
	// server rejects all of them.
	isOtherDevice := isLogin && r.HadLogin
	canPass := r.last.Outcome == Running || isOtherDevice || b.IsListing
	if !canPass {
		return false
	}

	r.last.Outcome = Passed
	r.last.End = now
	return true
}
