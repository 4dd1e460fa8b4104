package api_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
)

const (
	accessKey = "secretsecretsecretsecretse"
	psblZone  = "psbl.surriel.com"
	zenZone   = "zen.spamhaus.org"
)

// addBlock blocks a prefix for an hour. zone names the DNSBL that is the only reason for the block, if there is one.
func addBlock(t *testing.T, agent *agenttest.Agent, prefix string, cause block.Cause, zone string) {
	t.Helper()
	e := blockEntry(t, prefix, cause)
	if zone != "" {
		e.List = dnsbl.ListNumber(zone)
	}
	applyEntry(t, agent, e)
}

// linkTo returns the token in the reject message for an address.
func linkTo(agent *agenttest.Agent, addr string) string {
	return path.Base(agent.BlockedSenderPage.Link(netip.MustParseAddr(addr), time.Now().Add(time.Hour)))
}

func checkSender(t *testing.T, agent *agenttest.Agent, token, domain string) control.SenderCheck {
	t.Helper()
	check, err := agent.Server.CheckSender(t.Context(), token, domain)
	if err != nil {
		t.Fatalf("CheckSender: %v", err)
	}
	return check
}

// dnsblName returns the name that a DNSBL query for addr uses.
func dnsblName(t *testing.T, addr, zone string) string {
	return strings.NewReplacer("in-addr.arpa", zone, "ip6.arpa", zone).Replace(resolvetest.ReverseName(t, addr))
}

func withLists(lists ...dnsbl.List) agenttest.Option {
	return agenttest.Config(func(c *config.Config) { c.DNS.Lists = lists })
}

