//go:build linux

package e2e

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// recipeDNSBL is the DNSBL in the manual's recipes.
const recipeDNSBL = "zen.spamhaus.org"

// A listedClient is a client that recipeDNSBL lists.
type listedClient struct {
	addr     netip.Addr
	entry    string // allowlist entry that covers the client; empty if the mail server must reject it
	name     string // PTR record, if any
	isForged bool   // the name does not resolve to addr
}

var listedClients = []listedClient{
	{addr: netip.MustParseAddr("198.18.1.1"), entry: "198.18.1.1"},
	{addr: netip.MustParseAddr("2001:db8:bad:1::1"), entry: "2001:db8:bad:1::/64"},
	{addr: netip.MustParseAddr("198.18.2.1"), entry: "spf:partner.example"},
	{addr: netip.MustParseAddr("198.18.3.1"), entry: "spf:partner.example"}, // its provider
	{addr: netip.MustParseAddr("2001:db8:bad:2::1"), entry: "spf:partner.example"},
	{addr: netip.MustParseAddr("198.18.4.1"), entry: "host:mx.office.example"},
	{addr: netip.MustParseAddr("2001:db8:bad:4::1"), entry: "host:mx.office.example"},
	{addr: netip.MustParseAddr("198.18.5.1"), entry: "domain:news.example", name: "news.example"},
	{addr: netip.MustParseAddr("2001:db8:bad:5::1"), entry: "domain:news.example", name: "out.eu.news.example"},

	{addr: netip.MustParseAddr("198.18.1.2")},
	{addr: netip.MustParseAddr("2001:db8:bad:6::1")},
	{addr: netip.MustParseAddr("198.18.3.200")}, // the provider's SPF record excludes it
	{addr: netip.MustParseAddr("198.18.6.1"), name: "forged.news.example", isForged: true},
	{addr: netip.MustParseAddr("198.18.6.2"), name: "othernews.example"},
	{addr: netip.MustParseAddr("198.18.6.3"), name: "news.example.other.example"},
}

// strayEntries must exempt no client, and must not keep a mail server from reading the other entries.
var strayEntries = []string{"domain:198.18", "domain:absent.example", "spf:everything.example"}

// listedClientRecords returns the DNS records of listedClients and strayEntries.
func listedClientRecords(t *testing.T) []string {
	t.Helper()
	records := []string{
		`partner.example. TXT "v=spf1 ip4:198.18.2.9/24 ip6:2001:db8:bad:2::9/64 include:provider.example -all"`,
		`provider.example. TXT "v=spf1 -ip4:198.18.3.128/25 ip4:198.18.3.0/24 -all"`,
		`everything.example. TXT "v=spf1 ip4:0.0.0.0/0 ip6:::/0 ip6:::ffff:198.18.0.0/112 ip4:192.0.2.99 +all"`,
		"mx.office.example. A 198.18.4.1",
		"mx.office.example. AAAA 2001:db8:bad:4::1",
	}

	toDNSBL := strings.NewReplacer("in-addr.arpa", recipeDNSBL, "ip6.arpa", recipeDNSBL)
	for _, client := range listedClients {
		reverse, err := dns.ReverseAddr(client.addr.String())
		mustSucceed(t, err)
		records = append(records, toDNSBL.Replace(reverse)+" A 127.0.0.4")
		if client.name == "" {
			continue
		}

		records = append(records, reverse+" PTR "+client.name+".")
		switch {
		case client.isForged:
		case client.addr.Is4():
			records = append(records, fmt.Sprintf("%s. A %s", client.name, client.addr))
		default:
			records = append(records, fmt.Sprintf("%s. AAAA %s", client.name, client.addr))
		}
	}
	return records
}

// allowlistPartners starts the agent, adds the entries of listedClients and strayEntries, and returns the tables that
// the script writes to /etc/dir. The agent reads no log, so that every client gets the mail server's reply.
func (r *rig) allowlistPartners(dir string) map[string]string {
	r.t.Helper()
	r.serveDNSRecords(listedClientRecords(r.t)...)
	r.writeConfig(noLogConfig + noProvidersConfig)
	r.start()

	entries := slices.Clone(strayEntries)
	for _, client := range listedClients {
		if client.entry != "" && !slices.Contains(entries, client.entry) {
			entries = append(entries, client.entry)
		}
	}
	for _, entry := range entries {
		r.mustCtl("allow", "add", entry)
	}
	r.eventually("the names are resolved", func() bool {
		for _, sender := range r.status().Senders {
			if sender.Ranges == 0 && !strings.HasPrefix(sender.Rule, "domain:") {
				return false
			}
		}
		return true
	})

	h := newAllowlistHost(r.t, dir)
	ctl := filepath.Join(r.binDir, "mxshieldctl")
	h.writeCommand("mxshieldctl", fmt.Sprintf(`exec %q --socket %q "$@"`, ctl, filepath.Join(r.dir, "sock")))
	h.mustRun()
	return h.tables()
}

// addTables returns a function for lab.Options.Edit that puts the tables into the mail server's directory.
func addTables(tables map[string]string) func(map[string]string) {
	return func(files map[string]string) {
		for path, text := range tables {
			files["conf/"+filepath.Base(path)] = text
		}
	}
}

