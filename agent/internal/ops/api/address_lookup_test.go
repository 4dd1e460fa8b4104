package api_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
)

// The response must include the result of each DNSBL, whether the reverse names are forward-confirmed, and why the
// address is not blocked. It must not contain a DNSBL access key.
func TestLookupReportsDNSBLsAndReverseDNS(t *testing.T) {
	t.Parallel()
	const key = "q7secretq7secretq7"
	dns, resolver, _ := resolvetest.Serve(t)

	var lists []dnsbl.List
	path := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(path, []byte(key), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, zone := range []string{"zen.dq.spamhaus.net", "psbl.surriel.com", "bl.spamcop.net"} {
		list, err := dnsbl.NewList(zone)
		if err != nil {
			t.Fatal(err)
		}

		suffix := zone + "."
		if list.NeedsKey() {
			list.KeyFile = path
			suffix = key + "." + suffix
			if err := list.LoadKey(); err != nil {
				t.Fatal(err)
			}
			dns.Set("1.0.18.198."+suffix, "A", "127.0.0.4")
			dns.Set("1.0.18.198."+suffix, "TXT", fmt.Sprintf("%q", "see https://"+suffix+"/198.18.0.1"))
		}
		if zone != "bl.spamcop.net" { // this DNSBL lacks its test entry, so it is out of service
			dns.Set("2.0.0.127."+suffix, "A", "127.0.0.2")
		}
		lists = append(lists, list)
	}

	dns.Set(resolvetest.ReverseName(t, "198.18.0.1"), "PTR", "mta1.yahoo.test.")
	dns.Set("mta1.yahoo.test.", "A", "198.18.0.1")
	dns.Set(resolvetest.ReverseName(t, "198.18.0.2"), "PTR", "mta1.yahoo.test.")

	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("domain:yahoo.test"),
		agenttest.Config(func(c *config.Config) { c.DNS.Lists = lists }))
	agent.RunLookups(t)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	// This address is on one list, and its reverse name matches the allowlist.
	lookup := func(addr string) control.Lookup {
		t.Helper()
		result, err := agent.Server.Lookup(ctx, netip.MustParseAddr(addr))
		if err != nil {
			t.Fatalf("Lookup(%s): %v", addr, err)
		}
		return result
	}
	listed := lookup("198.18.0.1")
	if len(listed.Lists) != 3 {
		t.Fatalf("Lookup returned the lists %+v, want 3", listed.Lists)
	}
	wantEqual(t, "sum of points", listed.Sum, 60)
	wantEqual(t, "reverse DNS result", listed.RDNS, "verified")
	wantEqual(t, "reverse names", listed.Names, []control.Name{{Name: "mta1.yahoo.test", Verified: true}})
	wantEqual(t, "allowlist entry", listed.Allowed, "domain:yahoo.test")

	zen := listed.Lists[0]
	wantEqual(t, "result of ZEN", zen.Says, "listed")
	wantEqual(t, "description from ZEN", zen.Words, "XBL")
	wantEqual(t, "points from ZEN", zen.Points, 60)
	wantEqual(t, "delisting page of ZEN", zen.Page, "https://check.spamhaus.org/results/?query=198.18.0.1")
	wantContains(t, "TXT record of ZEN", zen.TXT, "https://***.zen.dq.spamhaus.net")
	wantEqual(t, "result of PSBL", listed.Lists[1].Says, "clean")
	wantEqual(t, "result of SpamCop", listed.Lists[2].Says, "unknown")
	wantContains(t, "problem of SpamCop", listed.Lists[2].Why, "test entry")

	// This one claims the same name, which does not resolve to it.
	forged := lookup("198.18.0.2")
	wantEqual(t, "reverse DNS result of a forged name", forged.RDNS, "mismatch")
	wantEqual(t, "forged reverse names", forged.Names, []control.Name{{Name: "mta1.yahoo.test"}})
	wantEqual(t, "allowlist entry of a forged name", forged.Allowed, "")

	if own := lookup("127.0.0.1"); len(own.Lists) != 0 || len(own.Warnings) == 0 {
		t.Errorf("Lookup(127.0.0.1) = %+v, want no lists and a warning", own)
	}

	output, _ := json.Marshal([]any{listed, forged, resolver.Status(), agent.DNSLists.Engine().Status()})
	if strings.Contains(string(output), key) {
		t.Errorf("the output contains the access key: %s", output)
	}
}
