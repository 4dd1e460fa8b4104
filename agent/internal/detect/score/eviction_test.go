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
	for name, c := range map[string]struct {
		flood func(x *server, i int)
		kept  []netip.Addr
	}{
		"offenders": {
			func(x *server, i int) {
				x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: ipv6Source(network, i)})
			},
			[]netip.Addr{regular, office, occasional},
		},
		"three messages from each /64 of a network": {
			func(x *server, i int) { x.repeat(3, 0, func(n int) { x.deliver(ipv6Source(network, i), n+1) }) },
			[]netip.Addr{regular, office, occasional},
		},
		"one message from each of many networks": {
			func(x *server, i int) { x.deliver(ipv6Source(0x3fff0000+uint32(i), i), 1) },
			[]netip.Addr{regular, office},
		},
	} {
		t.Run(name, func(t *testing.T) {
			x := newServer()
			x.cfg.MaxSources = capacity
			x.configure(x.cfg)
			x.repeat(7, 24*time.Hour, func(int) {
				for user := range 4 {
					x.deliver(regular, user+1)
					x.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: office, User: nameHash(user + 1)})
				}
			})
			x.deliver(occasional, 1)
			x.restart(t)
			for i := range 10 * capacity {
				c.flood(x, i)
				if i >= 9*capacity && i%50 == 0 {
					x.emit(maillog.UnknownRecipient, 1, time.Second)
				}
			}
			for _, a := range c.kept {
				if x.Credit(a, x.now) == (Credit{}) {
					t.Errorf("after the flood, %s has no history, want it kept", a)
				}
			}
			if !x.isBlocked(netip.PrefixFrom(src, 32), 0, x.now) {
				t.Errorf("a dictionary attack during the flood was not blocked: %s", x.explain())
			}
		})
	}
}