// expectOnlyPartnersDeliver makes one attempt from each of listedClients. A domain: entry must only work if the mail
// server knowsNames. No client may relay.
func (r *rig) expectOnlyPartnersDeliver(setup string, knowsNames bool) {
	r.t.Helper()
	for _, client := range listedClients {
		isExempt := client.entry != "" && (knowsNames || !strings.HasPrefix(client.entry, "domain:"))
		commands := []string{
			"EHLO mail.example.net", "MAIL FROM:<pat@example.net>",
			"RCPT TO:<pat@example.com>", "RCPT TO:<pat%example.com@example.org>", "RCPT TO:<user1@example.org>",
		}
		if isExempt {
			commands = append(commands, "DATA", "Subject: test\r\n\r\ntest\r\n.")
		}

		replies := r.sendCommands(client.addr, r.smtpAddr(client.addr), longTimeouts, commands...)
		what := fmt.Sprintf("%s: %s (entry %q)", setup, client.addr, client.entry)
		if len(replies) != len(commands) {
			r.t.Errorf("%s got the replies %q, want %d", what, replies, len(commands))
			continue
		}

		for _, reply := range replies[2:4] {
			if !strings.HasPrefix(reply, "5") {
				r.t.Errorf("%s got %q for a relay attempt, want a rejection", what, reply)
			}
		}

		last := replies[len(replies)-1]
		isRejectedAsListed := strings.HasPrefix(last, "5") && strings.Contains(last, recipeDNSBL)
		switch {
		case isExempt && !strings.HasPrefix(last, "250 "):
			r.t.Errorf("%s got the replies %q, want a delivery", what, replies)
		case !isExempt && !isRejectedAsListed:
			r.t.Errorf("%s got %q, want a rejection because of %s", what, last, recipeDNSBL)
		}
	}
}

// postfixAllowlistRecipe returns the manual's settings for smtpd. Only they prevent relaying.
func postfixAllowlistRecipe(t *testing.T) map[string]string {
	t.Helper()
	settings := postfixSettings(manualExample(t, "recipes", "smtpd_recipient_restrictions"))
	settings["smtpd_relay_restrictions"] = ""
	settings["smtpd_peername_lookup"] = "yes" // Postfix's default, which the lab changes
	return settings
}

func TestAllowlistedPartnersPassDNSBLOfPostfix(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, "")
	tables := r.allowlistPartners("postfix")
	settings := postfixAllowlistRecipe(t)
	r.startPostfix(lab.Options{Main: settings, Edit: addTables(tables)})
	r.expectOnlyPartnersDeliver("as printed", true)

	// The table for existing configs has no range of a name.
	const wantAddressTable = "198.18.1.1 permit\n2001:db8:bad:1::/64 permit\n"
	if got := tables["postfix/mxshield-allow.cidr"]; got != wantAddressTable {
		t.Errorf("mxshield-allow.cidr has %q, want %q", got, wantAddressTable)
	}

	// The recipe also works before the relay check, in any restriction list.
	const relayCheck = "reject_unauth_destination"
	_, recipe, found := strings.Cut(settings["smtpd_recipient_restrictions"], relayCheck+",")
	if !found {
		t.Fatalf("the recipe lacks %s", relayCheck)
	}
	postfix := r.mta.(*lab.Postfix)
	for _, tt := range []struct {
		name                     string
		client, relay, recipient string
		parentDomains            string
	}{
		{name: "recipient restrictions", recipient: recipe + "," + relayCheck, parentDomains: "smtpd_access_maps"},
		{name: "relay restrictions", relay: recipe + "," + relayCheck},
		{name: "client restrictions", client: recipe, relay: relayCheck},
	} {
		_, err := postfix.Run("postconf",
			"smtpd_client_restrictions="+tt.client,
			"smtpd_relay_restrictions="+tt.relay,
			"smtpd_recipient_restrictions="+tt.recipient,
			"parent_domain_matches_subdomains="+tt.parentDomains)
		mustSucceed(t, err)
		mustSucceed(t, postfix.Reload(t.Context()))
		r.expectOnlyPartnersDeliver("first in the "+tt.name, true)
	}
}

func TestAllowlistedPartnersPassDNSBLOfPostscreen(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, "")
	tables := r.allowlistPartners("postfix")

	settings := postfixAllowlistRecipe(t)
	maps.Copy(settings, postfixSettings(manualExample(t, "recipes", "postscreen_access_list")))
	settings["postscreen_dnsbl_sites"] = recipeDNSBL
	settings["postscreen_dnsbl_action"] = "enforce"
	r.startPostfix(lab.Options{Postscreen: true, Main: awaitingDNSBLs(settings), Edit: addTables(tables)})
	r.expectOnlyPartnersDeliver("as printed", false)
}

func TestAllowlistedPartnersPassDNSBLOfExim(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, "")
	tables := r.allowlistPartners("exim4")

	// The recipe comes before the relay check.
	config := strings.NewReplacer("deny    dnslists = "+mtaDNSBL+"\n", manualExample(t, "recipes", "deny "))
	options := lab.Options{Extra: config.Replace(eximDNSBLConfig), Edit: addTables(tables)}
	root := requireRootFS(t, lab.KindExim)
	exim, err := lab.StartDaemon(t.Context(), r.host, lab.KindExim, root, filepath.Join(r.dir, "mta"), options)
	mustSucceed(t, err)
	r.mta = exim
	r.expectOnlyPartnersDeliver("as printed", true)

	// Exim needs no reload, and an empty table exempts nobody.
	mustSucceed(t, os.Truncate(filepath.Join(r.dir, "mta/conf/mxshield-allow"), 0))
	r.runRejectedSession(recipeDNSBL, listedClients[0].addr)
}
