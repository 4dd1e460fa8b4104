package integration_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-smtp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/ops/abusereport"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// remoteServers is a fake mail server, AbuseIPDB and registry. It records what it receives.
type remoteServers struct {
	mu       sync.Mutex
	mails    []string
	requests []string // HTTP requests
	full     bool     // the mail server defers all recipients
}

func (s *remoteServers) NewSession(*smtp.Conn) (smtp.Session, error) { return s, nil }
func (s *remoteServers) Reset()                                      {}
func (s *remoteServers) Logout() error                               { return nil }
func (s *remoteServers) Mail(string, *smtp.MailOptions) error        { return nil }

func (s *remoteServers) Rcpt(string, *smtp.RcptOptions) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.full {
		return &smtp.SMTPError{Code: 452, Message: "Insufficient system storage"}
	}
	return nil
}

func (s *remoteServers) Data(r io.Reader) error {
	b, err := io.ReadAll(r)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mails = append(s.mails, string(b))
	return err
}

func (s *remoteServers) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_ = r.ParseForm() // a missing value fails the test
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests = append(s.requests, r.URL.Path+" "+r.Form.Encode())
	fmt.Fprint(w, `{"data":{"abuseConfidenceScore":87,"totalReports":35,"numDistinctUsers":12,`+
		`"lastReportedAt":"2026-12-01T10:00:00+00:00"}}`)
}

const abuseKey = "q7secretq7secretq7"

