package pipeline_test

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/pipeline"
)

// setFeed installs a feed that lists the /24 or /48 networks of the clients.
func (s *simulation) setFeed(clients ...netip.Addr) {
	feed := block.FeedList{Name: "country"}
	for _, a := range clients {
		must(s.t, feed.List.Add(netip.PrefixFrom(a, min(a.BitLen()-8, 48)).Masked()))
	}
	_, err := s.Table.SetFeed(feed, time.Now())
	must(s.t, err)
}

func TestFeedSparesClientOfDomainEntry(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		const ipv6Partner = "2001:db8:1::7"
		clients := []netip.Addr{clientAddr, netip.MustParseAddr(ipv6Partner), netip.MustParseAddr(otherIP)}
		s.dns.setPartner(clientIP)
		s.dns.setPartner(ipv6Partner)
		s.setFeed(clients...)
		s.runPTRLookups()

		// Further attempts do not postpone the lookup.
		for range 5 {
			for _, a := range clients {
				s.PTRLookups.LookUpListed(a)
			}
			advance(time.Second)
		}

		s.RefreshExemptions(t.Context(), wiring.KeepMyNetworks)
		checkBlocked(t, s.Agent, "with an allowlisted name", clientIP, false)
		checkBlocked(t, s.Agent, "with an allowlisted name", ipv6Partner, false)
		checkBlocked(t, s.Agent, "without a name", otherIP, true)
	}, agenttest.Allow(partnerRule))
}

func TestNewDomainLooksUpEarlierClientsOfFeed(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.dns.setPartner(clientIP)
		s.setFeed(clientAddr)
		s.PTRLookups.LookUpListed(clientAddr)
		wantEqual(t, "the lookups without a domain", s.PTRLookups.Retries(), 0)

		s.DNSAllowlist.Configure([]config.DNSAllow{{Rule: partnerRule}})
		s.PTRLookups.LookUpBlocked(t.Context(), time.Now())
		s.RefreshExemptions(t.Context(), wiring.KeepMyNetworks)
		checkBlocked(t, s.Agent, "with an allowlisted name", clientIP, false)
	})
}

func TestClientsOfFeedsDoNotDelayOtherLookups(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		var listed []netip.Addr
		for i := range pipeline.MaxRetrySources {
			listed = append(listed, agenttest.Attacker(i))
		}
		s.setFeed(listed...)
		for _, a := range listed {
			s.PTRLookups.LookUpListed(a)
		}
		wantEqual(t, "the scheduled lookups", s.PTRLookups.Retries(), pipeline.MaxRetrySources/2)

		blocked := netip.MustParseAddr("203.0.113.7")
		s.apply(newBlock(netip.PrefixFrom(blocked, 32), block.Dictionary))
		s.PTRLookups.Retry(blocked)

		due := s.PTRLookups.ClaimDueRetries(time.Now().Add(pipeline.FirstRetry))
		wantEqual(t, "the lookups of one poll", len(due), pipeline.MaxRetriesPerTick)
		wantEqual(t, "a lookup for the automatic block", slices.Contains(due, blocked), true)
	}, agenttest.Allow(partnerRule))
}
