package api_test

import (
	"encoding/json"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"slices"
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

// newPageAgent returns an agent that has a page for blocked senders and no cluster.
func newPageAgent(t *testing.T, options ...agenttest.Option) *agenttest.Agent {
	t.Helper()
	page := agenttest.Config(func(c *config.Config) { c.BlockedPage = "https://mx.example.org/blocked/" })
	return agenttest.New(t, append(options, page)...)
}

// Each sample bounce gets the verdict in its "page:" header, or "unclear" without one. No DNS query is needed.
func TestReadMessageIdentifiesRejectingServer(t *testing.T) {
	t.Parallel()
	n, r, _ := resolvetest.Serve(t)
	n.Set("ours.example.", "MX", "10 mx1.ours.example.")
	n.Set("mx1.ours.example.", "A", "203.0.113.5")
	agent := newPageAgent(t, agenttest.Resolver(r), agenttest.Config(func(c *config.Config) {
		c.OwnDomains = []string{"ours.example"}
	}))
	if !agent.OwnMXs.Refresh(t.Context()) {
		t.Fatal("the MX was not found")
	}
	asked := n.QueryCount("")
	files, _ := filepath.Glob("../diagnose/testdata/texts/*.txt")
	verdicts := map[control.Verdict]int{}
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		head, text, _ := strings.Cut(string(b), "---\n")
		_, want, ok := strings.Cut(head, "page: ")
		if !ok {
			want = string(control.VerdictUnclear)
		}
		for _, form := range []string{text, strings.ReplaceAll(text, "\n", "\r\n"), "> " + strings.ReplaceAll(text, "\n", "\n> ")} {
			m, err := agent.Server.ReadMessage(form)
			if err != nil || string(m.Verdict) != strings.TrimSpace(want) || (m.By != "") != (m.Verdict == control.VerdictElsewhere) || (m.Reply != "") != (m.Verdict == control.VerdictReply) {
				t.Errorf("%s: %+v, %v, want %s", filepath.Base(f), m, err, want)
			}
			verdicts[m.Verdict]++
		}
	}
	if len(verdicts) != 5 {
		t.Errorf("got verdicts %v, want five different ones", verdicts)
	}
	if now := n.QueryCount(""); now != asked {
		t.Errorf("%d DNS queries, want none", now-asked)
	}
}

func TestReadMessageRecognizesDNSBLRejection(t *testing.T) {
	t.Parallel()
	n, r, _ := resolvetest.Serve(t)
	n.Set("ours.example.", "MX", "10 mx1.ours.example.")
	n.Set("mx1.ours.example.", "A", "203.0.113.5")
	agent := newPageAgent(t, agenttest.Resolver(r), agenttest.Config(func(c *config.Config) {
		c.OwnDomains = []string{"ours.example"}
	}))
	if !agent.OwnMXs.Refresh(t.Context()) {
		t.Fatal("the MX was not found")
	}
	const postfix = "554 5.7.1 Service unavailable; Client host [192.0.2.7] blocked using "
	for reply, want := range map[string]control.DNSBLOutcome{
		postfix + "bl.example.net":                                                                      control.DNSBLListed,
		postfix + accessKey + ".zen.dq.spamhaus.net":                                                    control.DNSBLListed,
		postfix + "secret1.Combined.Mail.Abusix.Zone":                                                   control.DNSBLListed,
		postfix + accessKey + "\n   .zen.dq.spamhaus.net":                                               control.DNSBLListed,
		"554 5.7.1 " + strings.Repeat("x ", 83) + "blocked using " + accessKey + ".zen.dq.spamhaus.net": control.DNSBLListed, // cut off within the key
		"550 rejected because 192.0.2.7 is in a black list at bl.example.net":                           control.DNSBLListed,
		"550 5.7.1 Rejected: 192.0.2.7 listed at bl.example.net":                                        control.DNSBLListed,
		"550 5.7.1 Error: your IP address is on an RBL":                                                 control.DNSBLListed,
		postfix + accessKey + ".zen.dq.spamhaus.net; Error: open resolver":                              control.DNSBLFailed,
		"554 5.7.1 The message contains a URL listed in dbl.spamhaus.org":                               "",
		"550 5.7.23 The host is not listed in the SPF record":                                           "",
		"450 4.2.0 <blocklist@ours.example>: Recipient address rejected: Greylisted in error":           "",
	} {
		m, err := agent.Server.ReadMessage("<sales@ours.example>: host mx1.ours.example[203.0.113.5] said: " + reply + " (in reply to RCPT TO command)\n")
		if err != nil || m.Verdict != control.VerdictReply || m.DNSBL != want || !strings.HasPrefix(m.Reply, reply[:12]) || strings.Contains(m.Reply, "secret") {
			t.Errorf("%s: %+v, %v; want %q", reply, m, err, want)
		}
	}
}

