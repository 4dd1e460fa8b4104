package replay

import (
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestConclusionHandlesSingularAndPlural(t *testing.T) {
	blocks := func(sources, accepted int) (list []*simulatedBlock) {
		for i := range sources {
			b := &simulatedBlock{Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, 0, byte(i + 1)}), 32)}
			if i < accepted {
				b.usageBySource = map[netip.Prefix]usageCounts{b.Prefix: {Accepted: int32(accepted - i), Logins: int32(i)}}
			}
			list = append(list, b, b) // each source is blocked twice
		}
		return list
	}
	network := &simulatedBlock{Prefix: netip.MustParsePrefix("198.18.7.0/24"), isNetwork: true}
	listed := func(n int) map[netip.Addr]bool {
		m := map[netip.Addr]bool{}
		for i := range n {
			m[netip.AddrFrom4([4]byte{198, 18, 9, byte(i + 1)})] = true
		}
		return m
	}
	for _, c := range []struct {
		blocks []*simulatedBlock
		lists  map[string]map[netip.Addr]bool
		took   time.Duration
		want   string
	}{
		{nil, nil, 14*day + time.Hour, "mxshield would have blocked no clients in 14 days of logs."},
		{blocks(1, 0), nil, time.Second, "mxshield would have blocked 1 IP address in 1 minute of logs. This client had no accepted mail and no successful logins in that period."},
		{blocks(1, 1), nil, time.Hour, "mxshield would have blocked 1 IP address in 60 minutes of logs. This client also had accepted mail or successful logins, so check whether it is legitimate: 198.18.0.1 (1 message)."},
		{blocks(4, 0), nil, day, "mxshield would have blocked 4 IP addresses in 24 hours of logs. No blocked client had accepted mail or successful logins in that period."},
		{append(blocks(4, 1), network), nil, 2 * day, "mxshield would have blocked 4 IP addresses and 1 network in 2 days of logs. 1 blocked client also had accepted mail or successful logins, so check whether it is legitimate: 198.18.0.1 (1 message)."},
		{blocks(4, 2), nil, 2 * day, "mxshield would have blocked 4 IP addresses in 2 days of logs. 2 blocked clients also had accepted mail or successful logins, so check whether they are legitimate: " +
			"198.18.0.1 (2 messages) and 198.18.0.2 (1 message, 1 login)."},
		{nil, map[string]map[netip.Addr]bool{"zen.example": listed(1)}, 2 * day, "mxshield would have blocked no clients in 2 days of logs. " +
			"Your mail server rejected 1 IP address as listed on zen.example; mxshield would block it if the DNSBL confirms the listing."},
		{blocks(4, 0), map[string]map[netip.Addr]bool{"a.example": listed(2), "zen.example": listed(3)}, 2 * day, "mxshield would have blocked 4 IP addresses in 2 days of logs. No blocked client had accepted mail or successful logins in that period. " +
			"Your mail server rejected 3 more IP addresses as listed on a.example and zen.example; mxshield would block them if the DNSBLs confirm the listings."},
	} {
		r := &replay{
			eventCount:              1,
			blocks:                  c.blocks,
			unconfirmedDNSBLClients: c.lists,
			firstEventAt:            time.Unix(0, 0),
			now:                     time.Unix(0, 0).Add(c.took),
		}
		if got := r.conclusion("mxshield"); got != c.want {
			t.Errorf("got  %s\nwant %s", got, c.want)
		}
	}
	all := (&replay{eventCount: 1, blocks: blocks(40, 30)}).conclusion("mxshield")
	if n := strings.Count(all, "198.18.0."); n != 30 {
		t.Errorf("%d of 30 sources are listed: %s", n, all)
	}
	if got := (&replay{}).conclusion("mxshield"); got != "" {
		t.Errorf("without events: got %q, want an empty string", got)
	}
}