// newReportingAgent returns an agent that sends abuse reports to servers on loopback. It changes package variables, so
// its callers cannot run in parallel.
func newReportingAgent(t *testing.T) (*agenttest.Agent, *remoteServers, *resolvetest.Server) {
	t.Helper()
	servers := &remoteServers{}
	srv := httptest.NewServer(servers)
	t.Cleanup(srv.Close)
	realAbuseIPDB := abusereport.AbuseIPDBURL
	realBootstrap := abusereport.RDAPBootstrapURL
	abusereport.AbuseIPDBURL = srv.URL
	abusereport.RDAPBootstrapURL = srv.URL
	t.Cleanup(func() {
		abusereport.AbuseIPDBURL = realAbuseIPDB
		abusereport.RDAPBootstrapURL = realBootstrap
	})

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	mails := smtp.NewServer(servers)
	go func() { _ = mails.Serve(l) }() // ends with Close
	t.Cleanup(func() { mails.Close() })

	dnsServer, resolver, _ := resolvetest.Serve(t)
	keyFile := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(keyFile, []byte(abuseKey+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Config(func(c *config.Config) {
		c.Notify.SMTP = l.Addr().String()
		c.Report.From = "abuse@example.com"
		c.AbuseIPDB.Report = true
		c.AbuseIPDB.KeyFile = keyFile
		c.DNS.OwnPrefixes = []netip.Prefix{netip.MustParsePrefix("198.18.5.0/24")}
	}))
	return agent, servers, dnsServer
}

// guessUntilBlocked logs a dictionary attack from a that is long enough to get it blocked.
func guessUntilBlocked(t *testing.T, agent *agenttest.Agent, a string) {
	t.Helper()
	guessAs(t, agent, "host.secret.example", a, 20)
}

// guessAs logs n unknown recipients from a client with the given name, and checks that it is blocked.
func guessAs(t *testing.T, agent *agenttest.Agent, name, a string, n int) {
	t.Helper()
	for i := range n {
		agent.ProcessSMTPD(fmt.Sprintf("NOQUEUE: reject: RCPT from %[3]s[%[2]s]:4711: 550 5.1.1 "+
			"<secret%[1]d@secret.example>: Recipient address rejected: User unknown in local recipient table; "+
			"from=<s@example.net> to=<secret%[1]d@secret.example> proto=ESMTP helo=<secret>", i, a, name))
	}
	if !agent.Drops(a) {
		t.Fatalf("%s is not blocked", a)
	}
}

// unblock unblocks an IPv4 address as an operator.
func unblock(t *testing.T, agent *agenttest.Agent, a string, hold time.Duration, reason string) {
	t.Helper()
	list := []netip.Prefix{netip.MustParsePrefix(a + "/32")}
	if _, err := agent.Server.Unblock("root", list, hold, reason); err != nil {
		t.Fatal(err)
	}
}

// isConflict reports whether err has status 409, a hint, and words in its text.
func isConflict(err error, words string) bool {
	e, ok := err.(*control.Error)
	return ok && e.Status == http.StatusConflict && strings.Contains(e.Text, words) && e.Hint != ""
}

// An operator previews a report and sends that draft. A network gets one report a day, even across a restart.
func TestOneReportPerNetworkAndDay(t *testing.T) {
	agent, servers, dnsServer := newReportingAgent(t)

	// Three attackers share a /24, but one of them has another abuse contact. The fourth is in another network.
	dnsServer.Set("1.0.18.198."+abusereport.ContactZone+".", "TXT", "desk@example.net")
	dnsServer.Set("99.0.18.198."+abusereport.ContactZone+".", "TXT", "desk@example.net")
	dnsServer.Set("2.0.18.198."+abusereport.ContactZone+".", "TXT", "desk@example.net")
	dnsServer.Set("77.0.18.198."+abusereport.ContactZone+".", "TXT", "another@example.net")
	guessUntilBlocked(t, agent, "198.18.0.1")
	guessUntilBlocked(t, agent, "198.18.0.99")
	guessUntilBlocked(t, agent, "198.18.0.77")
	guessUntilBlocked(t, agent, "198.18.1.1")

	// The preview names only the attackers with the same network and contact.
	report, err := agent.Server.WriteReport(t.Context(), netip.MustParseAddr("198.18.0.1"), "")
	if err != nil {
		t.Fatalf("WriteReport: %v", err)
	}
	if report.To != "desk@example.net" || report.From != "abuse@example.com" || report.Earlier != "" {
		t.Fatalf("WriteReport = %+v, want a first report from abuse@example.com to desk@example.net", report)
	}
	if len(servers.mails) > 0 {
		t.Fatalf("the preview sent %q, want no mail", servers.mails)
	}

	text := strings.Join(report.Lines, "\n")
	for _, want := range []string{
		"198.18.0.1", "Port:    4711", "delivery attempts to unknown recipients", "198.18.0.99: ",
		"User unknown in local recipient table", "UTC",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the mail lacks %q:\n%s", want, text)
		}
	}
	for _, other := range []string{"198.18.1.1", "198.18.0.77"} {
		if strings.Contains(text, other) {
			t.Errorf("the mail names %s, which has another abuse contact:\n%s", other, text)
		}
	}

	// A mail that the MTA defers does not count toward the limit.
	servers.full = true
	_, err = agent.Server.SendReport(t.Context(), "root", report.Draft)
	if err == nil || !strings.Contains(err.Error(), "452") {
		t.Errorf("SendReport with a full MTA returned %v, want a 452 error", err)
	}

	// Once the MTA accepts it, the draft cannot be sent again.
	servers.full = false
	sent, err := agent.Server.SendReport(t.Context(), "root", report.Draft)
	if err != nil {
		t.Fatalf("SendReport: %v", err)
	}
	if sent.Sent.IsZero() || len(servers.mails) != 1 {
		t.Fatalf("SendReport = %+v and sent %d mails, want the time of sending and one mail", sent, len(servers.mails))
	}
	mail := servers.mails[0]
	if strings.Contains(strings.ToLower(mail), "secret") {
		t.Errorf("got this mail, want one without local names:\n%s", mail)
	}
	if !strings.Contains(mail, "\r\nTo: <desk@example.net>\r\n") {
		t.Errorf("got this mail, want one to desk@example.net:\n%s", mail)
	}
	_, err = agent.Server.SendReport(t.Context(), "root", report.Draft)
	if !isConflict(err, "was already sent at") {
		t.Errorf("second SendReport of the draft = %v, want a conflict with the first", err)
	}
	agent.Commit(t)

	// The limit and the evidence survive a restart.
	next := agent.Restart(t)
	guessUntilBlocked(t, next, "198.18.0.2")
	report, err = next.Server.WriteReport(t.Context(), netip.MustParseAddr("198.18.0.2"), "")
	if err != nil || !strings.Contains(report.Earlier, "198.18.0.0/24 was already sent") {
		t.Errorf("WriteReport after a restart = %+v, %v, want a note about the earlier report", report, err)
	}
	if _, err := next.Server.SendReport(t.Context(), "root", report.Draft); !isConflict(err, "was already sent at") {
		t.Errorf("SendReport for a second address of the network = %v, want a conflict", err)
	}
	report, err = next.Server.WriteReport(t.Context(), netip.MustParseAddr("198.18.0.1"), "")
	if err != nil || !strings.Contains(strings.Join(report.Lines, "\n"), "User unknown") {
		t.Errorf("WriteReport after a restart = %q, %v, want the earlier evidence", report.Lines, err)
	}
}

