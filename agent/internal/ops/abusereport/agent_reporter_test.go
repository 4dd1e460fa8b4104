package abusereport_test

import (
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
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/internal/ops/abusereport"
)

// remoteServers is a fake mail server, AbuseIPDB and registry. It records what it receives.
type remoteServers struct {
	mu       sync.Mutex
	mails    []string
	requests []string // HTTP requests
	full     bool     // the mail server defers all recipients
}

func (o *remoteServers) NewSession(*smtp.Conn) (smtp.Session, error) { return o, nil }
func (o *remoteServers) Reset()                                      {}
func (o *remoteServers) Logout() error                               { return nil }
func (o *remoteServers) Mail(string, *smtp.MailOptions) error        { return nil }
func (o *remoteServers) Rcpt(string, *smtp.RcptOptions) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.full {
		return &smtp.SMTPError{Code: 452, Message: "Insufficient system storage"}
	}
	return nil
}

func (o *remoteServers) Data(r io.Reader) error {
	b, err := io.ReadAll(r)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mails = append(o.mails, string(b))
	return err
}

func (o *remoteServers) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_ = r.ParseForm() // a missing value fails the test
	o.mu.Lock()
	defer o.mu.Unlock()
	o.requests = append(o.requests, r.URL.Path+" "+r.Form.Encode())
	fmt.Fprint(w, `{"data":{"abuseConfidenceScore":87,"totalReports":35,"numDistinctUsers":12,"lastReportedAt":"2026-12-01T10:00:00+00:00"}}`)
}

const abuseKey = "q7secretq7secretq7"

