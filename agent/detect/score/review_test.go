package score

import (
	"math"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestReviewAssessment(t *testing.T) {
	for want, reviews := range map[Assessment]map[string]Review{
		Attacker: {
			"2% valid":    {UnknownRecipients: 600, Guesses: 600, Messages: 13},
			"both limits": {UnknownRecipients: 50, Guesses: 50, Messages: 5},
		},
		Unclear: {
			"49 guesses":          {UnknownRecipients: 49, Guesses: 49, Messages: 1},
			"nine for each valid": {UnknownRecipients: 90, Guesses: 90, Messages: 1, Recipients: 10},
			"bounces or retries":  {UnknownRecipients: 600, Guesses: 3, Messages: 1},
			"earlier mail":        {UnknownRecipients: 600, Guesses: 600, EarlierMessages: 5000, IsIncomplete: true},
			"a login":             {UnknownRecipients: 600, Guesses: 600, Users: 1},
			"full counter":        {UnknownRecipients: math.MaxUint16, Guesses: math.MaxUint16, Messages: 60_000},
			"one stolen account":  {FailedLogins: 200, FailedNames: 200, Users: 1},
			"unlogged names":      {FailedLogins: 200, Users: 1},
			"no counts":           {},
		},
		Legitimate: {
			"stale list":        {UnknownRecipients: 100, Guesses: 100, Messages: 100},
			"one large message": {UnknownRecipients: 40, Messages: 1, Recipients: 80},
			"earlier mail":      {OtherOffences: 12, EarlierMessages: 500},
			"office":            {FailedLogins: 4000, FailedNames: 12, Users: 3},
			"manual block":      {Messages: 1},
		},
		Gateway: {
			"with an attack": {UnknownRecipients: 1300, Guesses: 1300, Messages: 5, MayBeGateway: true},
		},
	} {
		for name, review := range reviews {
			wantEqual(t, name, review.Assessment(), want)
			wantEqual(t, name+" may be legitimate", review.MayBeLegitimate(), want == Legitimate || want == Gateway)
		}
	}
}

func TestReviewCountsMailFromFirstOffence(t *testing.T) {
	srv := newServer()
	srv.repeat(5, time.Minute, func(i int) { srv.deliverToMailbox(src, i) })
	srv.repeat(4, time.Minute, func(i int) { srv.tryRecipient(100 + i) })
	srv.deliverToMailbox(src, 6)
	srv.CountTrialMessage(&maillog.Event{Kind: maillog.Delivered, Source: src, Count: 1}, srv.now)

	review := srv.status().Review
	wantEqual(t, "first period", review.Describe(), "4 unknown recipients, 2 messages accepted, 5 earlier messages")

	srv.wait(72 * time.Hour)
	srv.tryRecipient(200)

	review = srv.status().Review
	wantEqual(t, "second period", review.Describe(), "1 unknown recipient, 0 messages accepted, 7 earlier messages")
}

// A client can get a trial without having offended here, if a peer has blocked it or its network is blocked.
func TestTrialMessageOfNewSourceIsCounted(t *testing.T) {
	srv := newServer()
	srv.CountTrialMessage(&maillog.Event{Kind: maillog.Delivered, Source: src, Count: 1}, srv.now)
	srv.restart(t)

	wantEqual(t, "has recent messages", srv.HasRecentMessages(src, srv.now), true)
	wantEqual(t, "accepted messages", srv.status().Evidence.Accepted, 1)
}

func TestReviewForgetsMailTogetherWithGuesses(t *testing.T) {
	srv := newServer()
	srv.repeat(600, time.Second, func(i int) {
		srv.tryRecipient(100 + i)
		if i%46 == 45 {
			srv.deliverToMailbox(src, i/46)
		}
	})
	wantEqual(t, "first period", new(srv.status().Review).Assessment(), Attacker)

	srv.wait(48 * time.Hour)
	srv.repeat(12, time.Second, func(i int) { srv.tryRecipient(1000 + i) })
	wantEqual(t, "second period", new(srv.status().Review).Assessment(), Unclear)
}

func TestReviewCountsNoGreylisting(t *testing.T) {
	srv := newServer()
	srv.tryRecipient(100)
	srv.emit(maillog.Greylisted, 20, time.Second)

	wantEqual(t, "offences", new(srv.status().Review).Offences(), 1)
}

func TestReviewCountsBlockedIPv6AddressWithoutEvidence(t *testing.T) {
	client := netip.MustParseAddr("2001:db8:77::7")
	srv := newServer()
	guess := func(int) {
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: client, User: srv.newName()})
	}
	srv.repeat(5, time.Second, guess)
	srv.blocks = []Verdict{{Prefix: netip.PrefixFrom(client, 128), Scope: block.ScopeMX, Until: srv.now.Add(time.Hour)}}

	srv.repeat(100, time.Second, guess)

	status, _ := srv.Lookup(client, srv.now)
	wantEqual(t, "offences in the review", status.Review.Offences(), 105)
	wantEqual(t, "assessment", status.Review.Assessment(), Attacker)
	wantEqual(t, "offences in the evidence", status.Evidence.Counts[maillog.UnknownRecipient], 5)
}
