package daemon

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
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/internal/ops/abusereport"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
)

// outsiders are all whom the agent may write to: a mail server, AbuseIPDB and the registries. They keep what they get.
type outsiders struct {
	mu    sync.Mutex
	mails []string
	asked []string // requests by HTTP
	full  bool     // the mail server takes nothing
}

func (o *outsiders) NewSession(*smtp.Conn) (smtp.Session, error) { return o, nil }
func (o *outsiders) Reset()                                      {}
func (o *outsiders) Logout() error                               { return nil }
func (o *outsiders) Mail(string, *smtp.MailOptions) error        { return nil }
func (o *outsiders) Rcpt(string, *smtp.RcptOptions) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.full {
		return &smtp.SMTPError{Code: 452, Message: "Insufficient system storage"}
	}
	return nil
}

func (o *outsiders) Data(r io.Reader) error {
	b, err := io.ReadAll(r)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mails = append(o.mails, string(b))
	return err
}

func (o *outsiders) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_ = r.ParseForm() // what is missing fails the test
	o.mu.Lock()
	defer o.mu.Unlock()
	o.asked = append(o.asked, r.URL.Path+" "+r.Form.Encode())
	fmt.Fprint(w, `{"data":{"abuseConfidenceScore":87,"totalReports":35,"numDistinctUsers":12,"lastReportedAt":"2026-12-01T10:00:00+00:00"}}`)
}

const abuseKey = "q7secretq7secretq7"