// newReportingAgent returns an agent that sends abuse reports to servers on loopback. It changes package variables, so
// its callers cannot run in parallel.
func newReportingAgent(t *testing.T) (*agenttest.Agent, *remoteServers, *resolvetest.Server) {
	t.Helper()
	o := &remoteServers{}
	srv := httptest.NewServer(o)
	t.Cleanup(srv.Close)
	was := [2]string{abusereport.AbuseIPDBURL, abusereport.RDAPBootstrapURL}
	abusereport.AbuseIPDBURL = srv.URL
	abusereport.RDAPBootstrapURL = srv.URL
	t.Cleanup(func() {
		abusereport.AbuseIPDBURL = was[0]
		abusereport.RDAPBootstrapURL = was[1]
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	mails := smtp.NewServer(o)
	go func() { _ = mails.Serve(l) }() // ends with Close
	t.Cleanup(func() { mails.Close() })
	n, r, _ := resolvetest.Serve(t)
	keyFile := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(keyFile, []byte(abuseKey+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	agent := agenttest.New(t, agenttest.Resolver(r), agenttest.Config(func(c *config.Config) {
		c.Notify.SMTP = l.Addr().String()
		c.Report.From = "abuse@example.com"
		c.AbuseIPDB.Report, c.AbuseIPDB.KeyFile = true, keyFile
		c.DNS.OwnPrefixes = []netip.Prefix{netip.MustParsePrefix("198.18.5.0/24")}
	}))
	return agent, o, n
}

// guessUntilBlocked logs a dictionary attack from a that is long enough to get it blocked.
func guessUntilBlocked(t *testing.T, agent *agenttest.Agent, a string) {
	t.Helper()
	for i := range 20 {
		agent.ProcessSMTPD(fmt.Sprintf("NOQUEUE: reject: RCPT from host%d.secret.example[%s]:4711: 550 5.1.1 <secret%d@secret.example>: Recipient address rejected: User unknown in local recipient table; from=<s@example.net> to=<secret%d@secret.example> proto=ESMTP helo=<secret>", i, a, i, i))
	}
	if !agent.Drops(a) {
		t.Fatalf("%s is not blocked", a)
	}
}

// isConflict reports whether err has status 409, a hint, and words in its text.
func isConflict(err error, words string) bool {
	e, ok := err.(*control.Error)
	return ok && e.Status == http.StatusConflict && strings.Contains(e.Text, words) && e.Hint != ""
}

// An operator previews a report and sends that draft. A network gets one report a day, even across a restart.
func TestOneReportPerNetworkAndDay(t *testing.T) {
	agent, o, n := newReportingAgent(t)
	n.Set("1.0.18.198."+abusereport.ContactZone+".", "TXT", "desk@example.net")
	n.Set("99.0.18.198."+abusereport.ContactZone+".", "TXT", "desk@example.net")
	n.Set("2.0.18.198."+abusereport.ContactZone+".", "TXT", "desk@example.net")
	n.Set("77.0.18.198."+abusereport.ContactZone+".", "TXT", "another@example.net")
	guessUntilBlocked(t, agent, "198.18.0.1")
	guessUntilBlocked(t, agent, "198.18.0.99")
	guessUntilBlocked(t, agent, "198.18.0.77")
	guessUntilBlocked(t, agent, "198.18.1.1")
	r, err := agent.Server.WriteReport(t.Context(), netip.MustParseAddr("198.18.0.1"), "")
	if err != nil || r.To != "desk@example.net" || r.From != "abuse@example.com" || r.Earlier != "" || len(o.mails) > 0 {
		t.Fatalf("%v %+v", err, r)
	}
	for _, want := range []string{"198.18.0.1", "Port:    4711", "delivery attempts to unknown recipients", "198.18.0.99: ", "User unknown in local recipient table", "UTC"} {
		if !strings.Contains(strings.Join(r.Lines, "\n"), want) {
			t.Errorf("%q is not in the mail:\n%q", want, r.Lines)
		}
	}
	for _, other := range []string{"198.18.1.1", "198.18.0.77"} {
		if strings.Contains(strings.Join(r.Lines, "\n"), other) {
			t.Errorf("the mail names %s, which has another abuse contact: %q", other, r.Lines)
		}
	}
	o.full = true
	if _, err := agent.Server.SendReport(t.Context(), "root", r.Draft); err == nil || !strings.Contains(err.Error(), "452") {
		t.Errorf("SendReport with a full MTA returned %v, want a 452 error", err)
	}
	o.full = false
	sent, err := agent.Server.SendReport(t.Context(), "root", r.Draft)
	if err != nil || sent.Sent.IsZero() || len(o.mails) != 1 {
		t.Fatalf("%v %+v %v", err, sent, o.mails)
	}
	if strings.Contains(strings.ToLower(o.mails[0]), "secret") || !strings.Contains(o.mails[0], "\r\nTo: <desk@example.net>\r\n") {
		t.Errorf("%s", o.mails[0])
	}
	if _, err := agent.Server.SendReport(t.Context(), "root", r.Draft); !isConflict(err, "was already sent at") {
		t.Errorf("the draft was sent twice: %v", err)
	}
	agent.Commit(t)

	next := agent.Restart(t)
	guessUntilBlocked(t, next, "198.18.0.2")
	r, err = next.Server.WriteReport(t.Context(), netip.MustParseAddr("198.18.0.2"), "")
	if err != nil || !strings.Contains(r.Earlier, "198.18.0.0/24 was already sent") {
		t.Errorf("%v %+v", err, r)
	}
	if _, err := next.Server.SendReport(t.Context(), "root", r.Draft); !isConflict(err, "was already sent at") {
		t.Errorf("a second address of the network is reported: %v", err)
	}
	if r, err := next.Server.WriteReport(t.Context(), netip.MustParseAddr("198.18.0.1"), ""); err != nil || !strings.Contains(strings.Join(r.Lines, "\n"), "User unknown") {
		t.Errorf("the evidence is gone after a restart: %v\n%q", err, r.Lines)
	}
}

// A source is not reported if it is not blocked, is allowlisted or known, or if another node is responsible for it.
func TestIneligibleSourcesAreNotReported(t *testing.T) {
	agent, _, _ := newReportingAgent(t)
	now := time.Now()
	try := func(a, words string) {
		t.Helper()
		if _, err := agent.Server.WriteReport(t.Context(), netip.MustParseAddr(a), "desk@example.net"); !isConflict(err, words) {
			t.Errorf("%s: %v (%s)", a, err, hint.Of(err))
		}
	}
	try("198.18.0.1", "is not blocked")

	guessUntilBlocked(t, agent, "198.18.0.2")
	var office agenttest.MailLog // a client with logins is not reported
	office.Login(time.Now(), "anna@example.org", "198.18.9.1")
	agent.ProcessLog(&office)
	guessUntilBlocked(t, agent, "198.18.9.1")
	if _, err := agent.Server.Unblock("root", []netip.Prefix{netip.MustParsePrefix("198.18.0.2/32")}, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	try("198.18.0.2", "is not blocked")

	guessUntilBlocked(t, agent, "198.18.0.3")
	if _, err := agent.Server.Allow("root", netip.MustParsePrefix("198.18.0.3/32"), 0, true, ""); err != nil {
		t.Fatal(err)
	}
	try("198.18.0.3", "is not blocked")

	if _, err := agent.Server.Block("root", netip.MustParsePrefix("198.18.0.4/32"), time.Hour, false, "secret reason"); err != nil {
		t.Fatal(err)
	}
	try("198.18.0.4", "not enough local evidence")

	// Events before an unblock are not evidence for a later block, and neither is one mistyped address.
	guessUntilBlocked(t, agent, "198.18.0.8")
	if _, err := agent.Server.Unblock("root", []netip.Prefix{netip.MustParsePrefix("198.18.0.8/32")}, 0, ""); err != nil {
		t.Fatal(err)
	}
	agent.ProcessSMTPD("NOQUEUE: reject: RCPT from unknown[198.18.0.8]:4711: 550 5.1.1 <bbo@secret.example>: Recipient address rejected: User unknown in local recipient table; from=<s@example.net> to=<bbo@secret.example> proto=ESMTP helo=<h>")
	if _, err := agent.Server.Block("root", netip.MustParsePrefix("198.18.0.8/32"), time.Hour, false, ""); err != nil {
		t.Fatal(err)
	}
	try("198.18.0.8", "not enough local evidence")

	guessUntilBlocked(t, agent, "198.18.5.1")
	try("198.18.5.1", "one of your own IP addresses")
	try("10.1.2.3", "not a public IP address")

	guessUntilBlocked(t, agent, "198.18.0.5")
	agent.History.Senders.ImportLegacy(netip.MustParseAddr("198.18.0.5"), now, 10, now)
	try("198.18.0.5", "is a known client")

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
	try("198.18.0.6", "was first blocked by node mx0")
	guessUntilBlocked(t, agent, "198.18.0.7")
	try("198.18.0.7", "node mx0 is responsible for reports about 198.18.0.0/24")
	guessUntilBlocked(t, agent, "198.18.1.7")
	if _, err := agent.Server.WriteReport(t.Context(), netip.MustParseAddr("198.18.1.7"), "desk@example.net"); err != nil {
		t.Errorf("a network that no other node reports was rejected: %v", err)
	}

	agent.Commit(t)
	agent = agent.Restart(t, agenttest.Config(func(c *config.Config) { c.Report.From = "" }))
	try("198.18.0.7", "no sender address is configured")
}

// An attacker is reported once, with this host's evidence. A lookup shows the reports of others. No output contains the
// API key.
func TestAttackerIsReportedToAbuseIPDBOnce(t *testing.T) {
	agent, o, _ := newReportingAgent(t)
	guessUntilBlocked(t, agent, "198.18.0.1")
	guessUntilBlocked(t, agent, "198.18.0.2")
	if _, err := agent.Server.Unblock("root", []netip.Prefix{netip.MustParsePrefix("198.18.0.2/32")}, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	rateLimit := time.Now().Add(5 * time.Minute)
	for agent.AbuseReporter.Outbox.ProcessNext(t.Context(), rateLimit) {
	}
	if len(o.requests) != 1 || !strings.Contains(o.requests[0], "ip=198.18.0.1&") || !strings.Contains(o.requests[0], "categories=11&") || strings.Contains(o.requests[0], "secret") {
		t.Errorf("%v", o.requests)
	}
	l, err := agent.Server.Lookup(t.Context(), netip.MustParseAddr("198.18.0.1"))
	if err != nil || l.AbuseIPDB == nil || l.AbuseIPDB.Confidence != 87 || l.AbuseIPDB.Reporters != 12 {
		t.Errorf("%v %+v", err, l)
	}
	s := control.Status{}
	warnings := map[string]string{}
	agent.AbuseReporter.Status(&s, warnings)
	if s.AbuseIPDB == nil || s.AbuseIPDB.Sent != 1 || s.AbuseIPDB.Waiting != 0 || len(warnings) != 0 {
		t.Errorf("%+v %v", s.AbuseIPDB, warnings)
	}
	o.requests = nil
	agent.AbuseReporter.Outbox.ProcessNext(t.Context(), time.Now()) // clamps the time of the sent report to now
	if _, err := agent.Server.Unblock("root", []netip.Prefix{netip.MustParsePrefix("198.18.0.1/32")}, 0, "it was the printer"); err != nil {
		t.Fatal(err)
	}
	guessUntilBlocked(t, agent, "198.18.0.3")
	agent.Attachment.SwitchOff("root", "")
	guessUntilBlocked(t, agent, "198.18.0.4") // filtering is off, and 198.18.0.3 is still queued
	for agent.AbuseReporter.Outbox.ProcessNext(t.Context(), rateLimit.Add(time.Hour)) {
	}
	if len(o.requests) != 1 || o.requests[0] != "/clear-address ipAddress=198.18.0.1" {
		t.Errorf("requests after an unblock, with filtering off: %v", o.requests)
	}
	if b, _ := json.Marshal([]any{l, s, warnings, o.requests}); strings.Contains(string(b), abuseKey) {
		t.Errorf("the output contains the key: %s", b)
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
	a := entry("mx1", block.Block, block.Dictionary, time.Minute)
	b := entry("mx2", block.Block, block.Dictionary, time.Minute)
	manual := entry("mx3", block.Block, block.Manual, time.Hour)
	old := entry("mx4", block.Block, block.Trap, 2*time.Hour)
	clear := entry("mx5", block.Clear, block.NoCause, time.Hour)
	for _, c := range []struct {
		about []block.Entry
		want  string
	}{
		{nil, ""},
		{[]block.Entry{a, b}, "mx1"},
		{[]block.Entry{b, a, manual}, "mx1"},
		{[]block.Entry{a, old}, "mx4"},
		{[]block.Entry{old, clear, b}, "mx2"}, // the old block was removed manually
	} {
		if got := abusereport.FirstBlock(c.about, now).Origin; got != c.want {
			t.Errorf("%v: %s, want %s", c.about, got, c.want)
		}
	}
}
