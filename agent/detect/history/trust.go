package history

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/detect/known"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/gossip/replica"
)

// Many components treat a client more leniently if it seems legitimate. This table has all tests for that. The first
// three are the kinds of known client in the manual, and the second and third imply the first.
//
//	Test                  Evidence                          Used for
//	IsKnown               any, in the last 30 days          repeats, storms, stalls, DNSBL blocks, trials
//	IsKnownSender         mail on two days, reply or login  floods, complaints
//	HasAcceptedMail       credit that is not used up        pre-accept lookup, feeds, spamtraps, suspending a DNSBL
//	IsLocallyKnownSender  IsKnownSender without the peers   sessions in a flood
//	IsRegularSender       mail on two days, on this node    rejected spam, the published DNSWL
//	MayUseSelfService     IsKnownSender by mail or a peer   the page for blocked senders
//	HasDelivered          one message in the last months    daily trials
//	known.IsEstablished   earlier mail, reply or login      the size of the allowance
//	HadLoginBefore        a login in the last 30 days       trials after brute force, proxies
//	NeedsReview           IsKnown, or mail in a trial       list --known, the alert about a block, abuse reports
//	MailVolume            credit, and few points            suspending a peer
//
// The scorer has finer ones in score/trust.go:
//
//	hasUsers              a login in the last days          protocol and PTR points, mistyped recipients, nameless logins
//	hasHadUsers           a login in the last months        telling an office from a guesser
//	hasHighMailCredit     mail to several recipients        learning former recipients and domains
//	isActiveSender        several messages to anyone        bursts of bounces, nameless logins
//
// These are about more than the client, and stay with their data:
//
//	score.correspondents      several users write to it         unknown recipients
//	score.logins, addresses   a name has logged in from there   failed logins under that name
//	score.legitimateNetworks  mail or a login from its network  blocks of networks
//	score.complaintRecord     IsKnownSender, or few complaints  complaints
//	known.CountNeighbours     known senders in its network      complaints
//	accounts.HasLoginsFrom    a login from its network          a peer's block for distributed brute force
//	accounts.trustLevel       whose logins its network has had  failed logins to an account under attack
//
// Two more combine these tests with what was recorded for a block:
//
//	trials.record.isKnown      IsKnown at its start, or HadLoginBefore after brute force  the number and cost of trials
//	responder.mayBeLegitimate  IsKnown, mail in its evidence, or any client of a cluster  the reply to a blocked client
//
// The exemptions in score/exemptions.go are no such tests: they protect the other users of an address.

// Activity holds the signs that a client is legitimate, at one time. A client is an IPv4 address or an IPv6 network.
type Activity struct {
	Reasons             known.Reasons // why the client is a known sender
	LastMail, LastLogin time.Time     // start of the last day with accepted mail, and with a login

	credit score.Credit
	now    time.Time // trusted time of the lookup
}

// Activity returns the activity of the client with address a.
func (h *History) Activity(a netip.Addr, now time.Time) Activity {
	h.mu.Lock()
	credit := h.scorer.Credit(a, now)
	h.mu.Unlock()
	return h.activity(a, credit, h.trustedNow(now))
}

// activity is like Activity for a given credit. It does not take h.mu, so the scorer may call it.
func (h *History) activity(a netip.Addr, credit score.Credit, trustedNow time.Time) Activity {
	reasons, mail, login := h.Senders.LookupActivity(a, trustedNow)
	return Activity{Reasons: reasons, LastMail: mail, LastLogin: login, credit: credit, now: trustedNow}
}

// NeedsReview reports whether the operator should check a block of the client with address a. That is so if the client
// is known, or has had mail accepted in a trial, which earns it nothing else.
func (h *History) NeedsReview(a netip.Addr, now time.Time) bool {
	if h.Activity(a, now).IsKnown() {
		return true
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.HasRecentMessages(a, now)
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

// IsRegularSender reports whether this node has accepted the client's mail on two days. Unlike for a known sender, one
// is not enough in a node's first week.
func (a Activity) IsRegularSender() bool { return a.Reasons.MailDays >= 2 }

// MayUseSelfService reports whether the client may use the self-service page: it is a known sender because of its
// accepted mail, or a peer knows it. A reply or a stolen password is too easy for an attacker to get.
func (a Activity) MayUseSelfService() bool { return a.Reasons.MailDays > 0 || a.Reasons.Peers }

// A Standing is a client's activity together with its score. It takes much longer to look up.
type Standing struct {
	Activity
	score.SourceStatus      // score, evidence and earlier blocks
	IsScored           bool // the scorer has a record of the client; otherwise only its exemption is set
}

// Standing returns what is known about the client with address a.
func (h *History) Standing(a netip.Addr, now time.Time) Standing {
	s := Standing{Activity: h.Activity(a, now)}

	h.mu.Lock()
	defer h.mu.Unlock()
	s.SourceStatus, s.IsScored = h.scorer.Lookup(a, now)
	return s
}

// Review returns the review of a client with the given standing. It adds what the scorer does not know: the peers'
// reports, replies from local users, and the mail and logins from before the client's score.
func (h *History) Review(a netip.Addr, s *Standing) score.Review {
	review := s.Review
	if s.Reasons.Peers || s.HadLoginBefore(s.now) || h.Senders.IsEstablished(a, s.Evidence.First) {
		review.IsIncomplete = true
	}
	return review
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
