package api_test

import (
	"net/netip"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
)

// newSiteAgent returns an agent with a page for blocked senders that has found the MX of its domain, ours.example.
func newSiteAgent(t *testing.T) (*agenttest.Agent, *resolvetest.Server) {
	t.Helper()
	dns, resolver, _ := resolvetest.Serve(t)
	dns.Set("ours.example.", "MX", "10 mx1.ours.example.")
	dns.Set("mx1.ours.example.", "A", "203.0.113.5")

	agent := newPageAgent(t, agenttest.Resolver(resolver), agenttest.Config(func(c *config.Config) {
		c.OwnDomains = []string{"ours.example"}
	}))
	if !agent.OwnMXs.Refresh(t.Context()) {
		t.Fatal("the MX was not found")
	}
	return agent, dns
}

func readMessage(t *testing.T, agent *agenttest.Agent, text string) control.MessageAnswer {
	t.Helper()
	answer, err := agent.Server.ReadMessage(text)
	if err != nil {
		t.Fatalf("ReadMessage(%.60q): %v", text, err)
	}
	return answer
}

// readSampleBounce returns the text of a sample file, and the verdict that its header expects.
func readSampleBounce(t *testing.T, file string) (text string, want control.Verdict) {
	t.Helper()
	sample, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	header, text, _ := strings.Cut(string(sample), "---\n")
	if _, value, ok := strings.Cut(header, "page: "); ok {
		return text, control.Verdict(strings.TrimSpace(value))
	}
	return text, control.VerdictUnclear
}

// Each sample bounce gets the verdict in its "page:" header, or "unclear" without one. No DNS query is needed.
func TestReadMessageIdentifiesRejectingServer(t *testing.T) {
	t.Parallel()
	agent, dns := newSiteAgent(t)
	queriesBefore := dns.QueryCount("")

	files, _ := filepath.Glob("../ops/diagnose/testdata/texts/*.txt")
	verdicts := map[control.Verdict]int{}
	for _, file := range files {
		text, want := readSampleBounce(t, file)

		for form, text := range map[string]string{
			"plain":  text,
			"CRLF":   strings.ReplaceAll(text, "\n", "\r\n"),
			"quoted": "> " + strings.ReplaceAll(text, "\n", "\n> "),
		} {
			got := readMessage(t, agent, text)
			verdicts[got.Verdict]++

			what := filepath.Base(file) + ", " + form
			wantEqual(t, what+": verdict", got.Verdict, want)
			wantEqual(t, what+": names the rejecting host", got.By != "", want == control.VerdictElsewhere)
			wantEqual(t, what+": quotes the reply", got.Reply != "", want == control.VerdictReply)
		}
	}

	if len(verdicts) != 5 {
		t.Errorf("got verdicts %v, want each of silent, elsewhere, nobody, reply and unclear", verdicts)
	}
	if n := dns.QueryCount("") - queriesBefore; n != 0 {
		t.Errorf("%d DNS queries, want none", n)
	}
}

// bounceIntro precedes the SMTP reply in a bounce from Postfix about mail to the site.
const bounceIntro = "<sales@ours.example>: host mx1.ours.example[203.0.113.5] said: "

