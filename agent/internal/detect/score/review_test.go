package score

import (
	"math"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func TestReviewAssessment(t *testing.T) {
	for want, reviews := range map[string]map[string]Review{
		"looks like an attacker": {
			"2% valid":           {UnknownRecipients: 600, Messages: 13},
			"35% valid":          {UnknownRecipients: 650, Messages: 350},
			"compromised sender": {UnknownRecipients: 600, EarlierMessages: 5000},
			"full counter":       {UnknownRecipients: math.MaxUint16, Messages: 60_000},
			"one stolen account": {FailedLogins: 200, FailedNames: 200, Users: 1},
			"unlogged names":     {FailedLogins: 200, Users: 1},
		},
		"may be legitimate": {
			"stale list":        {UnknownRecipients: 100, Messages: 100},
			"one large message": {UnknownRecipients: 40, Messages: 1, Recipients: 80},
			"earlier mail":      {OtherOffences: 12, EarlierMessages: 500},
			"office":            {FailedLogins: 4000, FailedNames: 12, Users: 3},
			"manual block":      {Messages: 1},
		},
		"has too little traffic to assess": {
			"known only to peers": {},
			"stopped early":       {UnknownRecipients: 13, Messages: 1},
		},
	} {
		for name, review := range reviews {
			wantEqual(t, name, review.Assessment(), want)
		}
	}
}

func TestReviewCountsMailFromFirstOffence(t *testing.T) {
	srv := newServer()
	srv.repeat(5, time.Minute, func(i int) { srv.deliverToMailbox(src, i) })
	srv.repeat(4, time.Minute, func(i int) { srv.tryRecipient(100 + i) })
	srv.deliverToMailbox(src, 6)
	srv.CountMessage(&maillog.Event{Kind: maillog.Delivered, Source: src, Count: 1}) // as in a trial

	review := srv.status().Review
	wantEqual(t, "first period", review.Describe(), "4 unknown recipients, 2 messages accepted, 5 earlier messages")

	srv.wait(72 * time.Hour)
	srv.tryRecipient(200)

	review = srv.status().Review
	wantEqual(t, "second period", review.Describe(), "1 unknown recipient, 0 messages accepted, 7 earlier messages")
}
