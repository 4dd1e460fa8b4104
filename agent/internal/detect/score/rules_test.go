package score

import (
	"fmt"
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// friendAddr sends mail to many here.
var friendAddr = netip.MustParseAddr("192.0.2.1")

// friendTries makes a friend of the server, who then tries to reach somebody.
func friendTries(x *server, k maillog.Kind, whom uint64) {
	for reader := range 10 {
		x.mail(friendAddr, reader+1)
	}
	x.see(maillog.Event{Kind: k, Source: friendAddr, User: whom})
}

// ruleTests has one test for each rule: what src does, and what that adds to its balances under this rule.
var ruleTests = [numRules]struct {
	does func(x *server)
	want string
}{
	unknownRecipient: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(1)})
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(2)})
	}, "guesses recipients 2x +20"},
	unknownBesideGood: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(1), Midway: true})
	}, "guesses recipients 1x +5"},
	unknownFormer: {func(x *server) {
		friendTries(x, maillog.UnknownRecipient, name(99))
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(99)})
	}, "guesses recipients 1x +3"},
	unknownToBounce: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(1), Automatic: true})
	}, "guesses recipients 1x +0.5"},
	unknownFromFriend: {func(x *server) {
		x.each(3, 24*time.Hour, func(i int) { x.write(i) })
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(1)})
	}, "guesses recipients 1x +0.5"},
	unknownInRush: {func(x *server) {
		for i := range 5 {
			x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(i + 1), Automatic: true})
		}
	}, "guesses recipients 2x +10"},
	trap: {func(x *server) { x.see(maillog.Event{Kind: maillog.Trap}) }, "guesses recipients 1x +1000"},

	spam: {func(x *server) { x.see(maillog.Event{Kind: maillog.SpamReject}) }, "sends spam 1x +10"},
	listed: {func(x *server) {
		for range 3 { // it counts once
			x.Listed(src, 60, "bl.example.net", x.now)
		}
		x.Confirmed(src, 2, 10, x.now) // these are refused messages, and each counts
	}, "sends spam 20x +20, sends spam 1x +60"},

	talksFirst: {func(x *server) { x.see(maillog.Event{Kind: maillog.Pregreet}) }, "is no mail server 1x +50"},
	relay: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.RelayDenied, User: at(1, 1)})
		x.see(maillog.Event{Kind: maillog.RelayDenied, User: at(2, 2)})
	}, "is no mail server 2x +30"},
	relaySameDomain: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.RelayDenied, User: at(1, 1)})
		x.see(maillog.Event{Kind: maillog.RelayDenied, User: at(1, 2)})
		x.see(maillog.Event{Kind: maillog.RelayDenied, User: at(2, 3), SameMessage: true})
	}, "is no mail server 2x +0.5"},
	relayFormer: {func(x *server) {
		friendTries(x, maillog.RelayDenied, at(900, 1))
		x.see(maillog.Event{Kind: maillog.RelayDenied, User: at(900, 2)})
	}, "is no mail server 1x +1"},
	tooManyErrors:   {func(x *server) { x.see(maillog.Event{Kind: maillog.TooManyErrors}) }, "is no mail server 1x +20"},
	protocolError:   {func(x *server) { x.see(maillog.Event{Kind: maillog.ProtocolError}) }, "is no mail server 1x +10"},
	noReverseName:   {func(x *server) { x.Nameless(src, 5, x.now); x.Nameless(src, 5, x.now) }, "is no mail server 5x +5"},
	nameRefused:     {func(x *server) { x.see(maillog.Event{Kind: maillog.NoRDNS}) }, "is no mail server 1x +1"},
	greetingRefused: {func(x *server) { x.see(maillog.Event{Kind: maillog.HeloReject}) }, "is no mail server 1x +1"},
	senderRefused:   {func(x *server) { x.see(maillog.Event{Kind: maillog.SenderReject}) }, "is no mail server 1x +1"},
	overLimit: {func(x *server) {
		for range 2 {
			x.see(maillog.Event{Kind: maillog.RateLimit})
			x.see(maillog.Event{Kind: maillog.RateLimit}) // in the same second: it opens many connections at once
			x.wait(time.Second)
		}
	}, "is no mail server 2x +1"},
	loginNotOffered: {func(x *server) {
		for range 3 {
			x.see(maillog.Event{Kind: maillog.AuthFailure, User: name(1), Untried: true})
		}
		x.wait(time.Minute) // a pause does not excuse an unknown client
		x.see(maillog.Event{Kind: maillog.AuthFailure, User: name(1), Untried: true})
	}, "is no mail server 4x +60"},
	weighted: {func(x *server) {
		cfg := DefaultConfig()
		cfg.Weights[maillog.Greylisted] = 3
		x.use(cfg)
		x.see(maillog.Event{Kind: maillog.Greylisted})
	}, "is no mail server 3x +3"},

	wrongLogin:         {func(x *server) { x.login(1, false); x.login(2, false) }, "guesses passwords 2x +30"},
	wrongLoginNameless: {func(x *server) { x.login(0, false) }, "guesses passwords 1x +0.7"},
	loginTooEarly: {func(x *server) {
		for range 2 {
			x.see(maillog.Event{Kind: maillog.AuthFailure, User: name(1), Submission: true, Untried: true})
		}
	}, "is no mail server 1x +2"},
	hammersName: {func(x *server) {
		for range 1 + triesPerName + 2 {
			x.login(1, false)
		}
	}, "guesses passwords 2x +14"},
	hammersRecipient: {func(x *server) {
		for range 1 + triesPerName + 2 {
			x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(1)})
		}
	}, "guesses recipients 2x +10"},

	elsewhere: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(1)})
		x.Elsewhere(src, 40, 0, x.now)
		x.Elsewhere(src, 500, 0, x.now) // in place of the 40
	}, "guesses recipients 1x +75"},
	known: {func(x *server) {
		x.mail(friendAddr, 5)
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: at(ownDomain, 5)})
	}, "guesses recipients 1x +0"},
	again: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(1)})
		x.wait(time.Minute)
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(1)})
	}, "guesses recipients 1x +0"},

	// An account says what speaks for a source from its first offence on.
	accepted: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.RateLimit})
		x.see(maillog.Event{Kind: maillog.Delivered})
	}, "is no mail server 1x -15, sends spam 1x -20, guesses recipients 1x -24"},
	acceptedUnnamed: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.RateLimit})
		x.see(maillog.Event{Kind: maillog.Delivered, Count: unnamedCredit + 2})
	}, "guesses recipients 2x -16, sends spam 2x -40"},
	namedLate: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.RateLimit})
		x.see(maillog.Event{Kind: maillog.Delivered, Count: unnamedCredit + 3})
		for range 4 {
			x.see(maillog.Event{Kind: maillog.Recipient, User: name(1)})
		}
	}, "guesses recipients 2x +16"},
	newReader: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.RateLimit})
		x.mail(src, 1)
		x.see(maillog.Event{Kind: maillog.Recipient, User: name(2)})
	}, "is no mail server 1x -15, guesses recipients 1x -24"},
	sameReader: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.RateLimit})
		x.mail(src, 1)
		x.mail(src, 1)
	}, "is no mail server 1x +15, guesses recipients 1x +24"},
	regularReader: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.RateLimit})
		for i := range regularReaders {
			x.mail(src, 10*i+1)
		}
		x.mail(src, 1)
	}, "is no mail server 1x +14, guesses recipients 1x +22"},
	forgiven: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.Pregreet})
		x.see(maillog.Event{Kind: maillog.Delivered})
	}, "is no mail server 50x -50"},
	takenBack: {func(x *server) {
		x.see(maillog.Event{Kind: maillog.RateLimit})
		x.see(maillog.Event{Kind: maillog.Delivered})
		x.see(maillog.Event{Kind: maillog.Other, Undone: true})
	}, "is no mail server 1x +15, guesses recipients 1x +24, sends spam 1x +20"},
	login: {func(x *server) {
		x.login(1, false)
		x.login(2, true)
		x.login(2, true) // gives nothing new
	}, "guesses passwords 1x -20"},
	mistyped: {func(x *server) {
		x.login(1, false)
		x.login(1, true)
	}, "guesses passwords 1x -15"},

	complaint: {func(x *server) {
		x.Complained(src, 3, 3, false, x.now)
		x.Complained(src, 4, 3.5, false, x.now)
	}, "sends spam 4x +17.5"},
}

// TestRules: each rule counts for what it is there for, and the account of the source says so.
func TestRules(t *testing.T) {
	for i, c := range ruleTests[1:] {
		rule := Rule(i + 1)
		t.Run(rule.String(), func(t *testing.T) {
			if c.does == nil {
				t.Fatal("this rule has no test")
			}
			x := newServer()
			c.does(x)
			a, ok := x.Lookup(src, x.now)
			if !ok {
				t.Fatal("nothing is known of the source")
			}
			var got []string
			for _, sum := range a.Evidence.Charges() {
				for _, item := range sum.Rules {
					if item.Rule == rule.String() {
						got = append(got, fmt.Sprintf("%s %dx %+g", sum.Charge, item.Times, item.Points))
					}
				}
				if math.Abs(sum.Faded) > 1 {
					t.Errorf("no time has passed, but the balance is not the sum of its rules: %s", sum.Words())
				}
			}
			if s := strings.Join(got, ", "); s != c.want {
				t.Errorf("got  %s\nwant %s", s, c.want)
			}
		})
	}
}
