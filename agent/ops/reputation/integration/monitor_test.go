package integration_test

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/ops/reputation"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// writeScript writes a shell script and returns its path.
func writeScript(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "hook")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+text+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

// A listing of one of our addresses appears in the status, the history and the audit log, and is passed to the hook.
// The test is not parallel: a concurrent fork could make the hook fail with ETXTBSY.
func TestListingOfOwnAddressIsReported(t *testing.T) {
	server, resolver, _ := resolvetest.Serve(t)
	server.Set("2.0.0.127.psbl.surriel.com.", "A", "127.0.0.2")
	server.Set("25.0.18.198.psbl.surriel.com.", "A", "127.0.0.2")
	server.Set("25.0.18.198.psbl.surriel.com.", "TXT", `"$(touch x); listed"`)
	list, err := dnsbl.NewList("psbl.surriel.com")
	if err != nil {
		t.Fatal(err)
	}

	// The hook writes the node's name and its arguments to a file, which appears only when it is complete.
	output := filepath.Join(t.TempDir(), "output")
	hook := writeScript(t, `printf '%s|' "$MXSHIELD_NODE" "$@" >`+output+`.new; mv `+output+`.new `+output)
	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Config(func(c *config.Config) {
		c.DNS.Lists = []dnsbl.List{list}
		c.DNS.OwnPrefixes = []netip.Prefix{
			netip.MustParsePrefix("198.18.0.25/32"),
			netip.MustParsePrefix("198.18.0.26/32"),
		}
		c.Hooks.Listing = hook
	}))
	monitor := agent.Reputation
	agent.RunLookups(t)
	agenttest.Go(t, monitor.Run, agent.Alerts.Notifier.Run)

	agenttest.Eventually(t, "the hook has run", func() bool {
		b, err := os.ReadFile(output)
		return err == nil && string(b) == "test|listed|198.18.0.25|psbl.surriel.com|127.0.0.2|PSBL|"
	})

	// The report has both addresses, and the unchanged TXT record.
	var report control.Reputation
	agenttest.Eventually(t, "both addresses are checked", func() bool {
		report, err = monitor.Report(netip.Addr{}, 10)
		return err == nil && len(report.Own) == 2 && len(report.Own[1].Lists) == 1
	})
	if got := report.Own[0].Lists[0].Says; got != "listed" {
		t.Errorf("198.18.0.25 is reported as %s, want listed", got)
	}
	if got := report.Own[1].Lists[0].Says; got != "clean" {
		t.Errorf("198.18.0.26 is reported as %s, want clean", got)
	}
	if len(report.Events) != 1 || !strings.Contains(report.Events[0].TXT, "$(touch x)") {
		t.Errorf("the report has the events %+v, want one with the TXT record", report.Events)
	}

	if _, err := monitor.Report(netip.MustParseAddr("192.0.2.1"), 10); err == nil {
		t.Error("Report succeeded for an address that is not monitored")
	}

	// The status counts the listing, and warns about it.
	warnings := map[string]string{}
	var status control.Status
	monitor.Status(&status, warnings)
	if status.Own == nil || status.Own.Watched != 2 || status.Own.Listed != 1 {
		t.Errorf("the status is %+v, want 2 monitored addresses and 1 listed", status.Own)
	}
	const wantWarning = "198.18.0.25 is listed on psbl.surriel.com (PSBL)"
	if len(warnings) != 1 || !strings.Contains(fmt.Sprint(warnings), wantWarning) {
		t.Errorf("got the warnings %v, want one that contains %q", warnings, wantWarning)
	}
	counts, listed := monitor.Checker.Listed()
	if monitored := counts.Watched; monitored != 2 || len(listed) != 1 {
		t.Errorf("Listed() returned %d monitored addresses and %+v, want 2 and one listed", monitored, listed)
	}

	// The listing is in the audit log, and survives a restart.
	agent.Commit(t)
	audit, err := agent.State.History(netip.MustParsePrefix("198.18.0.25/32"), 10)
	if err != nil {
		t.Fatalf("History: %v", err)
	}
	if len(audit) != 1 || audit[0].Action != "listed" || audit[0].Detail != "psbl.surriel.com: PSBL" {
		t.Errorf("the audit log has %+v, want one listing on psbl.surriel.com: PSBL", audit)
	}

	restarted := agent.Restart(t).Reputation.Checker
	if events := restarted.Events(netip.Addr{}, 10); len(events) != 1 {
		t.Errorf("events after a restart = %+v, want one", events)
	}
}