func TestReadMessageRecognizesDNSBLRejection(t *testing.T) {
	t.Parallel()
	agent, _ := newSiteAgent(t)

	const postfix = "554 5.7.1 Service unavailable; Client host [192.0.2.7] blocked using "
	const keyedZone = accessKey + ".zen.dq.spamhaus.net"
	for _, tt := range []struct {
		reply string
		want  control.DNSBLOutcome
	}{
		{postfix + "bl.example.net", control.DNSBLListed},
		{postfix + keyedZone, control.DNSBLListed},
		{postfix + "secret1.Combined.Mail.Abusix.Zone", control.DNSBLListed},
		{postfix + accessKey + "\n   .zen.dq.spamhaus.net", control.DNSBLListed},
		// This reply is so long that it is cut off within the key.
		{"554 5.7.1 " + strings.Repeat("x ", 83) + "blocked using " + keyedZone, control.DNSBLListed},
		{"550 rejected because 192.0.2.7 is in a black list at bl.example.net", control.DNSBLListed},
		{"550 5.7.1 Rejected: 192.0.2.7 listed at bl.example.net", control.DNSBLListed},
		{"550 5.7.1 Error: your IP address is on an RBL", control.DNSBLListed},

		{postfix + keyedZone + "; Error: open resolver", control.DNSBLFailed},

		{"554 5.7.1 The message contains a URL listed in dbl.spamhaus.org", ""},
		{"550 5.7.23 The host is not listed in the SPF record", ""},
		{"450 4.2.0 <blocklist@ours.example>: Recipient address rejected: Greylisted in error", ""},
	} {
		got := readMessage(t, agent, bounceIntro+tt.reply+" (in reply to RCPT TO command)\n")

		wantEqual(t, tt.reply+": verdict", got.Verdict, control.VerdictReply)
		wantEqual(t, tt.reply+": DNSBL outcome", got.DNSBL, tt.want)
		if start := tt.reply[:12]; !strings.HasPrefix(got.Reply, start) {
			t.Errorf("ReadMessage(%q) quotes %q, want it to start with %q", tt.reply, got.Reply, start)
		}
		if strings.Contains(got.Reply, "secret") { // part of every access key
			t.Errorf("ReadMessage(%q) quotes %q, want no access key", tt.reply, got.Reply)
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
		bounce := bounceIntro + "450 4.7.1 mx1 has blocked mail from you; for help: " + link +
			" or postmaster@ours.example\n\nFrom: Jane <jane@partner.example>\n"

		for name, text := range map[string]string{
			"plain":            bounce,
			"CRLF":             strings.ReplaceAll(bounce, "\n", "\r\n"),
			"end":              link,
			"full stop":        "Look at " + link + ".",
			"quoted-printable": strings.ReplaceAll(bounce, link, link[:30]+"=\r\n"+link[30:]),
			"wrapped":          strings.ReplaceAll(bounce, link, link[:35]+"\n    "+link[35:]),
			"quoted":           strings.ReplaceAll(bounce, link, link[:35]+"\n> "+link[35:]),
			"two":              "https://mx.example.org/blocked/AAAAAAAAAAAAAAAAAAAAAAAA " + link,
		} {
			got := readMessage(t, agent, text)
			if got.Verdict != control.VerdictLink || got.Link != want {
				t.Errorf("%s, %s: ReadMessage = %+v, want the link %s", source, name, got, want)
			}
			if strings.Contains(text, "From:") && got.Domain != "partner.example" {
				t.Errorf("%s, %s: domain = %q, want partner.example", source, name, got.Domain)
			}
		}
	}
}

func TestReadMessageIgnoresLinkOfAnotherSite(t *testing.T) {
	t.Parallel()
	ours := newPageAgent(t)
	other := newPageAgent(t)
	link := other.BlockedSenderPage.Link(netip.MustParseAddr("198.18.0.1"), time.Now().Add(time.Hour))

	if got := readMessage(t, ours, link); got.Verdict == control.VerdictLink {
		t.Errorf("ReadMessage of a link from another site = %+v, want another verdict", got)
	}
}

func TestSendersInFindsEveryIntactLink(t *testing.T) {
	t.Parallel()
	page := newPageAgent(t).BlockedSenderPage
	const v4, v6 = "198.18.0.1", "2001:db8:1:2::25"
	link := page.Link(netip.MustParseAddr(v4), time.Now().Add(time.Hour))
	expired := page.Link(netip.MustParseAddr(v6), time.Now().AddDate(0, -1, 0))
	scanned := "https://scanner.example/?url=" + url.QueryEscape(link) + "&id=1"
	foreign := newPageAgent(t).BlockedSenderPage.Link(netip.MustParseAddr(v4), time.Time{})

	for name, tt := range map[string]struct {
		text string
		want []string
	}{
		"two senders":        {link + " and " + expired + ", again " + link, []string{v4, v6}},
		"long thread":        {strings.Repeat("> Run curl "+pageURL+"\n", 20) + link, []string{v4}},
		"link scanner":       {scanned, []string{v4}},
		"lower-case escapes": {strings.NewReplacer("%3A", "%3a", "%2F", "%2f").Replace(scanned), []string{v4}},
		"wrapped in escape":  {strings.Replace(scanned, "%2F", "%=\n2F", 1), []string{v4}},
		"truncated":          {link[:len(link)-1], nil},
		"another key":        {foreign, nil},
		"no link":            {pageURL, nil},
	} {
		var got []string
		for _, sender := range page.SendersIn(tt.text) {
			got = append(got, sender.Addr().String())
		}
		wantEqual(t, name, got, tt.want)
	}

	wantEqual(t, "senders without a page", len(agenttest.New(t).BlockedSenderPage.SendersIn(link)), 0)
}

// The MX of a hosting company is often in none of the domains for which it receives mail.
func TestReadMessageKnowsMXWithNameOfNode(t *testing.T) {
	t.Parallel()
	dns, resolver, _ := resolvetest.Serve(t)
	agent := newPageAgent(t, agenttest.Resolver(resolver), agenttest.Config(func(c *config.Config) {
		c.OwnDomains = []string{"customer.example"}
	}))
	dns.Set("customer.example.", "MX", "10 "+agent.Node+".")
	dns.Set(agent.Node+".", "A", "203.0.113.5")
	agent.OwnMXs.Refresh(t.Context())

	got := readMessage(t, agent, "Remote Server at 203.0.113.5 returned '550 5.7.1 Access denied'")
	wantEqual(t, "verdict", got.Verdict, control.VerdictReply)
}
