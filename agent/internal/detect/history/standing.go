package history

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/gossip/replica"
)

// Many components treat a client more leniently if it seems legitimate. This file defines the three kinds of such
// client, so that they all use the same definitions:
//
//   - IsKnown: there is any sign that the client is legitimate, such as accepted mail or a login in the last 30 days.
//   - IsKnownSender: there is a stronger sign, such as accepted mail on two different days.
//   - HasAcceptedMail: the client has credit, the negative score that accepted mail earns and that offences use up.
//
// The last two imply the first. No other package combines these facts, except that the scorer adds its own credit to
// score.Config.IsKnown.

// Activity holds the signs that a client is legitimate, at one time. A client is an IPv4 address or an IPv6 network.
type Activity struct {
	Reasons             known.Reasons // why the client is a known sender
	LastMail, LastLogin time.Time     // start of the last day with accepted mail, and with a login

	credit score.Credit
	now    time.Time // trusted time of the lookup
}

// Activity returns the activity of the client with address a.
func (h *History) Activity(a netip.Addr, now time.Time) Activity {
	activity := h.activityWithoutCredit(a, h.trustedNow(now))

	h.mu.Lock()
	defer h.mu.Unlock()
	activity.credit = h.scorer.Credit(a, now)
	return activity
}

// activityWithoutCredit returns the part of the activity that Senders has. It does not take h.mu, so the scorer may
// call it.
func (h *History) activityWithoutCredit(a netip.Addr, trustedNow time.Time) Activity {
	reasons, mail, login := h.Senders.LookupActivity(a, trustedNow)
	return Activity{Reasons: reasons, LastMail: mail, LastLogin: login, now: trustedNow}
}

// activityPeriod is how long accepted mail or a login makes a client known: 30 days, and the day on which they start.
const activityPeriod = 31 * 24 * time.Hour

// IsKnown reports whether there is any sign that the client is legitimate. Weak evidence does not block such a client,
// its repeated mistakes count once, and its block is shown to the operator instead of being reported for abuse.
func (a Activity) IsKnown() bool { return a.IsKnownSince(a.now) }

// IsKnownSince is like IsKnown, but counts the mail and logins from 30 days before t on, so that a client does not
// become unknown during a block that started at t.
func (a Activity) IsKnownSince(t time.Time) bool {
	hadMail := t.Sub(a.LastMail) < activityPeriod
	hasCredit := a.credit != score.Credit{}
	return hasCredit || a.IsKnownSender() || hadMail || a.HadLoginBefore(t)
}

// HadLoginBefore reports whether a user has logged in from the client, from 30 days before t on, or has recently
// done so on a peer.
func (a Activity) HadLoginBefore(t time.Time) bool {
	return t.Sub(a.LastLogin) < activityPeriod || a.credit.HasPeerUsers
}

// HasAcceptedMail reports whether the client has credit for accepted mail that offences have not used up. Such clients
// skip the pre-accept lookup, and a DNSBL, feed or peer that would block many of them is suspended.
func (a Activity) HasAcceptedMail() bool { return a.credit.Messages > 0 }

// HasDelivered reports whether the site may have accepted mail from the client, which then gets daily trials. A peer
// does not report why it knows a client.
func (a Activity) HasDelivered() bool {
	return !a.LastMail.IsZero() || a.HasAcceptedMail() || a.Reasons.Peers
}

// IsKnownSender reports whether this node or a peer has exchanged mail with the client or seen a login from it; package
// known has the periods. Offences do not end this. A known sender is not delayed in a flood, and complaints alone do
// not block it.
func (a Activity) IsKnownSender() bool { return a.Reasons.Known() }

// IsLocallyKnownSender is like IsKnownSender, but ignores the reports of peers, which may be false. Such a client may
// hold more sessions in a flood.
func (a Activity) IsLocallyKnownSender() bool { return a.Reasons.KnownLocally() }

// MayUseSelfService reports whether the client may use the self-service page: it is a known sender because of its
// accepted mail, or a peer knows it. A reply or a stolen password is too easy for an attacker to get.
func (a Activity) MayUseSelfService() bool { return a.Reasons.MailDays > 0 || a.Reasons.Peers }

// A Standing is a client's activity together with its score. It takes much longer to look up.
type Standing struct {
	Activity
	score.SourceStatus      // score, evidence and earlier blocks
	IsScored           bool // the scorer has a record of the client; otherwise SourceStatus is zero
}

// Standing returns what is known about the client with address a.
func (h *History) Standing(a netip.Addr, now time.Time) Standing {
	s := Standing{Activity: h.Activity(a, now)}

	h.mu.Lock()
	defer h.mu.Unlock()
	s.SourceStatus, s.IsScored = h.scorer.Lookup(a, now)
	return s
}

// HasDelivered is like Activity.HasDelivered, but also uses the count of messages, because spam that is discarded after
// its acceptance can erase the day and the credit of a good message. The count includes the mail of users.
func (s Standing) HasDelivered() bool {
	mayBeInbound := s.Evidence.Logins == 0 || s.Evidence.Counts[maillog.SpamReject] > 0
	return s.Activity.HasDelivered() || s.Evidence.Accepted > 0 && mayBeInbound
}

// MailVolume rates the client's accepted mail for the circuit breaker that suspends a peer. Mail does not count if the
// client has reached a quarter of the block threshold here.
func (s Standing) MailVolume() replica.MailVolume {
	const manyMessages = 20 // the count halves every week
	switch {
	case !s.HasAcceptedMail() || s.Evidence.Score >= s.Evidence.Threshold/4:
		return replica.NoMail
	case s.credit.Messages >= manyMessages:
		return replica.MuchMail
	}
	return replica.SomeMail
}
