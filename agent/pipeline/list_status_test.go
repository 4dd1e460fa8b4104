package pipeline_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/mtareject"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/pipeline"
)

// listStatus returns the status of the only DNSBL.
func (s *simulation) listStatus() control.DNSList {
	s.t.Helper()
	status, _ := s.status()
	if len(status.DNS.Lists) != 1 {
		s.t.Fatalf("the status has the lists %+v, want one", status.DNS.Lists)
	}
	return status.DNS.Lists[0]
}

func confirmOnlyList() dnsbl.List {
	list := newList(listZone)
	list.ConfirmOnly = true
	return list
}

// rejectByList starts the DNS queries, and logs sessions in which the MTA rejects the clients because of listZone.
func (s *simulation) rejectByList(clients ...string) {
	s.RunLookups(s.t)
	agenttest.Go(s.t, func(ctx context.Context) {
		s.MTARejects.Run(ctx, func(r mtareject.Rejection) { s.Driver.Submit(engine.RejectedClient(r)) })
	})

	for _, client := range slices.Repeat(clients, 4) {
		s.connect(client)
		s.ProcessSMTPD(dnsblRejectLine(client), "disconnect from unknown["+client+"] ehlo=1 rcpt=0/1 commands=1/2")
	}
	advance(time.Minute)
}

func TestStatusOfListThatMTAUses(t *testing.T) {
	for name, lists := range map[string][]dnsbl.List{"detected": nil, "configured": {confirmOnlyList()}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				s.dns.set(listName(clientIP), listed)
				s.dns.set(listName(otherIP), servfail)
				s.rejectByList(clientIP, otherIP)
				checkBlocked(t, s.Agent, "with a confirmed listing", clientIP, true)
				checkBlocked(t, s.Agent, "without a confirmation", otherIP, false)

				got := s.listStatus()
				wantEqual(t, "the list causes blocks", got.Blocks, true)
				wantEqual(t, "only the MTA names the list", got.Refuses, lists == nil)
				if got.Asked == 0 || got.Listed == 0 || got.Errors == 0 {
					t.Errorf("the status is %+v, want queries, listings and errors", got)
				}
				s.wantWarnings()
			}, withLists(lists...))
		})
	}
}

// RFC 5782 forbids the listing of 127.0.0.1, so such a list probably lists every client.
func TestBrokenListHasOneWarning(t *testing.T) {
	for _, tt := range []struct {
		name        string
		lists       []dnsbl.List
		wantWarning string
	}{
		{"detected", nil, "is used by the mail server to reject clients, but mxshield adds no blocks"},
		{"configured", []dnsbl.List{newList(listZone)}, "has been suspended since"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				s.dns.set(listName("127.0.0.1"), listed)
				s.dns.set(listName(clientIP), listed)
				s.rejectByList(clientIP)

				checkBlocked(t, s.Agent, "on a broken list", clientIP, false)
				s.wantWarnings(tt.wantWarning)
				if got := s.listStatus(); got.Blocks || got.Reason == "" || got.Hint == "" {
					t.Errorf("the status is %+v, want no blocks, a reason and a hint", got)
				}
			}, withLists(tt.lists...))
		})
	}
}

func TestSuspensionOfEachAddressFamilyIsReported(t *testing.T) {
	// These are the test entries ::ffff:7f00:1 and ::ffff:7f00:2 without their last digit.
	ipv6Entry := ".0.0.0.0.0.f.7.f.f.f.f." + strings.Repeat("0.", 20) + listZone + "."
	const errorCode = "A 127.255.255.254"
	for name, answers := range map[string]map[string]string{
		"only IPv6":           {"1" + ipv6Entry: listed, "2" + ipv6Entry: listed},
		"both for one reason": {listName("127.0.0.2"): errorCode, "2" + ipv6Entry: errorCode},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				for name, answer := range answers {
					s.dns.set(name, answer)
				}
				s.RunLookups(t)
				s.connect(clientIP, "2001:db8:1::1")

				wantEqual(t, "the state for IPv6", s.listStatus().IPv6, string(dnslist.Suspended))
				s.wantWarnings("has been suspended since")
			}, withLists(newList(listZone)))
		})
	}
}

func TestStatusWarnsOfLookupBacklog(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.RunLookups(t)
		s.Pipeline.Process(newSourcesBatch(pipeline.BacklogWarnThreshold+1000, 0, connectsOnly))
		synctest.Wait()
		s.wantWarnings("DNSBL lookups are falling behind")
	}, listsOption(t, hangingResolver{}, listZone))
}

func TestStatusWarnsOfUnreadableResolvConf(t *testing.T) {
	resolver, err := resolve.New(resolve.Options{ResolvConf: t.TempDir(), Dial: newMemoryDNS().dial})
	must(t, err)
	defer resolver.Close()

	a := agenttest.New(t, agenttest.Resolver(resolver), withLists(newList(listZone)))
	warnings := map[string]string{}
	a.DNSLists.Status(new(control.Status), warnings)
	logtest.WantContains(t, "the warning", warnings["resolv.conf"], "cannot read the list of resolvers")
}
