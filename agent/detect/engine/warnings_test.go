package engine

import (
	"net/netip"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The lookup of the gateway's name ends only after its last miss has been saved.
func TestGatewayWarningIsRaisedOnceAndPersists(t *testing.T) {
	f := newFixture(t)
	wantWarning := func(when string, want bool) {
		t.Helper()
		if _, got := f.GatewayWarning(addr(client), f.now); got != want {
			t.Errorf("%s, there is a warning: %t, want %t", when, got, want)
		}
	}
	wantWarning("before any mail", false)

	f.send(mailing{hasDomains: true, isAlone: true}, allowance.Medium-10)
	for range 20 {
		f.logEvent(maillog.UnknownRecipient, client)
	}
	f.restart()
	wantWarning("before the lookup", false)

	var notices []score.Notice
	for _, query := range f.step(Tick{}).PTRQueries {
		notices = append(notices, f.step(PTRResult{PTRQuery: query, State: resolve.StateNone}).Notices...)
	}
	f.restart()
	wantWarning("after the lookup and a restart", true)

	f.settle()
	notices = append(notices, f.logEvent(maillog.UnknownRecipient, client).Notices...)
	if len(notices) != 1 {
		t.Errorf("the raised warnings are %v, want one", notices)
	}

	f.mergePeerBlock(block.Dictionary, 0)
	wantWarning("after a block that no operator has made", true)
}

func TestAttackThroughOwnMXRaisesWarning(t *testing.T) {
	f := newFixture(t)
	f.step(OwnAddrs{MX: []netip.Addr{addr(client)}})

	got := f.attack(client).Notices
	if len(got) != 1 || !got[0].ExemptSource.Contains(addr(client)) {
		t.Errorf("the raised warnings are %v, want one about %s", got, client)
	}
}

func TestRejectionOfValidRecipientsRaisesWarning(t *testing.T) {
	f := newFixture(t)

	var notices []score.Notice
	for i := range 100 {
		f.logEvent(maillog.Delivered, "198.51.100.7")
		f.logName(maillog.Recipient, "198.51.100.7", nthName(1+i))
		notices = append(notices, f.logName(maillog.UnknownRecipient, client, nthName(1+i)).Notices...)
	}

	if len(notices) != 1 {
		t.Errorf("the raised warnings are %v, want one", notices)
	}
	f.wantNotBlocked(client)
}

func TestDecisionOfOperatorEndsWarningAboutExemptClient(t *testing.T) {
	for _, kind := range []block.Kind{block.Allow, block.Block} {
		f := newFixture(t)
		f.step(OwnAddrs{MX: []netip.Addr{addr(client)}})
		f.attack(client)
		if got := f.Notices(f.now); len(got) != 1 {
			t.Fatalf("the warnings after the attack are %v, want one", got)
		}

		entry := block.Entry{Prefix: singleAddress(addr(client)), Kind: kind}
		if kind == block.Block {
			entry.Cause = block.Manual
			entry.Scope = block.ScopeAll
		}
		if _, err := f.opts.Table.Apply(entry, f.now); err != nil {
			t.Fatal(err)
		}
		if got := f.Notices(f.now); len(got) != 0 {
			t.Errorf("the warnings after a manual %v are %v, want none", kind, got)
		}
	}
}
