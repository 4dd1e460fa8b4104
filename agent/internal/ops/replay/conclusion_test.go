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
		{nil, nil, 14*day + time.Hour, "It would have blocked nobody in 14 days."},
		{blocks(1, 0), nil, time.Second, "It would have blocked 1 address in 1 minute. This one has had no mail accepted and no successful login in that time."},
		{blocks(1, 1), nil, time.Hour, "It would have blocked 1 address in 60 minutes. This one has had mail accepted or has logged in; check it: 198.18.0.1 (1 message)."},
		{blocks(4, 0), nil, day, "It would have blocked 4 addresses in 24 hours. None of them has had mail accepted or a successful login in that time."},
		{append(blocks(4, 1), network), nil, 2 * day, "It would have blocked 4 addresses and 1 network in 2 days. 1 of them has had mail accepted or has logged in; check it: 198.18.0.1 (1 message)."},
		{blocks(4, 2), nil, 2 * day, "It would have blocked 4 addresses in 2 days. 2 of them have had mail accepted or have logged in; check these: " +
			"198.18.0.1 (2 messages) and 198.18.0.2 (1 message, 1 login)."},
		{nil, map[string]map[netip.Addr]bool{"zen.example": listed(1)}, 2 * day, "It would have blocked nobody in 2 days. " +
			"Your mail server refuses 1 address by zen.example: mxshield would block it for some hours, if the list confirms it."},
		{blocks(4, 0), map[string]map[netip.Addr]bool{"a.example": listed(2), "zen.example": listed(3)}, 2 * day, "It would have blocked 4 addresses in 2 days. None of them has had mail accepted or a successful login in that time. " +
			"Your mail server refuses 3 more addresses by a.example and zen.example: mxshield would block them for some hours, if the lists confirm it."},
	} {
		r := &replay{eventCount: 1, blocks: c.blocks, unconfirmedDNSBLClients: c.lists, firstEventAt: time.Unix(0, 0), now: time.Unix(0, 0).Add(c.took)}
		if got := r.conclusion("It"); got != c.want {
			t.Errorf("got  %s\nwant %s", got, c.want)
		}
	}
	all := (&replay{eventCount: 1, blocks: blocks(40, 30)}).conclusion("It")
	if n := strings.Count(all, "198.18.0."); n != 30 {
		t.Errorf("%d of 30 sources are listed: %s", n, all)
	}
	if got := (&replay{}).conclusion("It"); got != "" {
		t.Errorf("without events: got %q, want an empty string", got)
	}
}
