package api_test

import (
	"context"
	"encoding/json"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
)

func newList(t *testing.T, zone string) dnsbl.List {
	t.Helper()
	list, err := dnsbl.NewList(zone)
	if err != nil {
		t.Fatal(err)
	}
	return list
}

// newListWithKey returns a DNSBL that has read its access key from a file.
func newListWithKey(t *testing.T, zone, key string) dnsbl.List {
	t.Helper()
	list := newList(t, zone)
	list.KeyFile = filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(list.KeyFile, []byte(key), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := list.LoadKey(); err != nil {
		t.Fatal(err)
	}
	return list
}

func lookup(t *testing.T, agent *agenttest.Agent, addr string) control.Lookup {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	result, err := agent.Server.Lookup(ctx, netip.MustParseAddr(addr))
	if err != nil {
		t.Fatalf("Lookup(%s): %v", addr, err)
	}
	return result
}

// The response must include the result of each DNSBL, whether the reverse names are forward-confirmed, and why the
// address is not blocked. It must not contain a DNSBL access key.
func TestLookupReportsDNSBLsAndReverseDNS(t *testing.T) {
	t.Parallel()
	const key = "q7secretq7secretq7"
	dns, resolver, _ := resolvetest.Serve(t)

	lists := []dnsbl.List{
		newListWithKey(t, "zen.dq.spamhaus.net", key),
		newList(t, "psbl.surriel.com"),
		newList(t, "bl.spamcop.net"),
	}

	// ZEN and PSBL have the test entry of a working DNSBL. SpamCop lacks it, so it is out of service.
	const keyedZEN = key + ".zen.dq.spamhaus.net."
	dns.Set("2.0.0.127."+keyedZEN, "A", "127.0.0.2")
	dns.Set("2.0.0.127.psbl.surriel.com.", "A", "127.0.0.2")

	// ZEN lists 198.18.0.1 with the code of the XBL, and repeats the key in its TXT record.
	const xblPoints = 60
	dns.Set("1.0.18.198."+keyedZEN, "A", "127.0.0.4")
	dns.Set("1.0.18.198."+keyedZEN, "TXT", `"see https://`+keyedZEN+`/198.18.0.1"`)

	dns.Set(resolvetest.ReverseName(t, "198.18.0.1"), "PTR", "mta1.yahoo.test.")
	dns.Set("mta1.yahoo.test.", "A", "198.18.0.1")
	dns.Set(resolvetest.ReverseName(t, "198.18.0.2"), "PTR", "mta1.yahoo.test.")

	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("domain:yahoo.test"),
		agenttest.Config(func(c *config.Config) { c.DNS.Lists = lists }))
	agent.RunLookups(t)

	// This address is on one list, and its reverse name matches the allowlist.
	listed := lookup(t, agent, "198.18.0.1")
	if len(listed.Lists) != 3 {
		t.Fatalf("Lookup returned the lists %+v, want 3", listed.Lists)
	}
	wantEqual(t, "sum of points", listed.Sum, xblPoints)
	wantEqual(t, "reverse DNS result", listed.RDNS, "verified")
	wantEqual(t, "reverse names", listed.Names, []control.Name{{Name: "mta1.yahoo.test", Verified: true}})
	wantEqual(t, "allowlist entry", listed.Allowed, "domain:yahoo.test")

	zen := listed.Lists[0]
	wantEqual(t, "result of ZEN", zen.Says, "listed")
	wantEqual(t, "description from ZEN", zen.Words, "XBL")
	wantEqual(t, "points from ZEN", zen.Points, xblPoints)
	wantEqual(t, "delisting page of ZEN", zen.Page, "https://check.spamhaus.org/results/?query=198.18.0.1")
	wantContains(t, "TXT record of ZEN", zen.TXT, "https://***.zen.dq.spamhaus.net")
	wantEqual(t, "result of PSBL", listed.Lists[1].Says, "clean")
	wantEqual(t, "result of SpamCop", listed.Lists[2].Says, "unknown")
	wantContains(t, "problem of SpamCop", listed.Lists[2].Why, "test entry")

	// This one claims the same name, which does not resolve to it.
	forged := lookup(t, agent, "198.18.0.2")
	wantEqual(t, "reverse DNS result of a forged name", forged.RDNS, "mismatch")
	wantEqual(t, "forged reverse names", forged.Names, []control.Name{{Name: "mta1.yahoo.test"}})
	wantEqual(t, "allowlist entry of a forged name", forged.Allowed, "")

	own := lookup(t, agent, "127.0.0.1")
	if len(own.Lists) != 0 || len(own.Warnings) == 0 {
		t.Errorf("Lookup(127.0.0.1) = %+v, want no lists and a warning", own)
	}

	output, _ := json.Marshal([]any{listed, forged, resolver.Status(), agent.DNSLists.Engine().Status()})
	if strings.Contains(string(output), key) {
		t.Errorf("the output contains the access key: %s", output)
	}
}

// The reason of a block describes the past. It must not contradict the list's current answer.
func TestLookupOfDelistedClientClaimsNoListing(t *testing.T) {
	t.Parallel()
	const zone = "psbl.surriel.com"
	dns, resolver, _ := resolvetest.Serve(t)
	dns.Set("2.0.0.127."+zone+".", "A", "127.0.0.2")

	agent := agenttest.New(t, agenttest.Resolver(resolver),
		agenttest.Config(func(c *config.Config) { c.DNS.Lists = []dnsbl.List{newList(t, zone)} }))
	agent.RunLookups(t)
	agent.Table.SetRejectingLists([]uint16{dnsbl.ListNumber(zone)}, time.Now())
	agent.Driver.Submit(engine.RejectedClient{
		Source:   netip.MustParseAddr("198.18.0.1"),
		List:     zone,
		Sessions: 2,
		First:    time.Now(),
		Last:     time.Now(),
	})

	result := lookup(t, agent, "198.18.0.1")
	wantEqual(t, "current answer of the list", result.Lists[0].Says, "clean")
	wantContains(t, "status", result.Words, "because it was listed on "+zone)
}
