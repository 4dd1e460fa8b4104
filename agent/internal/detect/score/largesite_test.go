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

func (srv *server) loginFrom(a netip.Addr, user int) {
	srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: a, User: nameHash(user), Submission: true})
}

func (srv *server) isExemptFromAllPorts(a netip.Addr) bool {
	return srv.CheckCollateral(netip.PrefixFrom(a, 32), block.ScopeAll, srv.now) != ""
}

// Each of 100,000 users has a mailbox and a login address. The users of the offices and the mail of the relays appear
// one by one among them.
func TestThresholdsHoldOnLargeSite(t *testing.T) {
	t.Parallel()
	const mailboxes, rounds, clients = 100_000, 20, 200
	srv := newServer()

	for round := range rounds {
		for i := round * mailboxes / rounds; i < (round+1)*mailboxes/rounds; i++ {
			srv.deliver(addrIn(20, i%60_000), i+1)
			srv.loginFrom(addrIn(21, i), i+1)
		}
		for i := range clients {
			if round%4 == 0 {
				// The upper bits make these five users distinct in a sharedAddr.
				user := uint64(round+1)<<58 | uint64(i)<<32
				srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: addrIn(22, i), User: user})
			}
			srv.observe(maillog.Event{Kind: maillog.Delivered, Source: addrIn(23, i), User: nameHash(round + 1)})
			srv.observe(maillog.Event{
				Kind:          maillog.Recipient,
				Source:        addrIn(23, i),
				User:          nameHash(round + 1),
				OrigRecipient: addressAt(ownDomain, round+1),
			})
		}
		srv.wait(time.Hour)
	}
	srv.restart(t)

	for i := range clients {
		if !srv.isExemptFromAllPorts(addrIn(22, i)) {
			t.Fatalf("office %d has five users and no exemption, want one", i)
		}
		if !srv.isExemptFromAllPorts(addrIn(23, i)) {
			t.Fatalf("relay %d has no exemption, want one", i)
		}
	}

	// The attackers of failed logins share their networks with users.
	for _, tt := range []struct {
		kind    maillog.Kind
		network byte
		want    int
	}{
		{kind: maillog.UnknownRecipient, network: 30, want: 10},
		{kind: maillog.RelayDenied, network: 31, want: 7},
		{kind: maillog.AuthFailure, network: 21, want: 7},
	} {
		for i := range clients {
			srv.blocks = nil
			got := srv.attemptsUntilBlocked(func() {
				srv.observe(maillog.Event{Kind: tt.kind, Source: addrIn(tt.network, 9<<16+i), User: srv.newName()})
			})
			if got != tt.want {
				t.Fatalf("%s: client %d is blocked after %d attempts, want %d", tt.kind, i, got, tt.want)
			}
		}
	}

	// Each network sprays passwords from changing addresses.
	for i := range clients {
		srv.blocks = nil
		got := srv.attemptsUntilBlocked(func() {
			name := srv.newName()
			srv.observe(maillog.Event{
				Kind:   maillog.AuthFailure,
				Source: addrIn(32, i+srv.nextName%200<<16),
				User:   name,
			})
		})
		if got != 14 {
			t.Fatalf("network %d is blocked after %d addresses have tried a login name, want 14", i, got)
		}
	}

	// Each mailbox is known as a local recipient.
	for i := range mailboxes {
		srv.tryRecipient(i + 1)
		if srv.LastPenalty() != 0 {
			t.Fatalf("the rejection of mailbox %d adds %v points, want none", i+1, srv.LastPenalty())
		}
	}
}

func TestFullTableOfSharedAddressesKeepsTheClosest(t *testing.T) {
	t.Parallel()
	formerOffice := addrIn(22, 1)
	office := addrIn(22, 2)
	relay := src
	first := addrIn(20, 0)
	limits := map[maillog.Kind]int{maillog.Delivered: maxMailOnlyAddrs, maillog.AuthSuccess: maxSharedAddrs}

	for kind, limit := range limits {
		srv := newServer()
		m := newMemStore()
		table := &srv.site.sharedAddrs

		srv.repeat(9, 0, func(i int) { srv.loginFrom(formerOffice, i+1) })
		srv.wait(10 * day)
		srv.deliver(office, 1)
		srv.repeat(9, 0, func(i int) { srv.loginFrom(office, i+1) })
		srv.relayMail(20, 20, 6)
		srv.observe(maillog.Event{Kind: kind, Source: first, User: nameHash(1)})
		m.save(srv.Scorer)

		// Other sources fill the table.
		at := unixSeconds(srv.now)
		for i := 1; i < limit; i++ {
			table.observe(srv.keys.sourceKey(addrIn(20, i)), &maillog.Event{Kind: kind, User: nameHash(i)}, at, at)
		}
		if got := len(table.entries); got > limit || got < limit*7/8 {
			t.Errorf("%s: got %d entries, want seven eighths of %d or more, up to that limit", kind, got, limit)
		}

		m.saveSome(srv.Scorer, 100)
		if srv.Unsaved() == 0 {
			t.Errorf("%s: nothing is unsaved after 100 entries, want the others to wait", kind)
		}
		m.save(srv.Scorer)

		restored := &m.load(t, srv.cfg).site.sharedAddrs
		if len(restored.entries) != len(table.entries) || restored.mailOnly != table.mailOnly {
			t.Errorf("%s: got %d entries after a restart, %d without logins; want %d and %d",
				kind, len(restored.entries), restored.mailOnly, len(table.entries), table.mailOnly)
		}

		isKept := map[netip.Addr]bool{formerOffice: kind == maillog.Delivered, office: true, relay: true, first: false}
		for a, want := range isKept {
			if got := restored.get(srv.keys.sourceKey(a)) != nil; got != want {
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