// A source is not reported if it is not blocked, is allowlisted or known, or if another node is responsible for it.
func TestIneligibleSourcesAreNotReported(t *testing.T) {
	agent, _, _ := newReportingAgent(t)
	now := time.Now()

	wantConflict := func(a, words string) {
		t.Helper()
		_, err := agent.Server.WriteReport(t.Context(), netip.MustParseAddr(a), "desk@example.net")
		if !isConflict(err, words) {
			t.Errorf("WriteReport(%s) = %v (hint %q), want a conflict with %q and a hint", a, err, hint.Of(err), words)
		}
	}

	// It was never blocked.
	wantConflict("198.18.0.1", "is not blocked")

	// It was unblocked.
	guessUntilBlocked(t, agent, "198.18.0.2")
	var office agenttest.MailLog // a client with logins is not reported
	office.Login(time.Now(), "anna@example.org", "198.18.9.1")
	agent.ProcessLog(&office)
	guessUntilBlocked(t, agent, "198.18.9.1")
	unblock(t, agent, "198.18.0.2", time.Hour, "")
	wantConflict("198.18.0.2", "is not blocked")

	// It was allowlisted.
	guessUntilBlocked(t, agent, "198.18.0.3")
	if _, err := agent.Server.Allow("root", netip.MustParsePrefix("198.18.0.3/32"), 0, true, ""); err != nil {
		t.Fatal(err)
	}
	wantConflict("198.18.0.3", "is not blocked")

	// It was blocked manually, without any event in the log.
	manual := netip.MustParsePrefix("198.18.0.4/32")
	if _, err := agent.Server.Block("root", manual, time.Hour, false, "secret reason"); err != nil {
		t.Fatal(err)
	}
	wantConflict("198.18.0.4", "not enough local evidence")

	// Events before an unblock are not evidence for a later block, and neither is one mistyped address.
	guessUntilBlocked(t, agent, "198.18.0.8")
	unblock(t, agent, "198.18.0.8", 0, "")
	agent.ProcessSMTPD("NOQUEUE: reject: RCPT from unknown[198.18.0.8]:4711: 550 5.1.1 <bbo@secret.example>: " +
		"Recipient address rejected: User unknown in local recipient table; " +
		"from=<s@example.net> to=<bbo@secret.example> proto=ESMTP helo=<h>")
	if _, err := agent.Server.Block("root", netip.MustParsePrefix("198.18.0.8/32"), time.Hour, false, ""); err != nil {
		t.Fatal(err)
	}
	wantConflict("198.18.0.8", "not enough local evidence")

	// It is one of this site's addresses, or a private one.
	guessUntilBlocked(t, agent, "198.18.5.1")
	wantConflict("198.18.5.1", "one of your own IP addresses")
	wantConflict("10.1.2.3", "not a public IP address")

	// It is a known sender.
	guessUntilBlocked(t, agent, "198.18.0.5")
	for _, at := range []time.Time{now.AddDate(0, 0, -1), now} {
		delivery := maillog.Event{Kind: maillog.Delivered, Source: netip.MustParseAddr("198.18.0.5"), Time: at}
		agent.History.Senders.Observe(&delivery, now)
	}
	wantConflict("198.18.0.5", "is a known client")

	// Another node blocked it a minute earlier.
	guessUntilBlocked(t, agent, "198.18.0.6")
	other := block.New(block.Options{Origin: "mx0"})
	res, err := other.Apply(block.Entry{
		Prefix: netip.MustParsePrefix("198.18.0.6/32"),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  now.Add(time.Hour),
	}, now.Add(-time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := agent.Table.Merge(res.Entry, now); err != nil {
		t.Fatal(err)
	}
	wantConflict("198.18.0.6", "was first blocked by node mx0")

	// That node reports the whole network, but no other.
	guessUntilBlocked(t, agent, "198.18.0.7")
	wantConflict("198.18.0.7", "node mx0 is responsible for reports about 198.18.0.0/24")
	guessUntilBlocked(t, agent, "198.18.1.7")
	_, err = agent.Server.WriteReport(t.Context(), netip.MustParseAddr("198.18.1.7"), "desk@example.net")
	if err != nil {
		t.Errorf("a network that no other node reports was rejected: %v", err)
	}

	// The config lacks report.from.
	agent.Commit(t)
	agent = agent.Restart(t, agenttest.Config(func(c *config.Config) { c.Report.From = "" }))
	wantConflict("198.18.0.7", "no sender address is configured")
}

// An attacker is reported once, with this host's evidence. A lookup shows the reports of others. No output contains the
// API key.
func TestAttackerIsReportedToAbuseIPDBOnce(t *testing.T) {
	agent, servers, _ := newReportingAgent(t)
	guessAs(t, agent, "unknown", "198.18.0.1", 20)
	guessAs(t, agent, "unknown", "198.18.0.2", 20)
	unblock(t, agent, "198.18.0.2", time.Hour, "")

	later := time.Now().Add(5 * time.Minute)
	for agent.AbuseReporter.Outbox.ProcessNext(t.Context(), later) {
	}
	if len(servers.requests) != 1 {
		t.Fatalf("requests = %q, want one", servers.requests)
	}
	request := servers.requests[0]
	if !strings.Contains(request, "ip=198.18.0.1&") || !strings.Contains(request, "categories=11&") {
		t.Errorf("request = %q, want a report about 198.18.0.1 in category 11", request)
	}
	if strings.Contains(request, "secret") {
		t.Errorf("request = %q, want no local names in it", request)
	}

	lookup, err := agent.Server.Lookup(t.Context(), netip.MustParseAddr("198.18.0.1"))
	if err != nil {
		t.Fatalf("Lookup: %v", err)
	}
	if got := lookup.AbuseIPDB; got == nil || got.Confidence != 87 || got.Reporters != 12 {
		t.Errorf("score = %+v, want a confidence of 87 from 12 reporters", got)
	}

	s := control.Status{}
	warnings := map[string]string{}
	agent.AbuseReporter.Status(&s, warnings)
	if got := s.AbuseIPDB; got == nil || got.Sent != 1 || got.Waiting != 0 {
		t.Errorf("status = %+v, want one report sent and none waiting", got)
	}
	if len(warnings) != 0 {
		t.Errorf("warnings = %v, want none", warnings)
	}

	// An unblock withdraws the report. While filtering is off, nothing else is sent.
	servers.requests = nil
	agent.AbuseReporter.Outbox.ProcessNext(t.Context(), time.Now()) // clamps the time of the sent report to now
	unblock(t, agent, "198.18.0.1", 0, "it was the printer")
	guessAs(t, agent, "unknown", "198.18.0.3", 20)
	agent.Attachment.SwitchOff("root", "")
	guessAs(t, agent, "unknown", "198.18.0.4", 20) // filtering is off, and 198.18.0.3 is still queued
	for agent.AbuseReporter.Outbox.ProcessNext(t.Context(), later.Add(time.Hour)) {
	}
	if len(servers.requests) != 1 || servers.requests[0] != "/clear-address ipAddress=198.18.0.1" {
		t.Errorf("requests = %q, want only the withdrawal of 198.18.0.1", servers.requests)
	}

	output, _ := json.Marshal([]any{lookup, s, warnings, servers.requests})
	if strings.Contains(string(output), abuseKey) {
		t.Errorf("the output contains the key: %s", output)
	}
}

// All nodes agree on which of them reports a source, in any order of the entries.
func TestFirstBlockIsIndependentOfOrder(t *testing.T) {
	t.Parallel()
	now := time.Now()
	entry := func(origin string, kind block.Kind, cause block.Cause, ago time.Duration) block.Entry {
		return block.Entry{
			Origin: origin,
			Kind:   kind,
			Cause:  cause,
			Since:  now.Add(-ago),
			Stamp:  block.StampAt(now.Add(-ago)),
			Until:  now.Add(time.Hour),
		}
	}
	first := entry("mx1", block.Block, block.Dictionary, time.Minute)
	simultaneous := entry("mx2", block.Block, block.Dictionary, time.Minute)
	manual := entry("mx3", block.Block, block.Manual, time.Hour)
	old := entry("mx4", block.Block, block.Trap, 2*time.Hour)
	unblock := entry("mx5", block.Clear, block.NoCause, time.Hour)

	for _, tt := range []struct {
		about []block.Entry
		want  string
	}{
		{nil, ""},
		{[]block.Entry{first, simultaneous}, "mx1"},
		{[]block.Entry{simultaneous, first, manual}, "mx1"}, // a manual block does not count
		{[]block.Entry{first, old}, "mx4"},
		{[]block.Entry{old, unblock, simultaneous}, "mx2"}, // the old block was removed manually
	} {
		if got := abusereport.FirstBlock(tt.about, now).Origin; got != tt.want {
			t.Errorf("FirstBlock(%v) is from %q, want %q", tt.about, got, tt.want)
		}
	}
}

func TestClientsThatMayBeLegitimateAreNotReported(t *testing.T) {
	const client, name = "198.18.0.1", "mail.example.net"
	for title, tt := range map[string]struct {
		loggedName                        string
		misses                            int
		hasPTR, hasAddress, isKnownToPeer bool
		wantReports                       int
	}{
		"bot":                      {loggedName: "unknown", misses: 11, wantReports: 1},
		"bot with a false name":    {loggedName: "unknown", misses: 11, hasPTR: true, wantReports: 1},
		"name in the log":          {loggedName: name, misses: 11},
		"name only in DNS":         {loggedName: "unknown", misses: 11, hasPTR: true, hasAddress: true},
		"within a large allowance": {loggedName: name, misses: 900},
		"beyond that allowance":    {loggedName: name, misses: 1100, wantReports: 1},
		"known to a peer":          {loggedName: "unknown", misses: 11, isKnownToPeer: true},
	} {
		t.Run(title, func(t *testing.T) {
			agent, servers, dns := newReportingAgent(t)
			agent.AbuseReporter.IsKnownToPeer = func(context.Context, netip.Addr) bool { return tt.isKnownToPeer }
			if tt.hasPTR {
				dns.Set(resolvetest.ReverseName(t, client), "PTR", name+".")
			}
			if tt.hasAddress {
				dns.Set(name+".", "A", client)
			}

			guessAs(t, agent, tt.loggedName, client, tt.misses)
			agent.AbuseReporter.Outbox.ProcessNext(t.Context(), time.Now().Add(5*time.Minute))
			if len(servers.requests) != tt.wantReports {
				t.Errorf("requests = %q, want %d", servers.requests, tt.wantReports)
			}
		})
	}
}

func TestReportIsWithdrawnAfterReportingIsTurnedOff(t *testing.T) {
	agent, servers, _ := newReportingAgent(t)
	guessAs(t, agent, "unknown", "198.18.0.1", 20)
	agent.AbuseReporter.Outbox.ProcessNext(t.Context(), time.Now().Add(5*time.Minute))
	agent.AbuseReporter.Outbox.ProcessNext(t.Context(), time.Now()) // clamps the time of the sent report to now
	guessAs(t, agent, "unknown", "198.18.0.2", 20)
	agent.Commit(t)

	agent = agent.Restart(t, agenttest.Config(func(c *config.Config) { c.AbuseIPDB.Report = false }))
	if agent.AbuseReporter.Outbox == nil {
		t.Fatal("the agent has no outbox, want one for the withdrawal")
	}
	servers.requests = nil
	unblock(t, agent, "198.18.0.1", 0, "")
	guessAs(t, agent, "unknown", "198.18.0.3", 20)
	for agent.AbuseReporter.Outbox.ProcessNext(t.Context(), time.Now().Add(time.Hour)) {
	}

	if len(servers.requests) != 1 || servers.requests[0] != "/clear-address ipAddress=198.18.0.1" {
		t.Errorf("requests = %q, want only the withdrawal of 198.18.0.1", servers.requests)
	}
}

func TestSentReportSurvivesCrash(t *testing.T) {
	agent, _, _ := newReportingAgent(t)
	guessUntilBlocked(t, agent, "198.18.0.1")
	agent.Commit(t)
	send := func() error {
		source := netip.MustParseAddr("198.18.0.1")
		draft, err := agent.AbuseReporter.DraftReport(t.Context(), source, "abuse@example.net", time.Now())
		if err == nil {
			_, err = agent.AbuseReporter.Send(t.Context(), "root", draft.Draft, time.Now())
		}
		return err
	}
	if err := send(); err != nil {
		t.Fatal(err)
	}

	agent = agent.Restart(t)

	if err := send(); !isConflict(err, "already sent") {
		t.Errorf("a second report after the crash returned %v, want a conflict", err)
	}
}
