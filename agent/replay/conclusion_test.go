package replay

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// blocksWithUsage returns two blocks for each of the addresses from 198.18.0.1. The first addresses have the given
// usage, and the others have none.
func blocksWithUsage(addresses int, usage ...usageCounts) (list []*simulatedBlock) {
	for i := range addresses {
		addr := netip.AddrFrom4([4]byte{198, 18, 0, byte(i + 1)})
		b := &simulatedBlock{Prefix: netip.PrefixFrom(addr, 32)}
		if i < len(usage) {
			b.usageBySource = map[netip.Prefix]usageCounts{b.Prefix: usage[i]}
		}
		list = append(list, b, b)
	}
	return list
}

// addReviews gives each blocked client a review with its usage and two unknown recipients.
func (r *replay) addReviews() {
	r.cfg = new(config.Config)
	r.reviews = map[netip.Prefix]*score.Review{}
	for _, b := range r.blocks {
		usage := b.usageBySource[b.Prefix]
		r.reviews[b.Prefix] = &score.Review{UnknownRecipients: 2, Messages: int(usage.Accepted)}
	}
}

// listedClients returns the first n addresses from 198.18.9.1.
func listedClients(n int) map[netip.Addr]bool {
	clients := map[netip.Addr]bool{}
	for i := range n {
		clients[netip.AddrFrom4([4]byte{198, 18, 9, byte(i + 1)})] = true
	}
	return clients
}

func TestConclusionHandlesSingularAndPlural(t *testing.T) {
	network := &simulatedBlock{Prefix: netip.MustParsePrefix("198.18.7.0/24"), isNetwork: true}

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
			blocks: blocksWithUsage(1),
			period: time.Second,
			want: "mxshield would have blocked 1 IP address in 1 minute of logs. " +
				"This client had no accepted mail and no successful logins in that period.",
		},
		{
			blocks: blocksWithUsage(1, usageCounts{Accepted: 1}),
			period: time.Hour,
			want: "mxshield would have blocked 1 IP address in 60 minutes of logs. " +
				"Check 1 client for which the evidence is unclear: " +
				"198.18.0.1 (2 unknown recipients, 1 message accepted).",
		},
		{
			blocks: blocksWithUsage(4),
			period: day,
			want: "mxshield would have blocked 4 IP addresses in 24 hours of logs. " +
				"No blocked client had accepted mail or successful logins in that period.",
		},
		{
			blocks: append(blocksWithUsage(4, usageCounts{Accepted: 2}), network),
			period: 2 * day,
			want: "mxshield would have blocked 4 IP addresses and 1 network in 2 days of logs. " +
				"Check 1 client that may be legitimate: 198.18.0.1 (2 unknown recipients, 2 messages accepted).",
		},
		{
			blocks: blocksWithUsage(4, usageCounts{Accepted: 2}, usageCounts{Accepted: 1}, usageCounts{Accepted: 1}),
			period: 2 * day,
			want: "mxshield would have blocked 4 IP addresses in 2 days of logs. " +
				"Check 1 client that may be legitimate: 198.18.0.1 (2 unknown recipients, 2 messages accepted). " +
				"Check 2 clients for which the evidence is unclear: " +
				"198.18.0.2 (2 unknown recipients, 1 message accepted) and " +
				"198.18.0.3 (2 unknown recipients, 1 message accepted).",
		},
		{
			lists:  map[string]map[netip.Addr]bool{"zen.example": listedClients(1)},
			period: 2 * day,
			want: "mxshield would have blocked no clients in 2 days of logs. " +
				"Your mail server rejected 1 IP address as listed on zen.example; " +
				"mxshield would block it if the DNSBL confirms the listing.",
		},
		{
			blocks: blocksWithUsage(4),
			lists:  map[string]map[netip.Addr]bool{"a.example": listedClients(2), "zen.example": listedClients(3)},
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
		r.addReviews()
		if got := r.conclusion("mxshield"); got != tt.want {
			t.Errorf("conclusion() =\n%s\nwant\n%s", got, tt.want)
		}
	}
}

func TestConclusionListsEveryClientThatMayBeLegitimate(t *testing.T) {
	const blocked, withMail = 40, 30
	usage := slices.Repeat([]usageCounts{{Accepted: 2}}, withMail)
	r := &replay{eventCount: 1, blocks: blocksWithUsage(blocked, usage...)}
	r.addReviews()

	got := r.conclusion("mxshield")

	if n := strings.Count(got, "198.18.0."); n != withMail {
		t.Errorf("the conclusion lists %d sources with accepted mail, want all %d: %s", n, withMail, got)
	}
}

func TestConclusionIsEmptyWithoutEvents(t *testing.T) {
	if got := new(replay).conclusion("mxshield"); got != "" {
		t.Errorf("without events: got %q, want an empty string", got)
	}
}
