package score

import (
	"encoding/binary"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// documentationNet holds the first 32 bits of 2001:db8::/32.
const documentationNet = 0x20010db8

// ipv6Source returns an address in /64 number i of the given /32. Consecutive numbers are in different /48s.
func ipv6Source(network uint32, i int) netip.Addr {
	const scatter = 2654435761 // odd, so that different numbers have different products
	subnet := uint32(i+1) * scatter

	var b [16]byte
	binary.BigEndian.PutUint32(b[:], network)
	binary.BigEndian.PutUint32(b[4:], subnet)
	b[15] = 1
	return netip.AddrFrom16(b)
}

// A flood brings ten times as many sources as the table can hold. Legitimate clients must keep their credit, and a
// dictionary attack must still be detected. Only a flood of senders from many networks may evict the client with the
// least credit.
func TestFloodDoesNotEvictLegitimateClients(t *testing.T) {
	const (
		capacity      = 1024
		firstOtherNet = 0x3fff0000 // 3fff::/32
	)
	regular := ipv6Source(documentationNet, -5) // in the flood's network, but not one of its sources
	office := netip.MustParseAddr("192.0.2.2")
	occasional := netip.MustParseAddr("192.0.2.3")

	for name, tt := range map[string]struct {
		flood func(srv *server, i int)
		kept  []netip.Addr
	}{
		"offenders": {
			flood: func(srv *server, i int) {
				srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: ipv6Source(documentationNet, i)})
			},
			kept: []netip.Addr{regular, office, occasional},
		},
		"three messages from each /64 of a network": {
			flood: func(srv *server, i int) {
				for _, mailbox := range []int{1, 2, 3} {
					srv.deliverToMailbox(ipv6Source(documentationNet, i), mailbox)
				}
			},
			kept: []netip.Addr{regular, office, occasional},
		},
		"one message from each of many networks": {
			flood: func(srv *server, i int) {
				network := firstOtherNet + uint32(i)
				srv.deliverToMailbox(ipv6Source(network, i), 1)
			},
			kept: []netip.Addr{regular, office},
		},
	} {
		t.Run(name, func(t *testing.T) {
			srv := newServer()
			srv.cfg.MaxSources = capacity
			srv.configure(srv.cfg)

			// Three legitimate clients earn different amounts of credit.
			srv.repeat(7, day, func(int) {
				for user := range 4 {
					srv.deliverToMailbox(regular, user+1)
					srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: office, User: nameHash(user + 1)})
				}
			})
			srv.deliverToMailbox(occasional, 1)
			srv.restart(t)

			// During the last tenth of the flood, src tries about twenty unknown recipients.
			for i := range 10 * capacity {
				tt.flood(srv, i)
				if i >= 9*capacity && i%50 == 0 {
					srv.emit(maillog.UnknownRecipient, 1, time.Second)
				}
			}

			for _, a := range tt.kept {
				if srv.Credit(a, srv.now) == (Credit{}) {
					t.Errorf("after the flood, %s has no history, want it kept", a)
				}
			}
			if !srv.isBlocked(netip.PrefixFrom(src, 32), block.ScopeMX, srv.now) {
				t.Errorf("a dictionary attack during the flood was not blocked, want a block; evidence: %s",
					srv.explain())
			}
		})
	}
}
