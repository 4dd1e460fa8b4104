package score

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// trustedAddr is the address of a sender that delivers to many local recipients.
var trustedAddr = netip.MustParseAddr("192.0.2.1")

// offendAsTrustedSender gives trustedAddr credit for ten deliveries, and then generates an event of kind k from it for
// the given recipient.
func offendAsTrustedSender(srv *server, k maillog.Kind, recipient uint64) {
	for recipient := range 10 {
		srv.deliverToMailbox(trustedAddr, recipient+1)
	}
	srv.observe(maillog.Event{Kind: k, Source: trustedAddr, User: recipient})
}

// ruleTests holds one test per rule: the behavior of src, and what the rule should contribute to its scores. The result
// "guesses recipients 2x +20" means that the rule has applied twice, and has added 20 points in all to that category.
// A rule that counts in several categories has one such result for each.
var ruleTests = [rules.Count]struct {
	run  func(srv *server)
	want string
}{
	rules.UnknownRecipient: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(2)})
	}, "guesses recipients 2x +20"},
	rules.UnknownWithValidRecipient: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1), AfterAcceptedRecipient: true})
	}, "guesses recipients 1x +5"},
	rules.FormerRecipient: {func(srv *server) {
		offendAsTrustedSender(srv, maillog.UnknownRecipient, nameHash(99))
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(99)})
	}, "guesses recipients 1x +3"},
	rules.BounceToUnknown: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1), AutomatedSender: true})
	}, "guesses recipients 1x +0.5"},
	rules.UnknownFromCorrespondent: {func(srv *server) {
		srv.repeat(3, day, srv.sendOutbound)
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
	}, "guesses recipients 1x +0.5"},
	rules.BounceBurst: {func(srv *server) {
		for i := range 5 { // the first three are no burst yet
			srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(i + 1), AutomatedSender: true})
		}
	}, "guesses recipients 2x +10"},
	rules.Spamtrap: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.Trap})
	}, "guesses recipients 1x +1000"},

	rules.Spam: {func(srv *server) { srv.observe(maillog.Event{Kind: maillog.SpamReject}) }, "sends spam 1x +10"},
	rules.DNSBLListed: {func(srv *server) {
		for range 3 { // a listing counts only once
			srv.ObserveListing(src, 60, "bl.example.net", srv.now)
		}
	}, "sends spam 0x +60"},

	rules.Pregreet: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.Pregreet})
	}, "is no mail server 1x +50"},
	rules.RelayAttempt: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(1, 1)})
		srv.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(2, 2)})
	}, "is no mail server 2x +30"},
	rules.RelaySameDomain: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(1, 1)})
		srv.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(1, 2)})
		srv.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(2, 3), SameMessage: true})
	}, "is no mail server 2x +0.5"},
	rules.RelayFormerDomain: {func(srv *server) {
		offendAsTrustedSender(srv, maillog.RelayDenied, addressAt(remoteDomain, 1))
		srv.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(remoteDomain, 2)})
	}, "is no mail server 1x +1"},
	rules.TooManyErrors: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.TooManyErrors})
	}, "is no mail server 1x +20"},
	rules.ProtocolError: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.ProtocolError})
	}, "is no mail server 1x +10"},
	rules.MissingPTR: {func(srv *server) {
		srv.ObserveMissingPTR(src, 5, srv.now)
		srv.ObserveMissingPTR(src, 5, srv.now)
	}, "is no mail server 0x +5"},
	rules.PTRRejected: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.NoRDNS})
	}, "is no mail server 1x +1"},
	rules.HeloRejected: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.HeloReject})
	}, "is no mail server 1x +1"},
	rules.SenderRejected: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.SenderReject})
	}, "is no mail server 1x +1"},
	rules.RateLimit: {func(srv *server) {
		srv.scoreRateLimits()
		for range 2 {
			srv.observe(maillog.Event{Kind: maillog.RateLimit})
			srv.wait(time.Second)
		}
	}, "is no mail server 2x +1"},
	rules.AuthNotOffered: {func(srv *server) {
		for range 3 {
			srv.observe(maillog.Event{Kind: maillog.AuthFailure, User: nameHash(1), PasswordUnchecked: true})
		}
		srv.wait(time.Minute) // a pause does not excuse an unknown client
		srv.observe(maillog.Event{Kind: maillog.AuthFailure, User: nameHash(1), PasswordUnchecked: true})
	}, "is no mail server 4x +60"},
	rules.CustomWeight: {func(srv *server) {
		cfg := DefaultConfig()
		cfg.Weights[maillog.Greylisted] = 3
		srv.configure(cfg)
		srv.observe(maillog.Event{Kind: maillog.Greylisted})
	}, "is no mail server 0x +3"},

	rules.FailedLogin: {func(srv *server) {
		srv.failLoginAs(1)
		srv.failLoginAs(2)
	}, "guesses passwords 2x +30"},
	rules.FailedLoginNoName: {func(srv *server) { srv.failLoginAs(unloggedName) }, "guesses passwords 1x +0.7"},
	rules.AuthBeforeTLS: {func(srv *server) {
		for range 2 {
			srv.observe(maillog.Event{
				Kind:              maillog.AuthFailure,
				User:              nameHash(1),
				Submission:        true,
				PasswordUnchecked: true,
			})
		}
	}, "is no mail server 1x +2"},
	rules.RapidLoginRetry: {func(srv *server) {
		for range 1 + maxRetriesPerName + 2 { // the first attempt, the free retries, and two rapid ones
			srv.failLoginAs(1)
		}
	}, "guesses passwords 2x +14"},
	rules.RapidRecipientRetry: {func(srv *server) {
		for range 1 + maxRetriesPerName + 2 { // likewise
			srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
		}
	}, "guesses recipients 2x +10"},

	rules.PeerScore: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
		srv.SetPeerScore(src, SharedScore{Points: 40}, srv.now)
		srv.SetPeerScore(src, SharedScore{Points: 500}, srv.now) // replaces the earlier 40 points; at most 75 count
	}, "guesses recipients 0x +75"},
	rules.RecentRecipient: {func(srv *server) {
		srv.deliverToMailbox(trustedAddr, 5)
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: addressAt(ownDomain, 5)})
	}, "guesses recipients 1x +0"},
	rules.RepeatedMistake: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
		srv.wait(time.Minute)
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
	}, "guesses recipients 1x +0"},

	// A breakdown lists credit only from the first offence on, so the following tests start with an offence.
	rules.MessageAccepted: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.HeloReject})
		srv.observe(maillog.Event{Kind: maillog.Delivered})
	}, "is no mail server 1x -15, sends spam 1x -20, guesses recipients 1x -24"},
	rules.AcceptedAwaitingRecipient: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.HeloReject})
		srv.observe(maillog.Event{Kind: maillog.Delivered, Count: maxAdvanceCredits + 2})
	}, "guesses recipients 2x -16, sends spam 2x -40"},
	rules.RecipientLoggedLate: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.HeloReject})
		srv.observe(maillog.Event{Kind: maillog.Delivered, Count: maxAdvanceCredits + 3})
		for range 4 {
			srv.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(1)})
		}
	}, "guesses recipients 2x +16"},
	rules.NewRecipient: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.HeloReject})
		srv.deliverToMailbox(src, 1)
		srv.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(2)})
	}, "is no mail server 1x -15, guesses recipients 1x -24"},
	rules.SameRecipient: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.HeloReject})
		srv.deliverToMailbox(src, 1)
		srv.deliverToMailbox(src, 1)
	}, "is no mail server 1x +15, guesses recipients 1x +24"},
	rules.RegularRecipient: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.HeloReject})
		for i := range minRegularRecipientBits {
			srv.deliverToMailbox(src, 10*i+1)
		}
		srv.deliverToMailbox(src, 1)
	}, "is no mail server 1x +14, guesses recipients 1x +22"},
	rules.ViolationForgiven: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.Pregreet})
		srv.observe(maillog.Event{Kind: maillog.Delivered})
	}, "is no mail server 0x -50"},
	rules.CreditRevoked: {func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.HeloReject})
		srv.observe(maillog.Event{Kind: maillog.Delivered})
		srv.observe(maillog.Event{Kind: maillog.Other, RevokesDelivery: true})
	}, "guesses recipients 1x +24, sends spam 1x +20, is no mail server 1x +15"},
	rules.LoginSuccess: {func(srv *server) {
		srv.failLoginAs(1)
		srv.logInAs(2)
		srv.logInAs(2) // a repeated login earns no further credit
	}, "guesses passwords 1x -20"},
	rules.MistypedPassword: {func(srv *server) {
		srv.failLoginAs(1)
		srv.logInAs(1)
	}, "guesses passwords 1x -15"},

	rules.Complaint: {func(srv *server) {
		srv.SetComplaints(src, 3, 3, unknownSender, srv.now)
		srv.SetComplaints(src, 4, 3.5, unknownSender, srv.now) // replaces the first: 4 users with the weight of 3.5
	}, "sends spam 4x +17.5"},

	rules.Stalled: {func(srv *server) { srv.ObserveStall(Stall{Source: src}, srv.now) }, "is no mail server 1x +40"},
	rules.StalledNoName: {func(srv *server) {
		srv.ObserveStall(Stall{Source: src, NoServerName: true}, srv.now)
	}, "is no mail server 1x +60"},
	rules.StalledSubmission: {func(srv *server) {
		srv.ObserveStall(Stall{Source: src, Submission: true}, srv.now)
	}, "is no mail server 1x +40"},

	rules.Storm: {func(srv *server) {
		srv.ObserveStorm(&maillog.Event{Source: src}, srv.now)
	}, "is no mail server 1x +100"},
	rules.StormSubmission: {func(srv *server) {
		srv.ObserveStorm(&maillog.Event{Source: src, Submission: true}, srv.now)
	}, "is no mail server 1x +100"},
	rules.GreylistedRecipient: {func(srv *server) {
		srv.observe(maillog.Event{
			Kind:          maillog.Recipient,
			Source:        trustedAddr,
			User:          nameHash(1),
			OrigRecipient: nameHash(1),
		})
		for _, recipient := range []int{1, 1, 2} { // a retry and an unconfirmed recipient do not count
			srv.observe(maillog.Event{Kind: maillog.Greylisted, OrigRecipient: nameHash(recipient)})
		}
	}, "guesses recipients 1x +0"},
	rules.DeferredRecipient: {func(srv *server) {
		for _, hasName := range []bool{false, true, true} { // a client without a name and a retry do not count
			srv.observe(maillog.Event{
				Kind:               maillog.Greylisted,
				HasVerifiedName:    hasName,
				OrigRecipient:      nameHash(1),
				DeferredRecipients: 3,
			})
		}
	}, "guesses recipients 3x +0"},
	rules.OffsetRecipient: {func(srv *server) {
		srv.observe(maillog.Event{
			Kind:          maillog.Recipient,
			Source:        trustedAddr,
			User:          nameHash(1),
			OrigRecipient: nameHash(1),
		})
		srv.observe(maillog.Event{Kind: maillog.Greylisted, OrigRecipient: nameHash(1)})
		for i := range 3 {
			srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(2 + i)})
		}
	}, "guesses recipients 2x +0"},
}

func TestEachRuleAddsExpectedPoints(t *testing.T) {
	for i, tt := range ruleTests[1:] { // without rules.None
		rule := rules.Rule(i + 1)
		t.Run(rule.String(), func(t *testing.T) {
			if tt.run == nil && slices.Contains(rules.ForKind[:], rule) {
				return // TestEvidenceIsCompleteForEachKind covers the default rule of a kind
			}
			if tt.run == nil {
				t.Fatal("this rule has no test; add one to ruleTests")
			}

			srv := newServer()
			tt.run(srv)
			status, ok := srv.Lookup(src, srv.now)
			if !ok {
				t.Fatal("Lookup did not find the source, want a record")
			}

			var got []string
			for _, sum := range status.Evidence.Breakdowns() {
				for _, item := range sum.Rules {
					if item.Rule == rule.String() {
						got = append(got, fmt.Sprintf("%s %dx %+g", sum.Category, item.Times, item.Points))
					}
				}
				if math.Abs(sum.Decayed) > 1 {
					t.Errorf("no time has passed, but the score is not the sum of its rules: %s", sum.Describe())
				}
			}

			wantEqual(t, "contribution of the rule", strings.Join(got, ", "), tt.want)
		})
	}
}
