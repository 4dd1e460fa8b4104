package score

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// trustedAddr is the address of a sender that delivers to many local recipients.
var trustedAddr = netip.MustParseAddr("192.0.2.1")

// offendAsTrustedSender gives trustedAddr credit for ten deliveries, and then generates an event of kind k from it for
// the given recipient.
func offendAsTrustedSender(x *server, k maillog.Kind, recipient uint64) {
	for recipient := range 10 {
		x.deliver(trustedAddr, recipient+1)
	}
	x.observe(maillog.Event{Kind: k, Source: trustedAddr, User: recipient})
}

// ruleTests holds one test per rule: the behaviour of src, and the points that the rule should add for it.
var ruleTests = [rules.Count]struct {
	run  func(x *server)
	want string
}{
	rules.UnknownRecipient: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(2)})
	}, "guesses recipients 2x +20"},
	rules.UnknownWithValidRecipient: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1), AfterAcceptedRecipient: true})
	}, "guesses recipients 1x +5"},
	rules.FormerRecipient: {func(x *server) {
		offendAsTrustedSender(x, maillog.UnknownRecipient, nameHash(99))
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(99)})
	}, "guesses recipients 1x +3"},
	rules.BounceToUnknown: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1), AutomatedSender: true})
	}, "guesses recipients 1x +0.5"},
	rules.UnknownFromCorrespondent: {func(x *server) {
		x.repeat(3, 24*time.Hour, func(i int) { x.sendOutbound(i) })
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
	}, "guesses recipients 1x +0.5"},
	rules.BounceBurst: {func(x *server) {
		for i := range 5 {
			x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(i + 1), AutomatedSender: true})
		}
	}, "guesses recipients 2x +10"},
	rules.Spamtrap: {func(x *server) { x.observe(maillog.Event{Kind: maillog.Trap}) }, "guesses recipients 1x +1000"},

	rules.Spam: {func(x *server) { x.observe(maillog.Event{Kind: maillog.SpamReject}) }, "sends spam 1x +10"},
	rules.DNSBLListed: {func(x *server) {
		for range 3 { // a listing counts only once
			x.ObserveListing(src, 60, "bl.example.net", x.now)
		}
		x.ObserveConfirmedRejects(src, 2, 10, x.now) // each confirmed rejection counts
	}, "sends spam 2x +80"},

	rules.Pregreet: {func(x *server) { x.observe(maillog.Event{Kind: maillog.Pregreet}) }, "is no mail server 1x +50"},
	rules.RelayAttempt: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(1, 1)})
		x.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(2, 2)})
	}, "is no mail server 2x +30"},
	rules.RelaySameDomain: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(1, 1)})
		x.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(1, 2)})
		x.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(2, 3), SameMessage: true})
	}, "is no mail server 2x +0.5"},
	rules.RelayFormerDomain: {func(x *server) {
		offendAsTrustedSender(x, maillog.RelayDenied, addressAt(900, 1))
		x.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(900, 2)})
	}, "is no mail server 1x +1"},
	rules.TooManyErrors:  {func(x *server) { x.observe(maillog.Event{Kind: maillog.TooManyErrors}) }, "is no mail server 1x +20"},
	rules.ProtocolError:  {func(x *server) { x.observe(maillog.Event{Kind: maillog.ProtocolError}) }, "is no mail server 1x +10"},
	rules.MissingPTR:     {func(x *server) { x.ObserveMissingPTR(src, 5, x.now); x.ObserveMissingPTR(src, 5, x.now) }, "is no mail server 0x +5"},
	rules.PTRRejected:    {func(x *server) { x.observe(maillog.Event{Kind: maillog.NoRDNS}) }, "is no mail server 1x +1"},
	rules.HeloRejected:   {func(x *server) { x.observe(maillog.Event{Kind: maillog.HeloReject}) }, "is no mail server 1x +1"},
	rules.SenderRejected: {func(x *server) { x.observe(maillog.Event{Kind: maillog.SenderReject}) }, "is no mail server 1x +1"},
	rules.RateLimit: {func(x *server) {
		for range 2 {
			x.observe(maillog.Event{Kind: maillog.RateLimit})
			x.wait(time.Second)
		}
	}, "is no mail server 2x +1"},
	rules.AuthNotOffered: {func(x *server) {
		for range 3 {
			x.observe(maillog.Event{Kind: maillog.AuthFailure, User: nameHash(1), PasswordUnchecked: true})
		}
		x.wait(time.Minute) // a pause does not excuse an unknown client
		x.observe(maillog.Event{Kind: maillog.AuthFailure, User: nameHash(1), PasswordUnchecked: true})
	}, "is no mail server 4x +60"},
	rules.CustomWeight: {func(x *server) {
		cfg := DefaultConfig()
		cfg.Weights[maillog.Greylisted] = 3
		x.configure(cfg)
		x.observe(maillog.Event{Kind: maillog.Greylisted})
	}, "is no mail server 0x +3"},

	rules.FailedLogin:       {func(x *server) { x.login(1, false); x.login(2, false) }, "guesses passwords 2x +30"},
	rules.FailedLoginNoName: {func(x *server) { x.login(0, false) }, "guesses passwords 1x +0.7"},
	rules.AuthBeforeTLS: {func(x *server) {
		for range 2 {
			x.observe(maillog.Event{Kind: maillog.AuthFailure, User: nameHash(1), Submission: true, PasswordUnchecked: true})
		}
	}, "is no mail server 1x +2"},
	rules.RapidLoginRetry: {func(x *server) {
		for range 1 + maxRetriesPerName + 2 {
			x.login(1, false)
		}
	}, "guesses passwords 2x +14"},
	rules.RapidRecipientRetry: {func(x *server) {
		for range 1 + maxRetriesPerName + 2 {
			x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
		}
	}, "guesses recipients 2x +10"},

	rules.PeerScore: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
		x.SetPeerScore(src, 40, 0, x.now)
		x.SetPeerScore(src, 500, 0, x.now) // replaces the earlier 40 points
	}, "guesses recipients 0x +75"},
	rules.RecentRecipient: {func(x *server) {
		x.deliver(trustedAddr, 5)
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: addressAt(ownDomain, 5)})
	}, "guesses recipients 1x +0"},
	rules.RepeatedMistake: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
		x.wait(time.Minute)
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(1)})
	}, "guesses recipients 1x +0"},

	// A breakdown lists credit only from the first offence on, so the following tests start with an offence.
	rules.MessageAccepted: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.RateLimit})
		x.observe(maillog.Event{Kind: maillog.Delivered})
	}, "is no mail server 1x -15, sends spam 1x -20, guesses recipients 1x -24"},
	rules.AcceptedAwaitingRecipient: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.RateLimit})
		x.observe(maillog.Event{Kind: maillog.Delivered, Count: maxAdvanceCredits + 2})
	}, "guesses recipients 2x -16, sends spam 2x -40"},
	rules.RecipientLoggedLate: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.RateLimit})
		x.observe(maillog.Event{Kind: maillog.Delivered, Count: maxAdvanceCredits + 3})
		for range 4 {
			x.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(1)})
		}
	}, "guesses recipients 2x +16"},
	rules.NewRecipient: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.RateLimit})
		x.deliver(src, 1)
		x.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(2)})
	}, "is no mail server 1x -15, guesses recipients 1x -24"},
	rules.SameRecipient: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.RateLimit})
		x.deliver(src, 1)
		x.deliver(src, 1)
	}, "is no mail server 1x +15, guesses recipients 1x +24"},
	rules.RegularRecipient: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.RateLimit})
		for i := range minRegularRecipientBits {
			x.deliver(src, 10*i+1)
		}
		x.deliver(src, 1)
	}, "is no mail server 1x +14, guesses recipients 1x +22"},
	rules.ViolationForgiven: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.Pregreet})
		x.observe(maillog.Event{Kind: maillog.Delivered})
	}, "is no mail server 0x -50"},
	rules.CreditRevoked: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.RateLimit})
		x.observe(maillog.Event{Kind: maillog.Delivered})
		x.observe(maillog.Event{Kind: maillog.Other, RevokesDelivery: true})
	}, "is no mail server 1x +15, guesses recipients 1x +24, sends spam 1x +20"},
	rules.LoginSuccess: {func(x *server) {
		x.login(1, false)
		x.login(2, true)
		x.login(2, true) // a repeated login earns no further credit
	}, "guesses passwords 1x -20"},
	rules.MistypedPassword: {func(x *server) {
		x.login(1, false)
		x.login(1, true)
	}, "guesses passwords 1x -15"},

	rules.Complaint: {func(x *server) {
		x.SetComplaints(src, 3, 3, false, x.now)
		x.SetComplaints(src, 4, 3.5, false, x.now)
	}, "sends spam 4x +17.5"},

	rules.Stalled: {func(x *server) { x.ObserveStall(Stall{Source: src}, x.now) }, "is no mail server 1x +40"},
	rules.StalledNoName: {func(x *server) {
		x.ObserveStall(Stall{Source: src, NoServerName: true}, x.now)
	}, "is no mail server 1x +60"},
	rules.StalledSubmission: {func(x *server) {
		x.ObserveStall(Stall{Source: src, Submission: true}, x.now)
	}, "is no mail server 1x +40"},

	rules.Storm: {func(x *server) { x.ObserveStorm(&maillog.Event{Source: src}, x.now) }, "is no mail server 1x +100"},
	rules.StormSubmission: {func(x *server) {
		x.ObserveStorm(&maillog.Event{Source: src, Submission: true}, x.now)
	}, "is no mail server 1x +100"},
	rules.GreylistedRecipient: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.Recipient, Source: trustedAddr, User: nameHash(1), OrigRecipient: nameHash(1)})
		for _, recipient := range []int{1, 1, 2} { // a retry and an unconfirmed recipient do not count
			x.observe(maillog.Event{Kind: maillog.Greylisted, OrigRecipient: nameHash(recipient)})
		}
	}, "guesses recipients 1x +0"},
	rules.OffsetRecipient: {func(x *server) {
		x.observe(maillog.Event{Kind: maillog.Recipient, Source: trustedAddr, User: nameHash(1), OrigRecipient: nameHash(1)})
		x.observe(maillog.Event{Kind: maillog.Greylisted, OrigRecipient: nameHash(1)})
		for i := range 3 {
			x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(2 + i)})
		}
	}, "guesses recipients 2x +0"},
}

func TestEachRuleAddsExpectedPoints(t *testing.T) {
	for i, c := range ruleTests[1:] {
		rule := rules.Rule(i + 1)
		t.Run(rule.String(), func(t *testing.T) {
			if c.run == nil && slices.Contains(rules.ForKind[:], rule) {
				return // TestEvidenceIsCompleteForEachKind covers the default rule of a kind
			}
			if c.run == nil {
				t.Fatal("this rule has no test; add one to ruleTests")
			}
			x := newServer()
			c.run(x)
			a, ok := x.Lookup(src, x.now)
			if !ok {
				t.Fatal("Lookup did not find the source")
			}
			var got []string
			for _, sum := range a.Evidence.Breakdowns() {
				for _, item := range sum.Rules {
					if item.Rule == rule.String() {
						got = append(got, fmt.Sprintf("%s %dx %+g", sum.Category, item.Times, item.Points))
					}
				}
				if math.Abs(sum.Decayed) > 1 {
					t.Errorf("no time has passed, but the score is not the sum of its rules: %s", sum.Describe())
				}
			}
			if s := strings.Join(got, ", "); s != c.want {
				t.Errorf("got  %s\nwant %s", s, c.want)
			}
		})
	}
}
