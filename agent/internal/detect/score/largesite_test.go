package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// addrIn returns address i of a /8. The first 65,536 are in different /24s.
func addrIn(network byte, i int) netip.Addr {
	return netip.AddrFrom4([4]byte{network, byte(i >> 8), byte(i), byte(1 + i>>16)})
}

func (x *server) loginFrom(a netip.Addr, user int) {
	x.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: a, User: nameHash(user), Submission: true})
}

func (x *server) isExemptFromAllPorts(a netip.Addr) bool {
	return x.CheckCollateral(netip.PrefixFrom(a, 32), block.ScopeAll, x.now) != ""
}

// Each of 100,000 users has a mailbox and a login address. The users of the offices and the mail of the relays appear
// one by one among them.
func TestThresholdsHoldOnLargeSite(t *testing.T) {
	t.Parallel()
	const mailboxes, rounds, clients = 100_000, 20, 200
	x := newServer()
	for round := range rounds {
		for i := round * mailboxes / rounds; i < (round+1)*mailboxes/rounds; i++ {
			x.deliver(addrIn(20, i%60_000), i+1)
			x.loginFrom(addrIn(21, i), i+1)
		}
		for i := range clients {
			if round%4 == 0 {
				// The upper bits make these five users distinct in a sharedAddr.
				x.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: addrIn(22, i), User: uint64(round+1)<<58 | uint64(i)<<32})
			}
			x.observe(maillog.Event{Kind: maillog.Delivered, Source: addrIn(23, i), User: nameHash(round + 1)})
			x.observe(maillog.Event{
				Kind:          maillog.Recipient,
				Source:        addrIn(23, i),
				User:          nameHash(round + 1),
				OrigRecipient: addressAt(ownDomain, round+1),
			})
		}
		x.wait(time.Hour)
	}
	x.restart(t)

	for i := range clients {
		if !x.isExemptFromAllPorts(addrIn(22, i)) {
			t.Fatalf("office %d has five users and no exemption, want one", i)
		}
		if !x.isExemptFromAllPorts(addrIn(23, i)) {
			t.Fatalf("relay %d has no exemption, want one", i)
		}
	}

	// The attackers of failed logins share their networks with users.
	for _, c := range []struct {
		kind    maillog.Kind
		network byte
		want    int
	}{{maillog.UnknownRecipient, 30, 10}, {maillog.RelayDenied, 31, 7}, {maillog.AuthFailure, 21, 7}} {
		for i := range clients {
			x.blocks = nil
			got := x.attemptsUntilBlocked(func() {
				x.nextName++
				x.observe(maillog.Event{Kind: c.kind, Source: addrIn(c.network, 9<<16+i), User: nameHash(x.nextName)})
			})
			if got != c.want {
				t.Fatalf("%s: client %d is blocked after %d attempts, want %d", c.kind, i, got, c.want)
			}
		}
	}

	for i := range clients {
		x.blocks = nil
		got := x.attemptsUntilBlocked(func() {
			x.nextName++
			x.observe(maillog.Event{Kind: maillog.AuthFailure, Source: addrIn(32, i+x.nextName%200<<16), User: nameHash(x.nextName)})
		})
		if got != 14 {
			t.Fatalf("network %d is blocked after %d addresses have tried a login name, want 14", i, got)
		}
	}

	for i := range mailboxes {
		x.tryRecipient(i + 1)
		if x.LastPenalty() != 0 {
			t.Fatalf("the rejection of mailbox %d adds %v points, want none", i+1, x.LastPenalty())
		}
	}
}

func TestFullTableOfSharedAddressesKeepsTheClosest(t *testing.T) {
	t.Parallel()
	formerOffice := addrIn(22, 1)
	office := addrIn(22, 2)
	relay := src
	first := addrIn(20, 0)
	for kind, limit := range map[maillog.Kind]int{maillog.Delivered: maxMailOnlyAddrs, maillog.AuthSuccess: maxSharedAddrs} {
		x := newServer()
		m := newMemStore()
		table := &x.site.sharedAddrs
		x.repeat(9, 0, func(i int) { x.loginFrom(formerOffice, i+1) })
		x.wait(10 * day)
		x.deliver(office, 1)
		x.repeat(9, 0, func(i int) { x.loginFrom(office, i+1) })
		x.relayMail(20, 20, 6)
		x.observe(maillog.Event{Kind: kind, Source: first, User: nameHash(1)})
		m.save(x.Scorer)

		at := unixSeconds(x.now)
		for i := 1; i < limit; i++ {
			table.observe(x.keys.sourceKey(addrIn(20, i)), &maillog.Event{Kind: kind, User: nameHash(i)}, at, at)
		}
		if got := len(table.entries); got > limit || got < limit*7/8 {
			t.Errorf("%s: got %d entries, want seven eighths of %d or more, up to that limit", kind, got, limit)
		}

		m.saveSome(x.Scorer, 100)
		if x.Unsaved() == 0 {
			t.Errorf("%s: nothing is unsaved after 100 entries, want the others to wait", kind)
		}
		m.save(x.Scorer)
		restored := &m.load(t, x.cfg).site.sharedAddrs
		if len(restored.entries) != len(table.entries) || restored.mailOnly != table.mailOnly {
			t.Errorf("%s: got %d entries after a restart, %d without logins; want %d and %d",
				kind, len(restored.entries), restored.mailOnly, len(table.entries), table.mailOnly)
		}

		for a, want := range map[netip.Addr]bool{formerOffice: kind == maillog.Delivered, office: true, relay: true, first: false} {
			if got := restored.get(x.keys.sourceKey(a)) != nil; got != want {
				t.Errorf("%s: %s has an entry: %t, want %t", kind, a, got, want)
			}
		}
	}
}

func TestManualStatesLimits(t *testing.T) {
	if maxSharedAddrs != 131_072 || maxMailOnlyAddrs != 32_768 {
		t.Errorf("the limits are %d and %d, but the manual says 131,072 and 32,768", maxSharedAddrs, maxMailOnlyAddrs)
	}
	if maxRecentKeys/1_000_000 != 4 {
		t.Errorf("maxRecentKeys is %d, but the manual says about four million", maxRecentKeys)
	}
}