// The link in a bounce must be found even if a mail client has wrapped, quoted or encoded it.
func TestReadMessageFindsDelistingLinkInBounce(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	until := time.Now().Add(time.Hour)
	for _, source := range []string{"198.18.0.1", "2001:db8:1:2::7"} {
		link := agent.BlockedSenderPage.Link(netip.MustParseAddr(source), until)
		want := path.Base(link)
		bounce := "<sales@ours.example>: host mx1.ours.example[203.0.113.5] said: 450 4.7.1 mx1 has blocked mail from you; for help: " + link + " or postmaster@ours.example\n\nFrom: Jane <jane@partner.example>\n"
		for name, text := range map[string]string{
			"plain": bounce, "CRLF": strings.ReplaceAll(bounce, "\n", "\r\n"), "end": link, "full stop": "Look at " + link + ".", "quoted-printable": strings.ReplaceAll(bounce, link, link[:30]+"=\r\n"+link[30:]),
			"wrapped": strings.ReplaceAll(bounce, link, link[:35]+"\n    "+link[35:]), "quoted": strings.ReplaceAll(bounce, link, link[:35]+"\n> "+link[35:]),
			"two": "https://mx.example.org/blocked/AAAAAAAAAAAAAAAAAAAAAAAA " + link,
		} {
			m, err := agent.Server.ReadMessage(text)
			if err != nil || m.Verdict != control.VerdictLink || m.Link != want || strings.Contains(text, "From:") && m.Domain != "partner.example" {
				t.Errorf("%s, %s: %+v, %v", source, name, m, err)
			}
		}
	}
	if m, _ := newPageAgent(t).Server.ReadMessage(agent.BlockedSenderPage.Link(netip.MustParseAddr("198.18.0.1"), until)); m.Verdict == control.VerdictLink {
		t.Errorf("accepted a link from another site: %+v", m)
	}
}

