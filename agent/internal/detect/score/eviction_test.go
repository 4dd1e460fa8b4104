package score

import (
	"encoding/binary"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// ipv6Source returns an address in /64 number i of the given /32. Consecutive numbers are in different /48s.
func ipv6Source(network uint32, i int) netip.Addr {
	var b [16]byte
	binary.BigEndian.PutUint32(b[:], network)
	binary.BigEndian.PutUint32(b[4:], uint32(i+1)*2654435761)
	b[15] = 1
	return netip.AddrFrom16(b)
}

func TestFloodDoesNotEvictLegitimateClients(t *testing.T) {
	const capacity, network = 1024, 0x20010db8
	regular := ipv6Source(network, -5)
	office := netip.MustParseAddr("192.0.2.2")
	occasional := netip.MustParseAddr("192.0.2.3")

	for name, tt := range map[string]struct {
		flood func(srv *server, i int)
		kept  []netip.Addr
	}{
		"offenders": {
			func(srv *server, i int) {
				srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: ipv6Source(network, i)})
			},
			[]netip.Addr{regular, office, occasional},
		},
		"three messages from each /64 of a network": {
			func(srv *server, i int) { srv.repeat(3, 0, func(n int) { srv.deliver(ipv6Source(network, i), n+1) }) },
			[]netip.Addr{regular, office, occasional},
		},
		"one message from each of many networks": {
			func(srv *server, i int) { srv.deliver(ipv6Source(0x3fff0000+uint32(i), i), 1) },
			[]netip.Addr{regular, office},
		},
	} {
		t.Run(name, func(t *testing.T) {
			srv := newServer()
			srv.cfg.MaxSources = capacity
			srv.configure(srv.cfg)

			// Three legitimate clients earn different amounts of credit.
			srv.repeat(7, day, func(int) {
				for user := range 4 {
					srv.deliver(regular, user+1)
					srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: office, User: nameHash(user + 1)})
				}
			})
			srv.deliver(occasional, 1)
			srv.restart(t)

			// Towards the end of the flood, src starts a dictionary attack.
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
			if !srv.isBlocked(netip.PrefixFrom(src, 32), 0, srv.now) {
				t.Errorf("a dictionary attack during the flood was not blocked, want a block; evidence: %s",
					srv.explain())
			}
		})
	}
}
