package engine

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// logVerifiedNameOf logs a connection of a client with a verified name.
func (f *fixture) logVerifiedNameOf(from string) {
	f.logForLedger(maillog.Event{Kind: maillog.Connect, Source: addr(from), HasVerifiedName: true})
}

// wantNameLookups checks the clients of a step's PTR queries, and answers them.
func (f *fixture) wantNameLookups(out Effects, want ...string) {
	f.t.Helper()
	var got []string
	for _, query := range out.PTRQueries {
		got = append(got, query.Client.String())
	}

	if !slices.Equal(got, want) {
		f.t.Fatalf("the names of %v are looked up, want those of %v", got, want)
	}
	f.answerLookups(out)
}

// All lookups find no name, so only the name in a log line can show that the resolver works.
func TestWhoseNameShowsThatTheResolverWorks(t *testing.T) {
	const other, ownAddr = "203.0.113.1", "203.0.113.25"
	for name, tt := range map[string]struct {
		from               string
		toAttack, toLookup time.Duration // from the log line to the attack, and from that to the lookup
		want               string
	}{
		"another client":         {from: other, want: firewalled},
		"host in the LAN":        {from: "192.168.0.1", want: blocked},
		"this host":              {from: ownAddr, want: blocked},
		"before the attack":      {from: other, toAttack: time.Minute, want: blocked},
		"long before the lookup": {from: other, toLookup: nameLookupInterval, want: blocked},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.isDNSBroken = true
			f.step(OwnAddrs{Host: []netip.Addr{addr(ownAddr)}})
			f.logVerifiedNameOf(tt.from)

			f.wait(tt.toAttack)
			f.logEvents(maillog.UnknownRecipient, allowance.Small)
			f.wait(tt.toLookup)
			f.guess(10)
			f.wantState(client, tt.want)
		})
	}
}

func TestLookupIsRepeatedAsSoonAsTheResolverWorks(t *testing.T) {
	const sender = "198.51.100.1"
	f := newFixture(t)
	f.isDNSBroken = true
	f.logEvents(maillog.UnknownRecipient, 60)
	f.logEvent(maillog.Delivered, sender)

	f.wantNameLookups(f.wait(time.Second), sender, client)
	f.wantNameLookups(f.wait(time.Second))
	f.wantNameLookups(f.wait(nameRetryInterval), client)

	f.receiveOtherMail(10)
	f.logEvent(maillog.UnknownRecipient, client)
	f.logVerifiedNameOf(sender)
	unanswered := f.wait(time.Second)
	f.wantNameLookups(f.wait(time.Second))
	f.wantState(client, blocked)

	f.wantNameLookups(unanswered, client)
	f.wantState(client, firewalled)
}

func TestNameOfAFirewalledAddressIsLookedUpHourly(t *testing.T) {
	const bot, neighbor = "2001:db8::1", "2001:db8::2"
	f := newFixture(t)
	for range 60 {
		f.logEvent(maillog.UnknownRecipient, bot)
	}
	f.receiveOtherMail(10)
	f.logEvent(maillog.UnknownRecipient, bot)
	f.settle()
	f.wantState(bot, firewalled)

	f.wait(nameRetryInterval)
	f.wantNameLookups(f.sendSYN(bot))

	f.wait(nameLookupInterval)
	f.logVerifiedNameOf("198.51.100.1")
	f.wantNameLookups(f.sendSYN(bot), bot)

	f.wait(nameRetryInterval)
	f.wantNameLookups(f.sendSYN(neighbor), neighbor)
}

func TestFirewalledBotnetCausesOneLookupASecond(t *testing.T) {
	const second = "198.18.0.2"
	f := newFixture(t)
	summary := score.Summary{AllowanceResult: score.AllowanceResult{ExceedsAllowance: true, IsFirewalled: true}}
	for _, bot := range []string{client, second} {
		f.addBlock(block.Entry{Prefix: prefix(bot + "/32"), Cause: block.Dictionary, Grounds: summary.Encode()})
	}

	f.wantNameLookups(f.sendSYN(client), client)
	f.wantNameLookups(f.sendSYN(second))
	f.wait(time.Second)
	f.wantNameLookups(f.sendSYN(second), second)
}

func TestNameOfABlockedClientIsReported(t *testing.T) {
	f := newFixture(t)
	f.opts.Clustered = true
	f.nameState = resolve.StateVerified
	f.guess(60)
	f.wantMailServerReported()
}

func TestAttackAfterAnUnblockGetsItsOwnLookup(t *testing.T) {
	for name, isAnsweredLate := range map[string]bool{"after the lookup": false, "during the lookup": true} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.nameState = resolve.StateVerified
			f.logEvents(maillog.UnknownRecipient, 60)
			out := f.wait(time.Second)
			if !isAnsweredLate {
				f.wantNameLookups(out, client)
			}
			f.unblock(prefix(client+"/32"), 0)
			if isAnsweredLate {
				f.wantNameLookups(out, client)
			}
			f.wantState(client, free)

			f.wait(time.Minute)
			f.logEvents(maillog.UnknownRecipient, 60)
			f.wantNameLookups(f.wait(time.Second), client)
		})
	}
}

func TestSenderWithoutANameIsNotBlockedForTestingTheResolver(t *testing.T) {
	const sender = "203.0.113.1"
	f := newFixture(t)
	f.logEvents(maillog.UnknownRecipient, 60)
	for range 2 * maxEstimatedHits { // enough for a ledger
		f.logEvent(maillog.Delivered, sender)
	}

	f.wantNameLookups(f.wait(allowance.MessageTime), sender, client)
	f.wantState(sender, free)
	f.wantState(client, blocked)
}

func TestVerifiedNameReplacesTheRetryForADay(t *testing.T) {
	for age, want := range map[time.Duration]bool{day - time.Hour: true, day + time.Hour: false} {
		f := newFixture(t)
		f.wait(day / 2)
		f.repeatUntilBlocked(maillog.RelayDenied, client)
		f.logForLedger(maillog.Event{Kind: maillog.Connect, Time: f.now.Add(-day / 2), HasVerifiedName: true})
		f.wait(age - day/2)
		if got := hasOffer(f.sendSYN(client)); got != want {
			t.Errorf("%v after its name was logged, the client gets an offer: %t, want %t", age, got, want)
		}
	}
}
