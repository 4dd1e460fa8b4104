package reputation_test

import (
	"context"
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
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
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
	n, r, _ := resolvetest.Serve(t)
	n.Set("2.0.0.127.psbl.surriel.com.", "A", "127.0.0.2")
	n.Set("25.0.18.198.psbl.surriel.com.", "A", "127.0.0.2")
	n.Set("25.0.18.198.psbl.surriel.com.", "TXT", `"$(touch x); listed"`)
	l, err := dnsbl.NewList("psbl.surriel.com")
	if err != nil {
		t.Fatal(err)
	}
	output := filepath.Join(t.TempDir(), "output")
	hook := writeScript(t, `printf '%s|' "$MXSHIELD_NODE" "$@" >`+output+`.new; mv `+output+`.new `+output)
	agent := agenttest.New(t, agenttest.Resolver(r), agenttest.Config(func(c *config.Config) {
		c.DNS.Lists, c.Hooks.Listing = []dnsbl.List{l}, hook
		c.DNS.OwnPrefixes = []netip.Prefix{netip.MustParsePrefix("198.18.0.25/32"), netip.MustParsePrefix("198.18.0.26/32")}
	}))
	own := agent.Reputation
	agent.RunLookups(t)
	agenttest.Go(t, own.Run, agent.Alerts.Notifier.Run)
	agenttest.Eventually(t, "the hook has run", func() bool {
		b, err := os.ReadFile(output)
		return err == nil && string(b) == "test|listed|198.18.0.25|psbl.surriel.com|127.0.0.2|PSBL|"
	})
	var rep control.Reputation
	agenttest.Eventually(t, "both addresses are checked", func() bool {
		rep, err = own.Report(netip.Addr{}, 10)
		return err == nil && len(rep.Own) == 2 && len(rep.Own[1].Lists) == 1
	})
	if rep.Own[0].Lists[0].Says != "listed" || rep.Own[1].Lists[0].Says != "clean" || len(rep.Events) != 1 || !strings.Contains(rep.Events[0].TXT, "$(touch x)") {
		t.Errorf("%+v", rep)
	}
	if _, err := own.Report(netip.MustParseAddr("192.0.2.1"), 10); err == nil {
		t.Error("Report succeeded for an address that is not monitored")
	}
	warnings := map[string]string{}
	var s control.Status
	own.Status(&s, warnings)
	if s.Own == nil || s.Own.Watched != 2 || s.Own.Listed != 1 || len(warnings) != 1 || !strings.Contains(fmt.Sprint(warnings), "198.18.0.25 is listed on psbl.surriel.com (PSBL)") {
		t.Errorf("%+v %v", s.Own, warnings)
	}
	if watched, _, listed := own.Checker.Listed(); watched != 2 || len(listed) != 1 {
		t.Errorf("%d, %+v", watched, listed)
	}
	agent.Commit(t)
	if h, err := agent.State.History(netip.MustParsePrefix("198.18.0.25/32"), 10); err != nil || len(h) != 1 || h[0].Action != "listed" || h[0].Detail != "psbl.surriel.com: PSBL" {
		t.Errorf("%v %+v", err, h)
	}
	if events := agent.Restart(t).Reputation.Checker.Events(netip.Addr{}, 10); len(events) != 1 {
		t.Errorf("events after a restart = %+v, want one", events)
	}
}

// InspectAddress reports what other mail servers see for an address that the local MTA sends from, and for one that is
// assigned to a customer.
func TestInspectAddressChecksRDNSHeloAndSPF(t *testing.T) {
	t.Parallel()
	n, r, _ := resolvetest.Serve(t)
	n.Set("25.0.18.198.in-addr.arpa.", "PTR", "mail.example.org.")
	n.Set("mail.example.org.", "A", "198.18.0.25")
	n.Set("77.1.18.198.in-addr.arpa.", "PTR", "old-customer.example.net.")
	n.Set("example.org.", "TXT", `"v=spf1 include:_spf.example.org -all"`)
	n.Set("_spf.example.org.", "TXT", `"v=spf1 ip4:198.18.0.0/27 -all"`)
	n.Set("example.com.", "TXT", `"v=spf1 a:none1.example.com a:none2.example.com a:none3.example.com -all"`)
	l, err := dnsbl.NewList("psbl.surriel.com")
	if err != nil {
		t.Fatal(err)
	}
	agent := agenttest.New(t, agenttest.Resolver(r), agenttest.Config(func(c *config.Config) {
		c.DNS.Lists = []dnsbl.List{l}
		c.DNS.OwnPrefixes = []netip.Prefix{netip.MustParsePrefix("198.18.0.25/32"), netip.MustParsePrefix("198.18.1.0/24")}
	}))
	own := agent.Reputation
	// The default would query the MTA on the test host for its HELO name.
	own.Host = reputation.MailHost{
		Resolver:    r,
		OwnPrefixes: agent.Config.DNS.OwnPrefixes,
		Domains:     func() []string { return []string{"example.org", "example.com", "example.net"} },
		Helo:        func(context.Context) (string, error) { return "mail.example.org", nil },
	}
	count := own.MailCounter()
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
	about, err := own.InspectAddress(t.Context(), netip.MustParseAddr("198.18.0.25"))
	if err != nil || !about.Sends || about.RDNS != "verified" || about.Helo == nil || *about.Helo != (control.OwnHelo{Name: "mail.example.org", Fits: "yes"}) {
		t.Errorf("%v %+v %+v", err, about, about.Helo)
	}
	got := ""
	for _, s := range about.SPF {
		got += s.Domain + " " + s.Result + " " + s.Why + "|"
	}
	if got != "example.org pass |example.com permerror void lookup limit reached|example.net none |" {
		t.Error(got)
	}
	about, err = own.InspectAddress(t.Context(), netip.MustParseAddr("198.18.1.77"))
	if err != nil || about.Sends || about.RDNS != "mismatch" || about.Helo != nil || about.SPF != nil || len(about.Mail) != 1 || about.Mail[0] != (control.YearMail{Year: 2025, Messages: 2}) {
		t.Errorf("%v %+v", err, about)
	}
	if _, err := own.InspectAddress(t.Context(), netip.MustParseAddr("198.18.2.1")); err == nil {
		t.Error("InspectAddress succeeded for an address that is not monitored")
	}
}
