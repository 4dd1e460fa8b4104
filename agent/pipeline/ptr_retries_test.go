package pipeline_test

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/pipeline"
)

const lateLookupMessage = "blocked client is now allowlisted after a late PTR lookup"

// runPTRLookups starts only the lookups for verdicts, and not those for new clients.
func (s *simulation) runPTRLookups() {
	agenttest.Go(s.t, func(ctx context.Context) { s.PTRLookups.Run(ctx, s.Driver.Submit) })
}

// blockAttackers blocks n clients and returns them.
func (s *simulation) blockAttackers(n int) (clients []netip.Addr) {
	for i := range n {
		clients = append(clients, agenttest.Attacker(i))
		s.apply(newBlock(netip.PrefixFrom(clients[i], 32), block.Dictionary))
	}
	return clients
}

// Both addresses are in one /64, and so share the cached result.
func TestVerdictIgnoresNamesOfOtherAddress(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		const nameless, partner = "2001:db8:1::1", "2001:db8:1::2"
		s.dns.setPartner(partner)
		s.RunLookups(t)
		s.connect(nameless)

		s.attack(partner)
		synctest.Wait()
		checkBlocked(t, s.Agent, "with an allowlisted name", partner, false)
	}, agenttest.Allow(partnerRule))
}

func TestVerdictUsesNamesFromBeforeAllowlistChange(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.dns.setPartner(clientIP)
		stop := s.RunLookups(t)
		s.connect(clientIP, otherIP)
		stop()

		rule, err := config.ParseDNSAllow(partnerRule)
		must(t, err)
		s.DNSAllowlist.Configure([]config.DNSAllow{rule})
		s.attack(clientIP)
		s.attack(otherIP)
		checkBlocked(t, s.Agent, "with an allowlisted name", clientIP, false)
		checkBlocked(t, s.Agent, "without a name", otherIP, true)
	}, agenttest.Allow("domain:other.test"))
}

func TestLookupForAllowanceIgnoresEarlierFinding(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.RunLookups(t)
		s.connect(clientIP)
		s.dns.setPartner(clientIP)

		s.process(attackLog(clientIP, 60, 0, 0))
		s.Driver.Submit(engine.Tick{})
		synctest.Wait()
		if counts, _ := s.Engine.AllowanceOf(clientAddr, time.Now()); !counts.IsMailServer() {
			t.Error("the client counts as nameless, want its new name to be found")
		}
	}, withLists(newList(listZone)))
}

func TestPartnerIsUnblockedAfterDNSOutage(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.dns.setPartner(clientIP)
		s.dns.isDown.Store(true)
		for i := 0; !s.Resolver.Unreachable(); i++ {
			s.Resolver.FCrDNS(t.Context(), agenttest.Attacker(i))
		}

		s.attack(clientIP)
		s.attack(otherIP)
		checkBlocked(t, s.Agent, "during the outage", clientIP, true)
		wantEqual(t, "the waiting verdicts", s.PTRLookups.Pending(), 0)

		s.runPTRLookups()
		advance(2 * pipeline.FirstRetry)
		s.dns.isDown.Store(false)
		advance(20 * time.Minute)
		s.RefreshExemptions(t.Context(), wiring.KeepMyNetworks)

		checkBlocked(t, s.Agent, "after the outage", clientIP, false)
		checkBlocked(t, s.Agent, "without a name", otherIP, true)
		s.wantLogged(lateLookupMessage, 1)
		wantEqual(t, "the scheduled retries", s.PTRLookups.Retries(), 0)
	}, agenttest.Allow(partnerRule))
}

func TestRetriesOfFailingLookupEnd(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.dns.set(ptrName(clientIP), servfail)
		s.apply(newBlock(clientPrefix, block.Dictionary))
		s.PTRLookups.Retry(clientAddr)

		for i := range pipeline.MaxRetries {
			wantEqual(t, fmt.Sprintf("the scheduled retries after %d failures", i), s.PTRLookups.Retries(), 1)
			s.PTRLookups.RetryLookups(t.Context(), time.Now().Add(oneDay))
		}
		wantEqual(t, "the scheduled retries after the last failure", s.PTRLookups.Retries(), 0)
	})
}