// InspectAddress reports what other mail servers see for an address that the local MTA sends from, and for one that is
// assigned to a customer.
func TestInspectAddressChecksRDNSHeloAndSPF(t *testing.T) {
	t.Parallel()
	server, resolver, _ := resolvetest.Serve(t)
	server.Set("25.0.18.198.in-addr.arpa.", "PTR", "mail.example.org.")
	server.Set("mail.example.org.", "A", "198.18.0.25")
	server.Set("77.1.18.198.in-addr.arpa.", "PTR", "old-customer.example.net.")
	server.Set("example.org.", "TXT", `"v=spf1 include:_spf.example.org -all"`)
	server.Set("_spf.example.org.", "TXT", `"v=spf1 ip4:198.18.0.0/27 -all"`)
	server.Set("example.com.", "TXT", `"v=spf1 a:none1.example.com a:none2.example.com a:none3.example.com -all"`)
	list, err := dnsbl.NewList("psbl.surriel.com")
	if err != nil {
		t.Fatal(err)
	}

	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Config(func(c *config.Config) {
		c.DNS.Lists = []dnsbl.List{list}
		c.DNS.OwnPrefixes = []netip.Prefix{
			netip.MustParsePrefix("198.18.0.25/32"),
			netip.MustParsePrefix("198.18.1.0/24"),
		}
	}))
	monitor := agent.Reputation
	// The default would query the MTA on the test host for its HELO name.
	monitor.Host = reputation.MailHost{
		Resolver:    resolver,
		OwnPrefixes: agent.Config.DNS.OwnPrefixes,
		Domains:     func() []string { return []string{"example.org", "example.com", "example.net"} },
		Helo:        func(context.Context) (string, error) { return "mail.example.org", nil },
	}

	// The customer has sent three messages, of which one was discarded.
	count := monitor.MailCounter()
	for range 3 {
		count(&maillog.Event{
			Kind:   maillog.Delivered,
			Source: netip.MustParseAddr("198.18.1.77"),
			Time:   time.Date(2025, 3, 1, 0, 0, 0, 0, time.UTC),
			Count:  1,
		})
	}
	count(&maillog.Event{
		Kind:            maillog.SpamReject,
		RevokesDelivery: true,
		Source:          netip.MustParseAddr("198.18.1.77"),
		Time:            time.Date(2025, 3, 1, 0, 0, 0, 0, time.UTC),
		Count:           1,
	})

	// For the address of the MTA, the HELO name and SPF are checked too.
	details, err := monitor.InspectAddress(t.Context(), netip.MustParseAddr("198.18.0.25"))
	if err != nil {
		t.Fatalf("InspectAddress of the MTA: %v", err)
	}
	if !details.Sends || details.RDNS != "verified" {
		t.Errorf("the MTA has Sends = %t and RDNS = %s, want true and verified", details.Sends, details.RDNS)
	}
	if diff := cmp.Diff(&control.OwnHelo{Name: "mail.example.org", Fits: "yes"}, details.Helo); diff != "" {
		t.Errorf("HELO mismatch (-want +got):\n%s", diff)
	}
	wantSPF := []control.OwnSPF{
		{Domain: "example.org", Result: "pass"},
		{Domain: "example.com", Result: "permerror", Why: "void lookup limit reached"},
		{Domain: "example.net", Result: "none"},
	}
	if diff := cmp.Diff(wantSPF, details.SPF); diff != "" {
		t.Errorf("SPF mismatch (-want +got):\n%s", diff)
	}

	// The customer's address has no such checks, but has message counts.
	details, err = monitor.InspectAddress(t.Context(), netip.MustParseAddr("198.18.1.77"))
	if err != nil {
		t.Fatalf("InspectAddress of the customer: %v", err)
	}
	if details.Sends || details.RDNS != "mismatch" {
		t.Errorf("the customer has Sends = %t and RDNS = %s, want false and mismatch", details.Sends, details.RDNS)
	}
	if details.Helo != nil || details.SPF != nil {
		t.Errorf("the customer has the HELO result %+v and the SPF results %+v, want none", details.Helo, details.SPF)
	}
	if diff := cmp.Diff([]control.YearMail{{Year: 2025, Messages: 2}}, details.Mail); diff != "" {
		t.Errorf("message counts mismatch (-want +got):\n%s", diff)
	}

	if _, err := monitor.InspectAddress(t.Context(), netip.MustParseAddr("198.18.2.1")); err == nil {
		t.Error("InspectAddress succeeded for an address that is not monitored")
	}
}
