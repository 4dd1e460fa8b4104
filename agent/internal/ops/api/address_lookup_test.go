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
	n, r, _ := resolvetest.Serve(t)
	var lists []dnsbl.List
	path := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(path, []byte(key), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, zone := range []string{"zen.dq.spamhaus.net", "psbl.surriel.com", "bl.spamcop.net"} {
		l, err := dnsbl.NewList(zone)
		if err != nil {
			t.Fatal(err)
		}
		suffix := zone + "."
		if l.NeedsKey() {
			l.KeyFile = path
			suffix = key + "." + suffix
			if err := l.LoadKey(); err != nil {
				t.Fatal(err)
			}
			n.Set("1.0.18.198."+suffix, "A", "127.0.0.4")
			n.Set("1.0.18.198."+suffix, "TXT", fmt.Sprintf("%q", "see https://"+suffix+"/198.18.0.1"))
		}
		if zone != "bl.spamcop.net" { // this DNSBL lacks its test entry, so it is out of service
			n.Set("2.0.0.127."+suffix, "A", "127.0.0.2")
		}
		lists = append(lists, l)
	}
	n.Set(resolvetest.ReverseName(t, "198.18.0.1"), "PTR", "mta1.yahoo.test.")
	n.Set("mta1.yahoo.test.", "A", "198.18.0.1")
	n.Set(resolvetest.ReverseName(t, "198.18.0.2"), "PTR", "mta1.yahoo.test.")
	agent := agenttest.New(t, agenttest.Resolver(r), agenttest.Allow("domain:yahoo.test"),
		agenttest.Config(func(c *config.Config) { c.DNS.Lists = lists }))
	agent.RunLookups(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	l, err := agent.Server.Lookup(ctx, netip.MustParseAddr("198.18.0.1"))
	if err != nil || len(l.Lists) != 3 {
		t.Fatalf("%v %+v", err, l)
	}
	zen := l.Lists[0]
	psbl := l.Lists[1]
	dead := l.Lists[2]
	if zen.Says != "listed" || zen.Words != "XBL" || zen.Points != 60 || zen.Page != "https://check.spamhaus.org/results/?query=198.18.0.1" || !strings.Contains(zen.TXT, "https://***.zen.dq.spamhaus.net") {
		t.Errorf("%+v", zen)
	}
	if psbl.Says != "clean" || dead.Says != "unknown" || !strings.Contains(dead.Why, "test entry") {
		t.Errorf("%+v %+v", psbl, dead)
	}
	if l.Sum != 60 || l.RDNS != "verified" || len(l.Names) != 1 || !l.Names[0].Verified || l.Names[0].Name != "mta1.yahoo.test" || l.Allowed != "domain:yahoo.test" {
		t.Errorf("%+v", l)
	}
	other, err := agent.Server.Lookup(ctx, netip.MustParseAddr("198.18.0.2"))
	if err != nil || other.RDNS != "mismatch" || len(other.Names) != 1 || other.Names[0].Verified || other.Allowed != "" {
		t.Errorf("%v %+v", err, other)
	}
	if own, err := agent.Server.Lookup(ctx, netip.MustParseAddr("127.0.0.1")); err != nil || len(own.Lists) != 0 || len(own.Warnings) == 0 {
		t.Errorf("%v %+v", err, own)
	}
	if b, _ := json.Marshal([]any{l, other, r.Status(), agent.DNSLists.Engine().Status()}); strings.Contains(string(b), key) {
		t.Errorf("the output contains the key: %s", b)
	}
}
