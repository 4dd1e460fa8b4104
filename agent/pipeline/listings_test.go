package pipeline_test

import (
	"context"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/pipeline"
)

func TestListedClientIsBlockedUnlessAllowlisted(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.dns.set(listName(clientIP), listed)
		s.apply(block.Entry{Prefix: netip.MustParsePrefix(otherIP + "/32"), Kind: block.Allow})
		s.RunLookups(t)
		s.connect(clientIP, otherIP)

		checkBlocked(t, s.Agent, "with a listing", clientIP, true)
		logtest.WantContains(t, "the description", s.DNSLists.Describe(clientAddr), listZone, "; no PTR record")

		wantEqual(t, "a query for the allowlisted client", s.dns.wasQueried(listName(otherIP)), false)
		_, isCached := s.DNSLists.CachedListing(netip.MustParseAddr(otherIP))
		wantEqual(t, "a result for the allowlisted client", isCached, false)
	}, withLists(newList(listZone)))
}

// The name must be known before any verdict, because it also overrides the blocks of peers.
func TestPartnerIsAllowlistedAtFirstConnection(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.dns.setPartner(clientIP)
		s.RunLookups(t)
		s.connect(clientIP)

		s.receive(newBlock(clientPrefix, block.Dictionary))
		checkBlocked(t, s.Agent, "with an allowlisted name", clientIP, false)
		_, isCached := s.DNSLists.CachedListing(clientAddr)
		wantEqual(t, "a DNSBL result without any list", isCached, false)
	}, agenttest.Allow(partnerRule))
}

func TestClientOfOldLineIsNotLookedUp(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.RunLookups(t)
		s.process(logText(3*time.Hour, connected))
		advance(time.Minute)
		wantEqual(t, "a DNSBL query", s.dns.wasQueried(listName(clientIP)), false)
	}, withLists(newList(listZone)))
}

func TestLookupsEndWhenListsAreRemoved(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.RunLookups(t)
		s.DNSLists.Reload(nil)
		s.connect(clientIP)
		wantEqual(t, "a DNSBL query", s.dns.wasQueried(listName(clientIP)), false)
		wantEqual(t, "a PTR query", s.dns.wasQueried(ptrName(clientIP)), false)
	}, withLists(newList(listZone)))
}

func TestRunWithoutListsWaitsForContext(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		must(t, s.DNSLists.Run(ctx, s.Driver.Submit))
		if ctx.Err() == nil {
			t.Error("Run returned early, want it to wait for its context")
		}
	})
}

// listWithMissingKey returns listZone with a key file that does not exist.
func listWithMissingKey(t *testing.T) dnsbl.List {
	list := newList(listZone)
	list.KeyFile = filepath.Join(t.TempDir(), "key")
	return list
}

func TestListWithoutKeyIsNotQueriedUntilReload(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.RunLookups(t)
		s.connect(clientIP)
		wantEqual(t, "a query without the key", s.dns.wasQueried(listName(clientIP)), false)
		s.wantWarnings("its key cannot be loaded")

		s.DNSLists.Reload([]dnsbl.List{newList(listZone)})
		s.connect(otherIP)
		wantEqual(t, "a query after the reload", s.dns.wasQueried(listName(otherIP)), true)
		s.wantWarnings()
	}, withLists(listWithMissingKey(t)))
}

func TestQueryBudgetSurvivesRestart(t *testing.T) {
	list := newList(listZone)
	simulate(t, func(t *testing.T, s *simulation) {
		stop := s.RunLookups(t)
		s.connect(clientIP)
		stop()

		s.restart()
		if left := s.listStatus().Left; left >= list.DailyBudget {
			t.Errorf("%d queries are left after a restart, want fewer than %d", left, list.DailyBudget)
		}
	}, withLists(list))
}

func TestRecheckLiftsBlockOnlyAfterDelisting(t *testing.T) {
	for _, tt := range []struct {
		name        string
		answer      string
		list        dnsbl.List // after a reload
		wantBlocked bool
	}{
		{"delisted", nxdomain, newList(listZone), false},
		{"still listed", listed, newList(listZone), true},
		{"query fails", servfail, newList(listZone), true},
		{"key is missing", listed, listWithMissingKey(t), true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				s.dns.set(listName(clientIP), listed)
				s.RunLookups(t)
				s.connect(clientIP)
				checkBlocked(t, s.Agent, "with a listing", clientIP, true)

				s.dns.set(listName(clientIP), tt.answer)
				s.DNSLists.Reload([]dnsbl.List{tt.list})
				advance(5 * time.Minute) // the cached answer expires
				agenttest.Go(t, s.Pipeline.RunRechecks)
				advance(2 * pipeline.FirstRecheckDelay)
				checkBlocked(t, s.Agent, "after the recheck", clientIP, tt.wantBlocked)
			}, withLists(newList(listZone)))
		})
	}
}

func TestRechecksSkipOtherBlocks(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		rejected := newBlock(clientPrefix, block.DNSBL)
		rejected.List = dnsbl.ListNumber(listZone)
		s.Table.SetRejectingLists([]uint16{rejected.List}, time.Now())
		s.apply(rejected)
		s.receive(newBlock(netip.MustParsePrefix(otherIP+"/32"), block.DNSBL))
		s.Table.Suspend("mx2", true, time.Now())

		s.RunLookups(t)
		agenttest.Go(t, s.Pipeline.RunRechecks)
		advance(2 * pipeline.FirstRecheckDelay)
		wantEqual(t, "a query for the client that the MTA rejects", s.dns.wasQueried(listName(clientIP)), false)
		wantEqual(t, "a query for the block of a suspended peer", s.dns.wasQueried(listName(otherIP)), false)
	}, withLists(newList(listZone)))
}

func TestRecheckProfileDependsOnScoringLists(t *testing.T) {
	a, b := newList("a.example.net"), newList("b.example.net")
	simulate(t, func(t *testing.T, s *simulation) {
		original := s.DNSLists.RecheckProfile()
		for _, tt := range []struct {
			name     string
			lists    []dnsbl.List
			wantSame bool
		}{
			{"another order", []dnsbl.List{b, a}, true},
			{"a list that adds no points", []dnsbl.List{a, b, confirmOnlyList()}, true},
			{"fewer lists", []dnsbl.List{a}, false},
		} {
			s.DNSLists.Reload(tt.lists)
			wantEqual(t, "the same profile with "+tt.name, s.DNSLists.RecheckProfile() == original, tt.wantSame)
		}
	}, withLists(a, b))
}