func TestDueRetries(t *testing.T) {
	const clients = pipeline.MaxRetriesPerTick + 1
	for _, tt := range []struct {
		name        string
		after       time.Duration
		wantLookups [2]int // in two successive polls
		wantKept    int
	}{
		{"too early", pipeline.FirstRetry / 2, [2]int{}, clients},
		{"due", pipeline.FirstRetry, [2]int{pipeline.MaxRetriesPerTick, 1}, clients},
		{"clock set back", -2 * oneDay, [2]int{pipeline.MaxRetriesPerTick, 1}, clients},
		{"blocks expired", 4 * oneDay, [2]int{}, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				for _, client := range s.blockAttackers(clients) {
					s.PTRLookups.Retry(client)
				}

				var lookups [2]int
				for i := range lookups {
					lookups[i] = len(s.PTRLookups.ClaimDueRetries(time.Now().Add(tt.after)))
				}
				wantEqual(t, "the lookups of each poll", lookups, tt.wantLookups)
				wantEqual(t, "the scheduled retries", s.PTRLookups.Retries(), tt.wantKept)
			})
		})
	}
}

func TestFullRetryQueueKeepsItsClients(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		for i := range pipeline.MaxRetrySources + 1 {
			s.PTRLookups.Retry(agenttest.Attacker(i))
		}
		s.PTRLookups.Retry(agenttest.Attacker(0))
		wantEqual(t, "the scheduled retries", s.PTRLookups.Retries(), pipeline.MaxRetrySources)

		s.apply(newBlock(clientPrefix, block.Dictionary))
		s.PTRLookups.LookUpBlocked(canceledContext(), time.Now())
		wantEqual(t, "the retries after LookUpBlocked", s.PTRLookups.Retries(), pipeline.MaxRetrySources)
	}, agenttest.Allow(partnerRule))
}

func TestLookUpBlockedUnblocksPartners(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		partners := s.blockAttackers(pipeline.MaxRecheckLookups + 1)
		for _, client := range partners {
			s.dns.setPartner(client.String())
		}

		s.PTRLookups.LookUpBlocked(t.Context(), time.Now())
		s.RefreshExemptions(t.Context(), wiring.KeepMyNetworks)
		for _, client := range partners {
			checkBlocked(t, s.Agent, "with an allowlisted name", client.String(), false)
		}
	}, agenttest.Allow(partnerRule))
}

func TestInterruptedLookUpBlockedContinuesInBackground(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.apply(newBlock(clientPrefix, block.Dictionary))
		s.apply(newBlock(netip.MustParsePrefix("198.51.100.0/24"), block.Dictionary))
		s.apply(newBlock(netip.MustParsePrefix(otherIP+"/32"), block.Manual))

		s.PTRLookups.LookUpBlocked(canceledContext(), time.Now())
		s.runPTRLookups()
		advance(time.Minute)
		wantEqual(t, "a lookup for the automatic block", s.dns.wasQueried(ptrName(clientIP)), true)
		wantEqual(t, "a lookup for the network", s.dns.wasQueried(ptrName("198.51.100.0")), false)
		wantEqual(t, "a lookup for the manual block", s.dns.wasQueried(ptrName(otherIP)), false)
	}, agenttest.Allow(partnerRule))
}

func TestLateLookupDoesNotOverrideManualBlock(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.dns.setPartner(clientIP)
		s.PTRLookups.Retry(clientAddr)
		s.apply(newBlock(clientPrefix, block.Manual))

		s.RunLookups(t)
		advance(2 * pipeline.FirstRetry)
		checkBlocked(t, s.Agent, "with a manual block", clientIP, true)
		s.wantLogged(lateLookupMessage, 0)
	}, agenttest.Allow(partnerRule))
}

func canceledContext() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}
