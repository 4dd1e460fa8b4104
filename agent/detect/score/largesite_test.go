package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Each group of clients has its own /8. These are the first octets.
const (
	senderNet     = 20
	userNet       = 21
	officeNet     = 22
	relayNet      = 23
	dictionaryNet = 30
	relayProbeNet = 31
	sprayingNet   = 32
)

// hostAddr returns a host of /24 number subnet in a /8.
func hostAddr(network byte, subnet, host int) netip.Addr {
	return netip.AddrFrom4([4]byte{network, byte(subnet >> 8), byte(subnet), byte(host)})
}

// addrIn returns address i of a /8. The first 65,536 are host 1 of different /24s, and the next ones host 2.
func addrIn(network byte, i int) netip.Addr {
	const subnets = 1 << 16
	return hostAddr(network, i%subnets, 1+i/subnets)
}

// officeUser returns the hash of a login name. The users of one office differ in the upper six bits, which are all that
// the count of distinct users keeps.
func officeUser(office, user int) uint64 { return uint64(user)<<58 | uint64(office)<<32 }

func (srv *server) isExemptFromAllPorts(a netip.Addr) bool {
	return srv.CheckCollateral(netip.PrefixFrom(a, 32), block.ScopeAll, srv.now) != ""
}

// The clients of a large site must not affect each other's thresholds and exemptions.
func TestThresholdsHoldOnLargeSite(t *testing.T) {
	t.Parallel()
	const (
		mailboxes        = 100_000 // each has a user with an address of its own
		senders          = 60_000
		clients          = 200 // of each other group
		hours            = 20
		mailboxesPerHour = mailboxes / hours
	)
	srv := newServer()

	// The users of the offices and the mail of the relays appear one by one among the other traffic.
	for hour := range hours {
		for i := hour * mailboxesPerHour; i < (hour+1)*mailboxesPerHour; i++ {
			srv.deliverToMailbox(addrIn(senderNet, i%senders), i+1)
			srv.logInFrom(addrIn(userNet, i), i+1)
		}

		name := hour + 1 // of this hour's office user, sender domain and recipient
		for i := range clients {
			if hour%4 == 0 { // five times in all
				office := addrIn(officeNet, i)
				srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: office, User: officeUser(i, name)})
			}

			relay := addrIn(relayNet, i)
			srv.observe(maillog.Event{Kind: maillog.Delivered, Source: relay, User: nameHash(name)})
			srv.observe(maillog.Event{
				Kind:          maillog.Recipient,
				Source:        relay,
				User:          nameHash(name),
				OrigRecipient: addressAt(ownDomain, name),
			})
		}
		srv.wait(time.Hour)
	}
	srv.restart(t)

	for i := range clients {
		if !srv.isExemptFromAllPorts(addrIn(officeNet, i)) {
			t.Fatalf("office %d has five users and no exemption, want one", i)
		}
		if !srv.isExemptFromAllPorts(addrIn(relayNet, i)) {
			t.Fatalf("relay %d has no exemption, want one", i)
		}
	}

	// Attackers are blocked at 100 points, as on a small site. Those that guess logins share their /24 with users.
	for _, tt := range []struct {
		kind    maillog.Kind
		network byte
		want    int
	}{
		{kind: maillog.UnknownRecipient, network: dictionaryNet, want: 10}, // 10 points each
		{kind: maillog.RelayDenied, network: relayProbeNet, want: 7},       // 15 points each
		{kind: maillog.AuthFailure, network: userNet, want: 7},             // 15 points each
	} {
		for i := range clients {
			const unusedHost = 10
			attacker := hostAddr(tt.network, i, unusedHost)

			srv.blocks = nil
			got := srv.attemptsUntilBlocked(func() {
				srv.observe(maillog.Event{Kind: tt.kind, Source: attacker, User: srv.newName()})
			})
			if got != tt.want {
				t.Fatalf("%s: client %d is blocked after %d attempts, want %d", tt.kind, i, got, tt.want)
			}
		}
	}

	// Each /24 tries a new login name from each of its hosts, and is blocked when it has 14 offenders.
	for i := range clients {
		srv.blocks = nil
		host := 0
		got := srv.attemptsUntilBlocked(func() {
			host++
			attacker := hostAddr(sprayingNet, i, host)
			srv.observe(maillog.Event{Kind: maillog.AuthFailure, Source: attacker, User: srv.newName()})
		})
		if got != 14 {
			t.Fatalf("network %d is blocked after %d addresses have tried a login name, want 14", i, got)
		}
	}

	// Each mailbox is known as a local recipient.
	for i := range mailboxes {
		srv.tryRecipient(i + 1)
		if srv.last.Penalty != 0 {
			t.Fatalf("the rejection of mailbox %d adds %v points, want none", i+1, srv.last.Penalty)
		}
	}
}

// A full table of shared addresses keeps those that are closest to an exemption. Sources without logins have a lower
// limit, so a flood of senders does not even displace an office that has been idle for days.
func TestFullTableOfSharedAddressesKeepsTheClosest(t *testing.T) {
	t.Parallel()
	const usersPerOffice = 9
	formerOffice := addrIn(officeNet, 1)
	office := addrIn(officeNet, 2)
	relay := src
	first := addrIn(senderNet, 0) // the first source of the flood

	for _, tt := range []struct {
		kind              maillog.Kind // of the flood's events
		limit             int
		keepsFormerOffice bool
	}{
		{kind: maillog.Delivered, limit: maxMailOnlyAddrs, keepsFormerOffice: true},
		{kind: maillog.AuthSuccess, limit: maxSharedAddrs, keepsFormerOffice: false},
	} {
		kind, limit := tt.kind, tt.limit
		srv := newServer()
		store := newMemStore()
		table := &srv.site.sharedAddrs

		srv.repeat(usersPerOffice, noPause, func(i int) { srv.logInFrom(formerOffice, i+1) })
		srv.wait(10 * day)
		srv.deliverToMailbox(office, 1)
		srv.repeat(usersPerOffice, noPause, func(i int) { srv.logInFrom(office, i+1) })
		srv.relayMail(forwarderMix)
		srv.observe(maillog.Event{Kind: kind, Source: first, User: nameHash(1)})
		store.save(srv.Scorer)

		// Other sources fill the table.
		at := unixSeconds(srv.now)
		for i := 1; i < limit; i++ {
			key := srv.keys.sourceKey(addrIn(senderNet, i))
			table.observe(key, &maillog.Event{Kind: kind, User: nameHash(i)}, at, at)
		}
		if got := len(table.entries); got > limit || got < limit*7/8 {
			t.Errorf("%s: got %d entries, want seven eighths of %d or more, up to that limit", kind, got, limit)
		}

		// The changes are saved in parts.
		store.saveSome(srv.Scorer, 100)
		if srv.Unsaved() == 0 {
			t.Errorf("%s: nothing is unsaved after 100 entries, want the others to wait", kind)
		}
		store.save(srv.Scorer)

		restored := &store.load(t, srv.cfg).site.sharedAddrs
		wantEqual(t, kind.String()+": entries after a restart", len(restored.entries), len(table.entries))
		wantEqual(t, kind.String()+": entries without logins after a restart", restored.mailOnly, table.mailOnly)

		isKept := map[netip.Addr]bool{formerOffice: tt.keepsFormerOffice, office: true, relay: true, first: false}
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