// reporting is an agent with an abuse desk, whose outsiders are on loopback.
func reporting(t *testing.T) (*agent, *outsiders, *resolvetest.Names) {
	t.Helper()
	o := &outsiders{}
	srv := httptest.NewServer(o)
	t.Cleanup(srv.Close)
	was := [2]string{abusereport.AbuseIPDBURL, abusereport.RegistryURLs}
	abusereport.AbuseIPDBURL, abusereport.RegistryURLs = srv.URL, srv.URL
	t.Cleanup(func() { abusereport.AbuseIPDBURL, abusereport.RegistryURLs = was[0], was[1] })
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	mails := smtp.NewServer(o)
	go func() { _ = mails.Serve(l) }() // ends with Close
	t.Cleanup(func() { mails.Close() })
	n, r, _ := resolvetest.Serve(t)
	d := openTrapped(t, t.TempDir())
	d.Resolver = r
	d.Config.Notify.SMTP = l.Addr().String()
	d.Config.Report.From = "abuse@example.com"
	d.Config.AbuseIPDB.Report = true
	d.Config.AbuseIPDB.KeyFile = filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(d.Config.AbuseIPDB.KeyFile, []byte(abuseKey+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if d.Reporter, err = d.NewReporter(); err != nil {
		t.Fatal(err)
	}
	return d, o, n
}

// guess lets a source guess recipients until it is blocked.
func guess(t *testing.T, d *agent, a string) {
	t.Helper()
	for i := range 20 {
		d.readLine(fmt.Sprintf("NOQUEUE: reject: RCPT from host%d.secret.example[%s]:4711: 550 5.1.1 <secret%d@secret.example>: Recipient address rejected: User unknown in local recipient table; from=<s@example.net> to=<secret%d@secret.example> proto=ESMTP helo=<secret>", i, a, i, i))
	}
	if !drops(d, a) {
		t.Fatalf("%s is not blocked", a)
	}
}

// refused says whether a request is refused with these words, and a hint.
func refused(err error, words string) bool {
	e, ok := err.(*control.Error)
	return ok && e.Status == http.StatusConflict && strings.Contains(e.Text, words) && e.Hint != ""
}

// TestReport: a person reads the mail about an attacker, and sends what he has read. The network gets one mail a day, also after a restart.
func TestReport(t *testing.T) {
	d, o, n := reporting(t)
	n.Set("1.0.18.198."+abusereport.Zone+".", "TXT", "desk@example.net")
	n.Set("99.0.18.198."+abusereport.Zone+".", "TXT", "desk@example.net")
	n.Set("2.0.18.198."+abusereport.Zone+".", "TXT", "desk@example.net")
	n.Set("77.0.18.198."+abusereport.Zone+".", "TXT", "another@example.net")
	guess(t, d, "198.18.0.1")
	guess(t, d, "198.18.0.99")
	guess(t, d, "198.18.0.77")
	guess(t, d, "198.18.1.1")
	desk := api.New(d.Office, nil, nil)
	r, err := desk.WriteReport(t.Context(), netip.MustParseAddr("198.18.0.1"), "")
	if err != nil || r.To != "desk@example.net" || r.From != "abuse@example.com" || r.Earlier != "" || len(o.mails) > 0 {
		t.Fatalf("%v %+v", err, r)
	}
	for _, want := range []string{"198.18.0.1", "Port:    4711", "messages to mailboxes that take no mail", "198.18.0.99: ", "User unknown in local recipient table", "UTC"} {
		if !strings.Contains(strings.Join(r.Lines, "\n"), want) {
			t.Errorf("%q is not in the mail:\n%q", want, r.Lines)
		}
	}
	for _, other := range []string{"198.18.1.1", "198.18.0.77"} {
		if strings.Contains(strings.Join(r.Lines, "\n"), other) {
			t.Errorf("the mail tells of %s, which has another desk: %q", other, r.Lines)
		}
	}
	o.full = true
	if _, err := desk.SendReport(t.Context(), "root", r.Draft); err == nil || !strings.Contains(err.Error(), "452") {
		t.Errorf("the mail server is full: %v", err)
	}
	o.full = false
	sent, err := desk.SendReport(t.Context(), "root", r.Draft)
	if err != nil || sent.Sent.IsZero() || len(o.mails) != 1 {
		t.Fatalf("%v %+v %v", err, sent, o.mails)
	}
	if strings.Contains(strings.ToLower(o.mails[0]), "secret") || !strings.Contains(o.mails[0], "\r\nTo: <desk@example.net>\r\n") {
		t.Errorf("%s", o.mails[0])
	}
	if _, err := desk.SendReport(t.Context(), "root", r.Draft); !refused(err, "got a mail at") {
		t.Errorf("it is sent twice: %v", err)
	}
	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}

	next := d.onDisk(t)
	next.Config, next.Resolver = d.Config, d.Resolver
	if next.Reporter, err = next.NewReporter(); err != nil {
		t.Fatal(err)
	}
	guess(t, next, "198.18.0.2")
	r, err = api.New(next.Office, nil, nil).WriteReport(t.Context(), netip.MustParseAddr("198.18.0.2"), "")
	if err != nil || !strings.Contains(r.Earlier, "198.18.0.0/24 got a mail") {
		t.Errorf("%v %+v", err, r)
	}
	if _, err := api.New(next.Office, nil, nil).SendReport(t.Context(), "root", r.Draft); !refused(err, "got a mail at") {
		t.Errorf("its neighbour is reported, too: %v", err)
	}
	if r, err := api.New(next.Office, nil, nil).WriteReport(t.Context(), netip.MustParseAddr("198.18.0.1"), ""); err != nil || !strings.Contains(strings.Join(r.Lines, "\n"), "User unknown") {
		t.Errorf("the evidence is gone after a restart: %v\n%q", err, r.Lines)
	}
}

// TestWhoIsNotReported: nobody hears of a source that is not blocked, allowed, known, or the business of another member.
func TestWhoIsNotReported(t *testing.T) {
	d, _, _ := reporting(t)
	desk := api.New(d.Office, nil, nil)
	now := time.Now()
	try := func(a, words string) {
		t.Helper()
		if _, err := desk.WriteReport(t.Context(), netip.MustParseAddr(a), "desk@example.net"); !refused(err, words) {
			t.Errorf("%s: %v (%s)", a, err, hint.Of(err))
		}
	}
	try("198.18.0.1", "is not blocked")

	guess(t, d, "198.18.0.2")
	if _, err := desk.Unblock("root", []netip.Prefix{netip.MustParsePrefix("198.18.0.2/32")}, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	try("198.18.0.2", "is not blocked")

	guess(t, d, "198.18.0.3")
	if _, err := desk.Allow("root", netip.MustParsePrefix("198.18.0.3/32"), 0, true, ""); err != nil {
		t.Fatal(err)
	}
	try("198.18.0.3", "is not blocked")

	if _, err := desk.Block("root", netip.MustParsePrefix("198.18.0.4/32"), time.Hour, false, "secret reason"); err != nil {
		t.Fatal(err)
	}
	try("198.18.0.4", "too little evidence of our own")

	// What a person has undone is no evidence for a later block, and nor is one mistyped address.
	guess(t, d, "198.18.0.8")
	if _, err := desk.Unblock("root", []netip.Prefix{netip.MustParsePrefix("198.18.0.8/32")}, 0, ""); err != nil {
		t.Fatal(err)
	}
	d.readLine("NOQUEUE: reject: RCPT from unknown[198.18.0.8]:4711: 550 5.1.1 <bbo@secret.example>: Recipient address rejected: User unknown in local recipient table; from=<s@example.net> to=<bbo@secret.example> proto=ESMTP helo=<h>")
	if _, err := desk.Block("root", netip.MustParsePrefix("198.18.0.8/32"), time.Hour, false, ""); err != nil {
		t.Fatal(err)
	}
	try("198.18.0.8", "too little evidence of our own")

	d.Config.DNS.Own = []netip.Prefix{netip.MustParsePrefix("198.18.5.0/24")}
	guess(t, d, "198.18.5.1")
	try("198.18.5.1", "one of your own addresses")
	try("10.1.2.3", "no address of the Internet")

	guess(t, d, "198.18.0.5")
	d.Known.Assume(netip.MustParseAddr("198.18.0.5"), now, 10, now)
	try("198.18.0.5", "is a known sender")

	guess(t, d, "198.18.0.6")
	other := block.New(block.Options{Origin: "mx0"})
	res, err := other.Apply(block.Entry{
		Prefix: netip.MustParsePrefix("198.18.0.6/32"), Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX,
		Until: now.Add(time.Hour),
	}, now.Add(-time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.Table.Merge(res.Entry, now); err != nil {
		t.Fatal(err)
	}
	try("198.18.0.6", "was blocked by mx0 first")
	guess(t, d, "198.18.0.7")
	try("198.18.0.7", "mx0 writes to the network 198.18.0.0/24")
	guess(t, d, "198.18.1.7")
	if _, err := desk.WriteReport(t.Context(), netip.MustParseAddr("198.18.1.7"), "desk@example.net"); err != nil {
		t.Errorf("nobody else writes to this network: %v", err)
	}

	d.Reporter.From.Address = ""
	try("198.18.0.7", "nobody would read the answer")
}

// TestAbuseIPDB: an attacker is reported once, with what this host saw; lookup shows what others say; and no text has the key.
func TestAbuseIPDB(t *testing.T) {
	d, o, _ := reporting(t)
	guess(t, d, "198.18.0.1")
	guess(t, d, "198.18.0.2")
	desk := api.New(d.Office, nil, nil)
	if _, err := desk.Unblock("root", []netip.Prefix{netip.MustParsePrefix("198.18.0.2/32")}, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	later := time.Now().Add(5 * time.Minute)
	for d.Reporter.Outbox.Step(t.Context(), later) {
	}
	if len(o.asked) != 1 || !strings.Contains(o.asked[0], "ip=198.18.0.1&") || !strings.Contains(o.asked[0], "categories=11&") || strings.Contains(o.asked[0], "secret") {
		t.Errorf("%v", o.asked)
	}
	d.OpenNeverBlock()
	d.Lists = pipeline.NewDNSLists(d.Pipeline, d.Resolver)
	l, err := desk.Lookup(t.Context(), netip.MustParseAddr("198.18.0.1"))
	if err != nil || l.AbuseIPDB == nil || l.AbuseIPDB.Confidence != 87 || l.AbuseIPDB.Reporters != 12 {
		t.Errorf("%v %+v", err, l)
	}
	s := control.Status{}
	warnings := map[string]string{}
	d.Reporter.Status(&s, warnings)
	if s.AbuseIPDB == nil || s.AbuseIPDB.Sent != 1 || s.AbuseIPDB.Waiting != 0 || len(warnings) != 0 {
		t.Errorf("%+v %v", s.AbuseIPDB, warnings)
	}
	o.asked = nil
	d.Reporter.Outbox.Step(t.Context(), time.Now()) // the report was not sent later than now
	if _, err := desk.Unblock("root", []netip.Prefix{netip.MustParsePrefix("198.18.0.1/32")}, 0, "it was the printer"); err != nil {
		t.Fatal(err)
	}
	guess(t, d, "198.18.0.3")
	d.Power.SwitchOff("root", "")
	guess(t, d, "198.18.0.4") // the shield is off, and 198.18.0.3 still waits
	for d.Reporter.Outbox.Step(t.Context(), later.Add(time.Hour)) {
	}
	if len(o.asked) != 1 || o.asked[0] != "/clear-address ipAddress=198.18.0.1" {
		t.Errorf("a person has let the source in, and the shield is off: %v", o.asked)
	}
	if b, _ := json.Marshal([]any{l, s, warnings, o.asked}); strings.Contains(string(b), abuseKey) {
		t.Errorf("the key: %s", b)
	}
}

// TestFirstBlock: all members find the same one who reports a source, whatever the order of the entries.
func TestFirstBlock(t *testing.T) {
	now := time.Now()
	entry := func(origin string, kind block.Kind, cause block.Cause, ago time.Duration) block.Entry {
		return block.Entry{Origin: origin, Kind: kind, Cause: cause, Since: now.Add(-ago), Stamp: block.StampAt(now.Add(-ago)), Until: now.Add(time.Hour)}
	}
	a, b := entry("mx1", block.Block, block.Dictionary, time.Minute), entry("mx2", block.Block, block.Dictionary, time.Minute)
	byHand, old := entry("mx3", block.Block, block.Manual, time.Hour), entry("mx4", block.Block, block.Trap, 2*time.Hour)
	clear := entry("mx5", block.Clear, block.NoCause, time.Hour)
	for _, c := range []struct {
		about []block.Entry
		want  string
	}{
		{nil, ""},
		{[]block.Entry{a, b}, "mx1"},
		{[]block.Entry{b, a, byHand}, "mx1"},
		{[]block.Entry{a, old}, "mx4"},
		{[]block.Entry{old, clear, b}, "mx2"}, // a person has ended the old one
	} {
		if got := abusereport.FirstBlock(c.about, now).Origin; got != c.want {
			t.Errorf("%v: %s, want %s", c.about, got, c.want)
		}
	}
}
