package api_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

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
	e := block.Entry{
		Prefix: netip.MustParsePrefix(prefix),
		Kind:   block.Block,
		Cause:  cause,
		Scope:  cause.Scope(),
		Until:  time.Now().Add(time.Hour),
	}
	if zone != "" {
		e.List = dnsbl.ListNumber(zone)
	}
	if _, err := agent.Table.Apply(e, time.Now()); err != nil {
		t.Fatal(err)
	}
}

// linkTo returns the token in the reject message for an address.
func linkTo(agent *agenttest.Agent, addr string) string {
	return path.Base(agent.BlockedSenderPage.Link(netip.MustParseAddr(addr), time.Now().Add(time.Hour)))
}

func checkSender(t *testing.T, agent *agenttest.Agent, token, domain string) control.SenderCheck {
	t.Helper()
	c, err := agent.Server.CheckSender(t.Context(), token, domain)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// dnsblName returns the name that a DNSBL query for addr uses.
func dnsblName(t *testing.T, addr, zone string) string {
	return strings.NewReplacer("in-addr.arpa", zone, "ip6.arpa", zone).Replace(resolvetest.ReverseName(t, addr))
}

// newDNSBLAgent returns an agent that queries and enforces the given lists, and the DNS server that serves them.
func newDNSBLAgent(t *testing.T, zones ...string) (*agenttest.Agent, *resolvetest.Server) {
	t.Helper()
	n, r, _ := resolvetest.Serve(t)
	var lists []dnsbl.List
	numbers := []uint16{dnsbl.ListNumber("pbl.spamhaus.org")}
	for _, zone := range zones {
		l, err := dnsbl.NewList(strings.TrimPrefix(zone, accessKey+"."))
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(zone, accessKey) {
			l.KeyFile = filepath.Join(t.TempDir(), "key")
			if err := os.WriteFile(l.KeyFile, []byte(accessKey), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if len(l.Codes) == 0 {
			pattern, _ := dnsbl.ParsePattern("127.0.0.2")
			l.Codes = []dnsbl.Code{{Pattern: pattern, Points: 50}}
		}
		n.Set(dnsblName(t, "127.0.0.2", zone), "A", "127.0.0.2")
		n.Set("2.0.0.0.0.0.f.7.f.f.f.f."+strings.Repeat("0.", 20)+zone+".", "A", "127.0.0.2")
		lists, numbers = append(lists, l), append(numbers, dnsbl.ListNumber(l.Zone))
	}
	agent := newPageAgent(t, agenttest.Resolver(r), agenttest.Config(func(c *config.Config) { c.DNS.Lists = lists }))
	agent.RunLookups(t)
	agent.Table.SetRejectingLists(numbers, time.Now())
	return agent, n
}

func TestCheckSenderUsesIPv6AddressThatConnected(t *testing.T) {
	t.Parallel()
	const sender, neighbor = "2001:db8:1:2::25", "2001:db8:1:2::99"
	agent, n := newDNSBLAgent(t)
	n.Set(resolvetest.ReverseName(t, sender), "PTR", "mail.partner.example.")
	n.Set("mail.partner.example.", "AAAA", sender)
	n.Set("partner.example.", "TXT", `"v=spf1 ip6:`+sender+` -all"`)
	agent.ProcessDictionaryAttack(sender, 60)
	agent.Commit(t)
	for _, agent := range []*agenttest.Agent{agent, agent.Restart(t)} {
		visitor, err := agent.Server.AboutVisitor(netip.MustParseAddr(neighbor))
		if err != nil {
			t.Fatal(err)
		}
		for name, token := range map[string]string{"reject message": linkTo(agent, sender), "link to the /64": linkTo(agent, "2001:db8:1:2::"), "visitor": visitor.Link} {
			if c := checkSender(t, agent, token, "partner.example"); c.Address.String() != sender || c.RDNS != "verified" || c.SPF != "pass" || c.Helo != "h" {
				t.Errorf("%s: %+v", name, c)
			}
			if o, err := agent.Server.OwnBlock(token); err != nil || !o.Blocked || o.Source.String() != "2001:db8:1:2::/64" {
				t.Errorf("%s: %+v, %v", name, o, err)
			}
		}
	}
	if c := checkSender(t, agent, linkTo(agent, neighbor), "partner.example"); c.Address.String() != neighbor || c.RDNS != "none" || c.SPF != "fail" || c.Helo != "" {
		t.Errorf("reject message for another address: %+v", c)
	}
	addBlock(t, agent, "2001:db8:9:9::/64", block.Dictionary, "")
	if c := checkSender(t, agent, linkTo(agent, "2001:db8:9:9::"), "partner.example"); c.Address.IsValid() || c.RDNS != "" || c.SPF != "" {
		t.Errorf("a /64 without log lines: %+v", c)
	}
}

func TestCheckSenderLiftsOnlyBlockOfDelistedAddress(t *testing.T) {
	t.Parallel()
	const v4, v6, neighbor = "198.18.0.1", "2001:db8:1:2::25", "2001:db8:1:2::99"
	for name, x := range map[string]struct {
		sender    string
		blocks    [][2]string // prefixes and DNSBLs; without a DNSBL, the block is for a dictionary attack
		listed    [2]string   // address and DNSBL
		wantEnded bool
	}{
		"delisted":                {v6, [][2]string{{v6 + "/128", zenZone}}, [2]string{neighbor, zenZone}, true},
		"residential":             {v4, [][2]string{{v4 + "/32", "pbl.spamhaus.org"}}, [2]string{}, true},
		"on an unrelated list":    {v4, [][2]string{{v4 + "/32", zenZone}}, [2]string{v4, psblZone}, true},
		"still listed":            {v6, [][2]string{{v6 + "/128", zenZone}}, [2]string{v6, zenZone}, false},
		"clean neighbor":          {neighbor, [][2]string{{"2001:db8:1:2::/64", zenZone}}, [2]string{v6, zenZone}, false},
		"link to the /64":         {"2001:db8:1:2::", [][2]string{{"2001:db8:1:2::/64", zenZone}}, [2]string{v6, zenZone}, false},
		"clean /64 in a /48":      {neighbor, [][2]string{{"2001:db8:1::/48", zenZone}}, [2]string{"2001:db8:1:3::1", zenZone}, false},
		"blocked by second list":  {v4, [][2]string{{v4 + "/32", psblZone}, {v4 + "/32", zenZone}}, [2]string{v4, psblZone}, false},
		"blocked by first list":   {v4, [][2]string{{v4 + "/32", psblZone}, {v4 + "/32", zenZone}}, [2]string{v4, zenZone}, false},
		"blocked for an attack":   {v4, [][2]string{{v4 + "/32", zenZone}, {v4 + "/32", ""}}, [2]string{}, false},
		"in an attacking network": {v4, [][2]string{{"198.18.0.0/24", ""}, {v4 + "/32", zenZone}}, [2]string{}, false},
	} {
		t.Run(name, func(t *testing.T) {
			agent, n := newDNSBLAgent(t, zenZone, psblZone)
			if x.listed[0] != "" {
				n.Set(dnsblName(t, x.listed[0], x.listed[1]), "A", "127.0.0.2")
			}
			for _, b := range x.blocks {
				if b[1] == "" {
					addBlock(t, agent, b[0], block.Dictionary, "")
				} else {
					addBlock(t, agent, b[0], block.DNSBL, b[1])
				}
			}
			token := linkTo(agent, x.sender)
			if c := checkSender(t, agent, token, ""); c.Ended != x.wantEnded || agent.Drops(x.sender) == x.wantEnded {
				t.Errorf("%+v; dropped: %v", c, agent.Drops(x.sender))
			}
			if c := checkSender(t, agent, token, ""); c.Ended {
				t.Errorf("the cached result claims to have lifted a block: %+v", c)
			}
		})
	}
}

func TestCheckSenderSummarizesDNSBLsWithoutSecrets(t *testing.T) {
	t.Parallel()
	const sender, dqs, abusix, dnswl = "198.18.0.1", accessKey + ".zen.dq.spamhaus.net", accessKey + ".combined.mail.abusix.zone", "list.dnswl.org"
	type summary struct {
		lists                        int
		asked, otherList, incomplete bool
	}
	for name, x := range map[string]struct {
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
			agent, n := newDNSBLAgent(t, psblZone, x.zone)
			ctx := t.Context()
			query := dnsblName(t, sender, x.zone)
			n.Set(query, "TXT", `"see https://example.net/`+accessKey+`"`)
			if x.answer == "timeout" {
				n.DropQueries(query)
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, 50*time.Millisecond)
				defer cancel()
			} else {
				n.Set(query, "A", x.answer)
			}
			addBlock(t, agent, sender+"/32", block.DNSBL, dnsbl.ZoneWithoutKey(x.zone))
			c, err := agent.Server.CheckSender(ctx, linkTo(agent, sender), "")
			if got := (summary{len(c.Lists), c.Asked, c.OtherList, c.Incomplete}); err != nil || got != x.want || c.Ended != (x.answer == "") {
				t.Errorf("%+v, %v", c, err)
			}
			if text, _ := json.Marshal(c); strings.Contains(string(text), "secret") || strings.Contains(string(text), "abusix") {
				t.Errorf("the result reveals a zone: %s", text)
			}
		})
	}
}

// An SPF record that needs too many queries has no result, because the remaining terms might authorize the sender.
func TestCheckSenderLimitsSPFQueries(t *testing.T) {
	t.Parallel()
	for terms, want := range map[int]string{9: "fail", 10: ""} {
		agent, n := newDNSBLAgent(t)
		record := "v=spf1"
		for i := range terms {
			record += fmt.Sprintf(" mx:d%d.example", i)
			n.Set(fmt.Sprintf("d%d.example.", i), "MX", fmt.Sprintf("10 mx%d.example.", i))
			n.Set(fmt.Sprintf("mx%d.example.", i), "A", "192.0.2.1")
		}
		n.Set("partner.example.", "TXT", `"`+record+` -all"`)
		c := checkSender(t, agent, linkTo(agent, "198.18.0.1"), "partner.example")
		if queries := n.QueryCount(""); c.SPF != want || queries > 31 { // one query is for the PTR record
			t.Errorf("%d terms: result %q after %d queries, want %q", terms, c.SPF, queries, want)
		}
	}
}
