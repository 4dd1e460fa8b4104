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
				usage := usageCounts{Accepted: int32(accepted - i), Logins: int32(i)}
				b.usageBySource = map[netip.Prefix]usageCounts{b.Prefix: usage}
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

	for _, tt := range []struct {
		blocks []*simulatedBlock
		lists  map[string]map[netip.Addr]bool
		period time.Duration
		want   string
	}{
		{
			period: 14*day + time.Hour,
			want:   "mxshield would have blocked no clients in 14 days of logs.",
		},
		{
			blocks: blocks(1, 0),
			period: time.Second,
			want: "mxshield would have blocked 1 IP address in 1 minute of logs. " +
				"This client had no accepted mail and no successful logins in that period.",
		},
		{
			blocks: blocks(1, 1),
			period: time.Hour,
			want: "mxshield would have blocked 1 IP address in 60 minutes of logs. " +
				"This client also had accepted mail or successful logins, so check whether it is legitimate: " +
				"198.18.0.1 (1 message).",
		},
		{
			blocks: blocks(4, 0),
			period: day,
			want: "mxshield would have blocked 4 IP addresses in 24 hours of logs. " +
				"No blocked client had accepted mail or successful logins in that period.",
		},
		{
			blocks: append(blocks(4, 1), network),
			period: 2 * day,
			want: "mxshield would have blocked 4 IP addresses and 1 network in 2 days of logs. " +
				"1 blocked client also had accepted mail or successful logins, so check whether it is legitimate: " +
				"198.18.0.1 (1 message).",
		},
		{
			blocks: blocks(4, 2),
			period: 2 * day,
			want: "mxshield would have blocked 4 IP addresses in 2 days of logs. " +
				"2 blocked clients also had accepted mail or successful logins, " +
				"so check whether they are legitimate: 198.18.0.1 (2 messages) and 198.18.0.2 (1 message, 1 login).",
		},
		{
			lists:  map[string]map[netip.Addr]bool{"zen.example": listed(1)},
			period: 2 * day,
			want: "mxshield would have blocked no clients in 2 days of logs. " +
				"Your mail server rejected 1 IP address as listed on zen.example; " +
				"mxshield would block it if the DNSBL confirms the listing.",
		},
		{
			blocks: blocks(4, 0),
			lists:  map[string]map[netip.Addr]bool{"a.example": listed(2), "zen.example": listed(3)},
			period: 2 * day,
			want: "mxshield would have blocked 4 IP addresses in 2 days of logs. " +
				"No blocked client had accepted mail or successful logins in that period. " +
				"Your mail server rejected 3 more IP addresses as listed on a.example and zen.example; " +
				"mxshield would block them if the DNSBLs confirm the listings.",
		},
	} {
		r := &replay{
			eventCount:              1,
			blocks:                  tt.blocks,
			unconfirmedDNSBLClients: tt.lists,
			firstEventAt:            time.Unix(0, 0),
			now:                     time.Unix(0, 0).Add(tt.period),
		}
		if got := r.conclusion("mxshield"); got != tt.want {
			t.Errorf("conclusion() =\n%s\nwant\n%s", got, tt.want)
		}
	}

	all := (&replay{eventCount: 1, blocks: blocks(40, 30)}).conclusion("mxshield")
	if n := strings.Count(all, "198.18.0."); n != 30 {
		t.Errorf("the conclusion lists %d sources with accepted mail, want all 30: %s", n, all)
	}

	if got := (&replay{}).conclusion("mxshield"); got != "" {
		t.Errorf("without events: got %q, want an empty string", got)
	}
}