// newDNSBLAgent returns an agent that queries and enforces the given lists, and the DNS server that serves them.
func newDNSBLAgent(t *testing.T, zones ...string) (*agenttest.Agent, *resolvetest.Server) {
	t.Helper()
	dns, resolver, _ := resolvetest.Serve(t)

	var lists []dnsbl.List
	numbers := []uint16{dnsbl.ListNumber("pbl.spamhaus.org")}
	for _, zone := range zones {
		list, err := dnsbl.NewList(strings.TrimPrefix(zone, accessKey+"."))
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(zone, accessKey) {
			list.KeyFile = filepath.Join(t.TempDir(), "key")
			if err := os.WriteFile(list.KeyFile, []byte(accessKey), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if len(list.Codes) == 0 {
			pattern, _ := dnsbl.ParsePattern("127.0.0.2")
			list.Codes = []dnsbl.Code{{Pattern: pattern, Points: 50}}
		}

		dns.Set(dnsblName(t, "127.0.0.2", zone), "A", "127.0.0.2")
		dns.Set("2.0.0.0.0.0.f.7.f.f.f.f."+strings.Repeat("0.", 20)+zone+".", "A", "127.0.0.2")
		lists = append(lists, list)
		numbers = append(numbers, dnsbl.ListNumber(list.Zone))
	}

	agent := newPageAgent(t, agenttest.Resolver(resolver), withLists(lists...))
	agent.RunLookups(t)
	agent.Table.SetRejectingLists(numbers, time.Now())
	return agent, dns
}

// A blocked sender sees its server's DNSBL listings and reverse DNS name. If a DNSBL caused the block and no longer
// lists the server, the block is removed.
func TestCheckSenderEndsBlockAfterDelisting(t *testing.T) {
	t.Parallel()
	agent, dns := newDNSBLAgent(t, psblZone)
	dns.Set(dnsblName(t, "198.18.0.1", psblZone), "A", "127.0.0.2")
	dns.Set(resolvetest.ReverseName(t, "198.18.0.1"), "PTR", "mail.partner.example.")
	dns.Set("mail.partner.example.", "A", "198.18.0.1")
	dns.Set(resolvetest.ReverseName(t, "198.18.0.2"), "PTR", "elsewhere.partner.example.")
	dns.Set("partner.example.", "TXT", `"v=spf1 ip4:198.18.0.1 -all"`)

	addBlock(t, agent, "198.18.0.1", block.DNSBL, psblZone)
	addBlock(t, agent, "198.18.0.2", block.DNSBL, psblZone)
	addBlock(t, agent, "198.18.0.3", block.Dictionary, "")

	for _, tt := range []struct {
		name, source, domain string
		want                 control.SenderCheck
	}{
		{"listed", "198.18.0.1", "partner.example", control.SenderCheck{
			Asked:  true,
			Lists:  []control.PublicList{{Name: "PSBL"}},
			RDNS:   "verified",
			Name:   "mail.partner.example",
			Domain: "partner.example",
			SPF:    "pass",
		}},
		{"delisted", "198.18.0.2", "partner.example", control.SenderCheck{
			Asked:  true,
			RDNS:   "mismatch",
			Name:   "elsewhere.partner.example",
			Domain: "partner.example",
			SPF:    "fail",
			Ended:  true,
		}},
		{"dictionary attack", "198.18.0.3", "<evil>", control.SenderCheck{Asked: true, RDNS: "none"}},
	} {
		got := checkSender(t, agent, linkTo(agent, tt.source), tt.domain)

		tt.want.Address = netip.MustParseAddr(tt.source)
		wantEqual(t, tt.name+": CheckSender", got, tt.want, cmpopts.IgnoreFields(control.PublicList{}, "URL"))
		wantDropped(t, tt.name, agent, !tt.want.Ended, tt.source)
	}

	// A repeated check is served from the cache.
	queriesBefore := dns.QueryCount("")
	if again := checkSender(t, agent, linkTo(agent, "198.18.0.1"), ""); len(again.Lists) != 1 {
		t.Errorf("second CheckSender = %+v, want one list", again)
	}
	if n := dns.QueryCount("") - queriesBefore; n != 0 {
		t.Errorf("second CheckSender made %d DNS queries, want none", n)
	}
}

func TestCheckSenderUsesIPv6AddressThatConnected(t *testing.T) {
	t.Parallel()
	const sender, neighbor = "2001:db8:1:2::25", "2001:db8:1:2::99"
	agent, dns := newDNSBLAgent(t)
	dns.Set(resolvetest.ReverseName(t, sender), "PTR", "mail.partner.example.")
	dns.Set("mail.partner.example.", "AAAA", sender)
	dns.Set("partner.example.", "TXT", `"v=spf1 ip6:`+sender+` -all"`)
	agent.ProcessDictionaryAttack(sender, 60)
	agent.Commit(t)

	// The address comes from the log lines in memory, and after a restart from the stored evidence.
	only := func(c control.SenderCheck) control.SenderCheck {
		return control.SenderCheck{Address: c.Address, RDNS: c.RDNS, SPF: c.SPF, Helo: c.Helo}
	}
	want := control.SenderCheck{Address: netip.MustParseAddr(sender), RDNS: "verified", SPF: "pass", Helo: "h"}
	for _, agent := range []*agenttest.Agent{agent, agent.Restart(t)} {
		visitor, err := agent.Server.AboutVisitor(netip.MustParseAddr(neighbor))
		if err != nil {
			t.Fatal(err)
		}

		for name, token := range map[string]string{
			"reject message":  linkTo(agent, sender),
			"link to the /64": linkTo(agent, "2001:db8:1:2::"),
			"visitor":         visitor.Link,
		} {
			wantEqual(t, name+": CheckSender", only(checkSender(t, agent, token, "partner.example")), want)
			if info := ownBlock(t, agent, token); !info.Blocked || info.Source.String() != "2001:db8:1:2::/64" {
				t.Errorf("%s: OwnBlock = %+v, want a block of the /64", name, info)
			}
		}
	}

	// A reject message names the address that received it.
	got := checkSender(t, agent, linkTo(agent, neighbor), "partner.example")
	want = control.SenderCheck{Address: netip.MustParseAddr(neighbor), RDNS: "none", SPF: "fail"}
	wantEqual(t, "CheckSender of another address", only(got), want)

	// Without log lines, there is no address to check.
	blockAll(t, agent, block.Dictionary, "2001:db8:9:9::/64")
	got = checkSender(t, agent, linkTo(agent, "2001:db8:9:9::"), "partner.example")
	wantEqual(t, "CheckSender of a /64 without log lines", only(got), control.SenderCheck{})
}

func TestCheckSenderLiftsOnlyBlockOfDelistedAddress(t *testing.T) {
	t.Parallel()
	const (
		v4       = "198.18.0.1"
		v6       = "2001:db8:1:2::25"
		neighbor = "2001:db8:1:2::99"
		slash64  = "2001:db8:1:2::/64"
	)
	type onList struct{ prefix, zone string }

	for name, tt := range map[string]struct {
		sender    string
		blocks    []onList // without a zone, the block is for a dictionary attack
		listed    onList   // what the DNSBLs list now
		wantEnded bool
	}{
		"delisted":             {v6, []onList{{v6, zenZone}}, onList{neighbor, zenZone}, true},
		"residential":          {v4, []onList{{v4, "pbl.spamhaus.org"}}, onList{}, true},
		"on an unrelated list": {v4, []onList{{v4, zenZone}}, onList{v4, psblZone}, true},

		"still listed":    {v6, []onList{{v6, zenZone}}, onList{v6, zenZone}, false},
		"clean neighbor":  {neighbor, []onList{{slash64, zenZone}}, onList{v6, zenZone}, false},
		"link to the /64": {"2001:db8:1:2::", []onList{{slash64, zenZone}}, onList{v6, zenZone}, false},
		"clean /64 in a /48": {
			neighbor, []onList{{"2001:db8:1::/48", zenZone}}, onList{"2001:db8:1:3::1", zenZone}, false,
		},

		"blocked by second list":  {v4, []onList{{v4, psblZone}, {v4, zenZone}}, onList{v4, psblZone}, false},
		"blocked by first list":   {v4, []onList{{v4, psblZone}, {v4, zenZone}}, onList{v4, zenZone}, false},
		"blocked for an attack":   {v4, []onList{{v4, zenZone}, {v4, ""}}, onList{}, false},
		"in an attacking network": {v4, []onList{{"198.18.0.0/24", ""}, {v4, zenZone}}, onList{}, false},
	} {
		t.Run(name, func(t *testing.T) {
			agent, dns := newDNSBLAgent(t, zenZone, psblZone)
			if tt.listed.prefix != "" {
				dns.Set(dnsblName(t, tt.listed.prefix, tt.listed.zone), "A", "127.0.0.2")
			}
			for _, b := range tt.blocks {
				cause := block.DNSBL
				if b.zone == "" {
					cause = block.Dictionary
				}
				addBlock(t, agent, b.prefix, cause, b.zone)
			}

			token := linkTo(agent, tt.sender)
			if got := checkSender(t, agent, token, "").Ended; got != tt.wantEnded {
				t.Errorf("CheckSender: Ended = %t, want %t", got, tt.wantEnded)
			}
			wantDropped(t, "after the check", agent, !tt.wantEnded, tt.sender)

			if checkSender(t, agent, token, "").Ended {
				t.Error("second CheckSender: Ended = true, want false for a cached result")
			}
		})
	}
}

func TestCheckSenderSummarizesDNSBLsWithoutSecrets(t *testing.T) {
	t.Parallel()
	const (
		sender = "198.18.0.1"
		dqs    = accessKey + ".zen.dq.spamhaus.net"
		abusix = accessKey + ".combined.mail.abusix.zone"
		dnswl  = "list.dnswl.org"
	)
	type summary struct {
		lists                        int
		asked, otherList, incomplete bool
	}

	for name, tt := range map[string]struct {
		zone, answer string
		want         summary
	}{
		"not listed":   {dqs, "", summary{asked: true}},
		"public list":  {dqs, "127.0.0.2", summary{lists: 1, asked: true}},
		"unnamed list": {abusix, "127.0.0.2", summary{asked: true, otherList: true}},
		"error code":   {dqs, "127.255.255.250", summary{incomplete: true}},
		"timeout":      {dqs, "timeout", summary{incomplete: true}},
		"DNSWL error":  {dnswl, "127.0.0.255", summary{asked: true}},
	} {
		t.Run(name, func(t *testing.T) {
			agent, dns := newDNSBLAgent(t, psblZone, tt.zone)
			ctx := t.Context()
			query := dnsblName(t, sender, tt.zone)
			dns.Set(query, "TXT", `"see https://example.net/`+accessKey+`"`)
			if tt.answer == "timeout" {
				dns.DropQueries(query)
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, 50*time.Millisecond)
				defer cancel()
			} else {
				dns.Set(query, "A", tt.answer)
			}
			addBlock(t, agent, sender, block.DNSBL, dnsbl.ZoneWithoutKey(tt.zone))

			check, err := agent.Server.CheckSender(ctx, linkTo(agent, sender), "")
			if err != nil {
				t.Fatalf("CheckSender: %v", err)
			}

			if got := (summary{len(check.Lists), check.Asked, check.OtherList, check.Incomplete}); got != tt.want {
				t.Errorf("CheckSender = %+v, want %+v", got, tt.want)
			}
			wantEqual(t, "Ended", check.Ended, tt.answer == "")
			text, _ := json.Marshal(check)
			if strings.Contains(string(text), "secret") || strings.Contains(string(text), "abusix") {
				t.Errorf("the result reveals a zone: %s", text)
			}
		})
	}
}

// The failure of a DNSWL says nothing about a sender's listings, also if a reload has added that list.
func TestCheckSenderIgnoresDNSWLAddedByReload(t *testing.T) {
	t.Parallel()
	const sender, zone = "198.18.0.1", "list.dnswl.org"
	agent, dns := newDNSBLAgent(t, psblZone)
	dns.Set(dnsblName(t, "127.0.0.2", zone), "A", "127.0.0.2")
	dns.Set(dnsblName(t, sender, zone), "A", "127.0.0.255") // an error code

	dnswl, err := dnsbl.NewList(zone)
	if err != nil {
		t.Fatal(err)
	}
	cfg := *agent.Config
	cfg.DNS.Lists = append(slices.Clone(cfg.DNS.Lists), dnswl)
	agent.DNSLists.Reload(cfg.DNS.Lists)
	agent.Ops.Reload(&cfg)

	if got := checkSender(t, agent, linkTo(agent, sender), ""); !got.Asked || got.Incomplete {
		t.Errorf("CheckSender = %+v, want a complete result", got)
	}
}

// An SPF record that needs too many queries has no result, because the remaining terms might authorize the sender.
func TestCheckSenderLimitsSPFQueries(t *testing.T) {
	t.Parallel()
	for terms, want := range map[int]string{9: "fail", 10: ""} {
		agent, dns := newDNSBLAgent(t)
		record := "v=spf1"
		for i := range terms {
			record += fmt.Sprintf(" mx:d%d.example", i)
			dns.Set(fmt.Sprintf("d%d.example.", i), "MX", fmt.Sprintf("10 mx%d.example.", i))
			dns.Set(fmt.Sprintf("mx%d.example.", i), "A", "192.0.2.1")
		}
		dns.Set("partner.example.", "TXT", `"`+record+` -all"`)

		check := checkSender(t, agent, linkTo(agent, "198.18.0.1"), "partner.example")

		if check.SPF != want {
			t.Errorf("%d terms: SPF result = %q, want %q", terms, check.SPF, want)
		}
		if queries := dns.QueryCount(""); queries > 31 { // one query is for the PTR record
			t.Errorf("%d terms: %d queries, want at most 31", terms, queries)
		}
	}
}