// The policy reflects the config, but reveals no users, spamtraps, keys or allowlist entries.
func TestPolicyReflectsConfigWithoutSecrets(t *testing.T) {
	t.Parallel()
	keyFile := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(keyFile, []byte("secretkeysecretkeysecretke"), 0o600); err != nil {
		t.Fatal(err)
	}
	list := filepath.Join(t.TempDir(), "friends.txt")
	policy := func(text string) control.Policy {
		t.Helper()
		file := filepath.Join(t.TempDir(), "config.yaml")
		if err := os.WriteFile(file, []byte("blocked_page: https://mx.example.org/blocked/\n"+text), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := config.Read(file, true)
		if err != nil {
			t.Fatal(err)
		}
		agent := agenttest.New(t, agenttest.Config(func(to *config.Config) {
			c.StatePath = to.StatePath
			c.Socket = to.Socket
			c.Logs = to.Logs
			*to = *c
		}))
		p, err := agent.Server.Policy()
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	names := func(p control.Policy) (list []string) {
		for _, l := range p.Lists {
			list = append(list, l.Name)
			if !strings.HasPrefix(l.URL, "https://") {
				t.Errorf("%s has the URL %s, want https", l.Name, l.URL)
			}
		}
		return list
	}
	bare := policy("dns:\n  lists: []\n")
	if len(bare.Lists) > 0 || bare.OwnList || bare.Longer || bare.Reports || bare.Passes || bare.Spam != "" || bare.Contact != "" || bare.First != 72 || bare.Longest != 168 {
		t.Errorf("minimal config: %+v", bare)
	}
	whole := policy(`dry_run: true
traps: [hidden-trap@ours.example]
allow: [domain:friend.example, 198.51.100.77]
block: {for: 5h, max: 50h}
contact: postmaster@ours.example
report: {from: abuse@ours.example}
feeds: [spamhaus-drop, {name: private, url: "https://lists.partner.example/all?key=hidden"}, {name: local, file: ` + list + `}]
dns:
  lists:
  - psbl.surriel.com
  - {zone: zen.dq.spamhaus.net, key_file: ` + keyFile + `}
  - {zone: private-list.example, codes: {127.0.0.2: 10}}
`)
	if got := names(whole); !slices.Equal(got, []string{"PSBL", "Spamhaus"}) || !whole.OwnList || !whole.Longer || !whole.Reports || !whole.Passes ||
		whole.Spam != "abuse@ours.example" || whole.Contact != "postmaster@ours.example" || whole.First != 5 || whole.Longest != 50 {
		t.Errorf("full config: %+v", whole)
	}
	text, err := json.Marshal(whole)
	if err != nil {
		t.Fatal(err)
	}
	for _, secret := range []string{"trap", "hidden", "friend", "198.51.100", "secret", "private", "partner", "local", "points"} {
		if strings.Contains(string(text), secret) {
			t.Errorf("the policy reveals %q: %s", secret, text)
		}
	}
}

// A blocked sender sees its server's DNSBL listings and reverse DNS name. If a DNSBL caused the block and no longer
// lists the server, the block is removed.
func TestCheckSenderEndsBlockAfterDelisting(t *testing.T) {
	t.Parallel()
	n, r, _ := resolvetest.Serve(t)
	l, err := dnsbl.NewList("psbl.surriel.com")
	if err != nil {
		t.Fatal(err)
	}
	n.Set("2.0.0.127.psbl.surriel.com.", "A", "127.0.0.2")
	n.Set("1.0.18.198.psbl.surriel.com.", "A", "127.0.0.2")
	n.Set(resolvetest.ReverseName(t, "198.18.0.1"), "PTR", "mail.partner.example.")
	n.Set("mail.partner.example.", "A", "198.18.0.1")
	n.Set(resolvetest.ReverseName(t, "198.18.0.2"), "PTR", "elsewhere.partner.example.")
	n.Set("partner.example.", "TXT", `"v=spf1 ip4:198.18.0.1 -all"`)
	agent := newPageAgent(t, agenttest.Resolver(r), agenttest.Config(func(c *config.Config) {
		c.DNS.Lists = []dnsbl.List{l}
	}))
	agent.RunLookups(t)
	psbl := dnsbl.ListNumber("psbl.surriel.com")
	until := time.Now().Add(time.Hour)
	agent.Table.SetRejectingLists([]uint16{psbl}, time.Now()) // blocks from this DNSBL are otherwise not enforced
	check := func(source, domain string, cause block.Cause, by uint16) control.SenderCheck {
		t.Helper()
		a := netip.MustParseAddr(source)
		e := block.Entry{
			Prefix: netip.PrefixFrom(a, 32),
			Kind:   block.Block,
			Cause:  cause,
			Scope:  block.ScopeMX,
			Until:  until,
			List:   by,
		}
		if _, err := agent.Table.Apply(e, time.Now()); err != nil {
			t.Fatal(err)
		}
		c, err := agent.Server.CheckSender(t.Context(), path.Base(agent.BlockedSenderPage.Link(a, until)), domain)
		if err != nil {
			t.Fatal(err)
		}
		if drops := agent.Table.Decide(e.Prefix, time.Now()).Drop; drops == c.Ended {
			t.Errorf("%s is dropped: %v, %+v", source, drops, c)
		}
		return c
	}
	listed := check("198.18.0.1", "partner.example", block.DNSBL, psbl)
	if len(listed.Lists) != 1 || listed.Lists[0].Name != "PSBL" || listed.RDNS != "verified" || listed.Name != "mail.partner.example" || listed.SPF != "pass" || listed.Ended {
		t.Errorf("a listed sender: %+v", listed)
	}
	if c := check("198.18.0.2", "partner.example", block.DNSBL, psbl); len(c.Lists) != 0 || !c.Asked || c.RDNS != "mismatch" || c.SPF != "fail" || !c.Ended {
		t.Errorf("delisted sender: %+v", c)
	}
	if c := check("198.18.0.3", "<evil>", block.Dictionary, 0); c.RDNS != "none" || c.SPF != "" || c.Domain != "" || c.Ended {
		t.Errorf("sender blocked for a dictionary attack: %+v", c)
	}
	asked := n.QueryCount("")
	if again, err := agent.Server.CheckSender(t.Context(), path.Base(agent.BlockedSenderPage.Link(netip.MustParseAddr("198.18.0.1"), until)), ""); err != nil || len(again.Lists) != 1 || n.QueryCount("") != asked {
		t.Errorf("the second check: %+v, %v, and %d queries", again, err, n.QueryCount("")-asked)
	}
}

func TestOnlyBlockedVisitorGetsLink(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	for _, source := range []string{"198.18.0.1/32", "2001:db8:1:2::/64"} {
		if _, err := agent.Table.Apply(block.Entry{Prefix: netip.MustParsePrefix(source), Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: time.Now().Add(time.Hour)}, time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	for from, blocked := range map[string]bool{"198.18.0.1": true, "2001:db8:1:2::99": true, "198.18.0.2": false, "2001:db8:1:3::1": false} {
		v, err := agent.Server.AboutVisitor(netip.MustParseAddr(from))
		if err != nil || v.Blocked != blocked || (v.Link != "") != blocked {
			t.Errorf("%s: %+v, %v", from, v, err)
		}
		if o, err := agent.Server.OwnBlock(v.Link); blocked && (err != nil || o.Source != v.Source || !o.Blocked) {
			t.Errorf("the link of %s: %+v, %v", from, o, err)
		}
	}
}
