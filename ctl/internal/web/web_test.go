package web

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// transportTo returns a transport that connects to the given address regardless of the URL.
func transportTo(at string) *http.Transport {
	return &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			network := "tcp"
			if strings.HasPrefix(at, "/") {
				network = "unix"
			}
			return new(net.Dialer).DialContext(ctx, network, at)
		},
	}
}

// testClient sends requests to a server in the role of its reverse proxy.
type testClient struct {
	t      *testing.T
	addr   string
	header http.Header
}

func serveBehindProxy(t *testing.T, socket string, proxy int) *testClient {
	s := &testClient{t, filepath.Join(t.TempDir(), "web.sock"), http.Header{}}
	startServer(t, Options{Listen: s.addr, Socket: socket, ProxyUIDs: []uint32{uint32(proxy)}})
	return s
}

// asUser returns a client for the same server with another role and user name.
func (s *testClient) asUser(role, user string) *testClient {
	return &testClient{s.t, s.addr, http.Header{roleHeader: {role}, userHeader: {user}}}
}

// do posts form to path, or sends a GET request if form is nil.
func (s *testClient) do(path string, form url.Values) (status int, text string) {
	s.t.Helper()
	method := http.MethodGet
	if form != nil {
		method = http.MethodPost
	}
	r, err := http.NewRequestWithContext(s.t.Context(), method, "http://mx.example.org"+path, strings.NewReader(form.Encode()))
	if err != nil {
		s.t.Fatal(err)
	}
	r.Header = s.header.Clone()
	if form != nil {
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	client := http.Client{
		Transport:     transportTo(s.addr),
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	resp, err := client.Do(r)
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	return resp.StatusCode, string(b)
}

func (s *testClient) wantResponse(status int, words, path string, form url.Values) {
	s.t.Helper()
	if got, text := s.do(path, form); got != status || !strings.Contains(text, words) {
		s.t.Errorf("%s %v: status %d, want %d with %q\n%s", path, form, got, status, words, text)
	}
}

// TestRolesAreEnforced checks that the agent denies admin actions to the helpdesk, and that the reverse proxy must
// identify the user.
func TestRolesAreEnforced(t *testing.T) {
	a := newFakeAgent(t)
	socket, _ := runAgent(t, a)
	page := serveBehindProxy(t, socket, os.Getuid())
	helpdesk := page.asUser("helpdesk", "alice")
	admin := page.asUser("admin", "bob")
	block := url.Values{"prefix": {"198.18.0.9"}, "for": {"7d"}, "note": {"spam run"}}
	network := url.Values{"prefix": {"198.18.7.0/24"}, "for": {"forever"}}
	forever := url.Values{"prefix": {"198.18.0.1"}, "for": {"forever"}, "ticket": {"1"}}

	helpdesk.wantResponse(http.StatusForbidden, "not available to the helpdesk", "/block", block)
	helpdesk.wantResponse(http.StatusForbidden, "the helpdesk can only unblock a single IP address", "/let-in", network)
	helpdesk.wantResponse(http.StatusForbidden, "at most 30 days", "/let-in", forever)
	helpdesk.wantResponse(http.StatusForbidden, "needs a ticket number", "/let-in", url.Values{"prefix": {"198.18.0.1"}})
	if len(a.history) > 0 {
		t.Errorf("the helpdesk changed %+v", a.history)
	}
	admin.wantResponse(http.StatusSeeOther, "", "/block", block)
	admin.wantResponse(http.StatusSeeOther, "", "/let-in", network)
	if who := control.DescribeUser(uint32(os.Getuid())) + ` for "bob"`; len(a.history) != 3 || a.history[0].Who != who || a.history[2].Detail != "spam run (by bob)" {
		t.Errorf("unexpected audit history: %+v", a.history)
	}
	admin.wantResponse(http.StatusOK, "Block 198.18.3.3", "/?q=198.18.3.3", nil)
	if _, text := helpdesk.do("/?q=198.18.3.3", nil); strings.Contains(text, "Block 198.18.3.3") {
		t.Error("the helpdesk sees the block form")
	}

	page.wantResponse(http.StatusForbidden, "exactly one Mxshield-Role header", "/", nil)
	page.asUser("root", "eve").wantResponse(http.StatusForbidden, "must be helpdesk or admin", "/", nil)
	page.asUser("admin", "").wantResponse(http.StatusForbidden, "did not authenticate the user", "/", nil)
	twice := page.asUser("helpdesk", "alice")
	twice.header.Add(roleHeader, "admin")
	twice.wantResponse(http.StatusForbidden, "exactly one Mxshield-Role header", "/", nil)
	serveBehindProxy(t, socket, os.Getuid()+1).asUser("admin", "eve").wantResponse(http.StatusForbidden, "not a trusted reverse proxy user", "/", nil)
}

// TestLongOrNonUTF8UserNameIsAccepted covers reverse proxies that send a certificate subject or use another character
// set.
func TestLongOrNonUTF8UserNameIsAccepted(t *testing.T) {
	a := newFakeAgent(t)
	socket, _ := runAgent(t, a)
	page := serveBehindProxy(t, socket, os.Getuid())
	for _, name := range []string{"CN=" + strings.Repeat("é", 150), "J\xfcrgen"} {
		page.asUser("helpdesk", name).wantResponse(http.StatusSeeOther, "", "/let-in", url.Values{"prefix": {"198.18.0.1"}, "ticket": {"1"}, "for": {"1d"}})
	}
}

// TestLoopbackPortRequiresAccessKey checks that only the printed URL grants access. Requests through a reverse proxy
// look like browser requests and need the key too.
func TestLoopbackPortRequiresAccessKey(t *testing.T) {
	socket, _ := runAgent(t, newFakeAgent(t))
	at := freePort(t)
	address := startServer(t, Options{Listen: at, Socket: socket})
	unknownClient := &testClient{t, at, http.Header{}}
	form := url.Values{"prefix": {"198.18.0.1"}, "for": {"1d"}, "ticket": {"1"}}
	_, old, _ := strings.Cut(startServer(t, Options{Listen: freePort(t), Socket: socket}), "/key/") // each server generates its own key
	unknownClient.wantResponse(http.StatusForbidden, "must use the Unix socket", "/", nil)
	unknownClient.wantResponse(http.StatusForbidden, "must use the Unix socket", "/let-in", form)
	unknownClient.wantResponse(http.StatusForbidden, "printed when it last started", "/key/"+old, nil)

	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	browser := http.Client{Jar: jar}
	for _, open := range []string{address, "http://" + at + "/own"} {
		resp, err := browser.Get(open)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if now := resp.Request.URL.String(); resp.StatusCode != http.StatusOK || strings.Contains(now, "key") {
			t.Errorf("%s: status %d at %s", open, resp.StatusCode, now)
		}
	}
	resp, err := (&http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}).Get(address)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if c := resp.Cookies(); len(c) != 1 || !c[0].HttpOnly || c[0].SameSite != http.SameSiteStrictMode {
		t.Errorf("want one HttpOnly, SameSite=Strict cookie, got %v", c)
	}
}

func TestCrossOriginRequestsAreRejected(t *testing.T) {
	a := newFakeAgent(t)
	socket, _ := runAgent(t, a)
	form := url.Values{"prefix": {"198.18.0.1"}, "for": {"1d"}, "ticket": {"1"}}
	behind := serveBehindProxy(t, socket, os.Getuid()).asUser("admin", "bob")
	for name, value := range map[string]string{"Sec-Fetch-Site": "cross-site", "Origin": "https://evil.example"} {
		evil := behind.asUser("admin", "bob")
		evil.header.Set(name, value)
		evil.wantResponse(http.StatusForbidden, "another website", "/let-in", form)
	}
	if len(a.history) > 0 {
		t.Errorf("a cross-site request made changes: %+v", a.history)
	}
	behind.header.Set("Origin", "http://mx.example.org")
	behind.wantResponse(http.StatusSeeOther, "", "/let-in", form)
}

// countingAgent counts the calls to Status.
type countingAgent struct {
	*fakeAgent
	mu    sync.Mutex
	calls int
}

func (c *countingAgent) Status() control.Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls++
	return c.fakeAgent.Status()
}

// TestServerEnforcesResourceLimits checks that oversized questions are rejected, that idle clients do not lock out
// others, and that concurrent requests share one status query.
func TestServerEnforcesResourceLimits(t *testing.T) {
	a := &countingAgent{fakeAgent: newFakeAgent(t)}
	socket, _ := runAgent(t, a)
	page := serveBehindProxy(t, socket, os.Getuid()).asUser("helpdesk", "alice")
	page.wantResponse(http.StatusRequestEntityTooLarge, "too long", "/", url.Values{"text": {strings.Repeat("x y ", maxFormSize)}})
	page.wantResponse(http.StatusSeeOther, "", "/", url.Values{"text": {strings.Repeat("é ", maxTextSize/3)}})
	for range 3 * maxConns {
		c, err := net.Dial("unix", page.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		fmt.Fprint(c, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n")
	}
	start := time.Now()
	var all sync.WaitGroup
	for range 30 {
		all.Go(func() { page.wantResponse(http.StatusOK, "Blocking is on", "/", nil) })
	}
	all.Wait()
	if limit := 1 + int(time.Since(start)/statusTTL); a.calls > limit {
		t.Errorf("the agent was queried %d times, want at most %d", a.calls, limit)
	}
}

// openHome requests the home page with a valid access key.
func (s *Server) openHome() *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodGet, "http://localhost/", nil)
	w := httptest.NewRecorder()
	r.AddCookie(&http.Cookie{Name: keyCookieName(r), Value: s.accessKey})
	s.Handler().ServeHTTP(w, r)
	return w
}

func TestHangingAgentIsReportedAsUnreachable(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "control.sock")
	l, err := control.HelpdeskSocket(socket).Listen() // the kernel completes connections, but they are never accepted
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	s := New(Options{Socket: socket, Log: slog.New(slog.DiscardHandler)})
	s.status.timeout = 50 * time.Millisecond
	w := s.openHome()
	if w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), "The mxshield agent is not responding") {
		t.Errorf("%d\n%s", w.Code, w.Body)
	}
}

// TestOutageTextReflectsDisabledShield checks that the page claims no blocks during an agent outage if the shield was
// off before.
func TestOutageTextReflectsDisabledShield(t *testing.T) {
	a := newFakeAgent(t)
	a.off = &control.Off{Since: time.Now()}
	socket, stop := runAgent(t, a)
	s := New(Options{Socket: socket, Log: slog.New(slog.DiscardHandler)})
	w := s.openHome()
	if text := w.Body.String(); !strings.Contains(text, "all senders can connect") || strings.Contains(text, "blocked now") {
		t.Errorf("while the shield is off:\n%s", text)
	}
	stop()
	if words := s.status.outageText(); strings.Contains(words, "stay in effect") || !strings.Contains(words, "Blocking was not in effect") {
		t.Error(words)
	}
}

// TestForgedSenderIsNotOfferedForUnblock checks that a host known only from MAIL FROM gets no unblock form beside a
// verified sender, and a warning otherwise.
func TestForgedSenderIsNotOfferedForUnblock(t *testing.T) {
	why := &control.Why{Decision: block.Decision{Drop: true}}
	sender := func(a, known string) control.AskSender {
		return control.AskSender{Prefix: netip.MustParsePrefix(a), Known: []string{known}, Blocked: true, Why: why}
	}
	a := control.Answer{
		Result:  control.ResultBlocked,
		Senders: []control.AskSender{sender("198.18.0.1/32", "spf"), sender("198.18.0.2/32", "mail_from")},
	}
	if p := newAnswerView(&a, visitor{}); len(p.Blocked) != 1 || p.Blocked[0].UnblockPrefix != "198.18.0.1" || len(p.OtherSenders) != 1 {
		t.Errorf("%+v", p)
	}
	a.Senders = a.Senders[1:]
	if p := newAnswerView(&a, visitor{}); len(p.Blocked) != 1 || !strings.Contains(p.Blocked[0].Advice, "may be forged") {
		t.Errorf("%+v", p)
	}
}

// TestLookupShowsThatTrafficPassesWhileShieldIsOff checks that the page does not claim that mail is blocked while the
// shield is off.
func TestLookupShowsThatTrafficPassesWhileShieldIsOff(t *testing.T) {
	now := time.Now()
	by := block.Entry{Kind: block.Block, Cause: block.Dictionary, Prefix: netip.MustParsePrefix("2001:db8::/48")}
	x := control.AskSender{
		Prefix:  netip.MustParsePrefix("2001:db8::7/128"),
		Known:   []string{"address"},
		Blocked: true,
		Why:     &control.Why{Now: now, Decision: block.Decision{Drop: true, By: &by}},
	}
	a := control.Answer{
		Result:  control.ResultBlocked,
		Senders: []control.AskSender{x},
		Passes:  control.PassReason(true, false),
	}
	p := newAnswerView(&a, visitor{})
	if !strings.Contains(p.Headline, "would be blocked") || len(p.Blocked) != 1 || !strings.HasPrefix(p.Blocked[0].Effect, "None for now") {
		t.Errorf("%+v", p)
	}
	if in := p.Blocked[0].UnblockPrefix; in != "2001:db8::/64" {
		t.Errorf("the form unblocks %s, want the whole /64", in)
	}
}

// TestLookupShowsSenderDelayedByFlood covers an unknown client that is not blocked but is delayed by admission control.
func TestLookupShowsSenderDelayedByFlood(t *testing.T) {
	w := &control.Why{Prefix: attackerPrefix, Waits: "is delayed until the flood ends"}
	a := control.Answer{
		Result:  control.ResultRefused,
		Words:   "It is delayed. To admit it immediately, run: mxshieldctl allow add 192.0.2.7 --for 1d",
		Senders: []control.AskSender{{Why: w}},
	}
	a.Summary = "It is delayed."
	if p := newAnswerView(&a, visitor{}); p.CSSClass != "warn" || !strings.Contains(p.Headline, "is delayed") || p.DelayedForm == nil || p.Words != "It is delayed." {
		t.Errorf("%+v, %+v, %s", p.banner, p.DelayedForm, p.Words)
	}
}

func TestLookupDoesNotDependOnWording(t *testing.T) {
	blocked := control.AskSender{
		Prefix:  attackerPrefix,
		Known:   []string{"login"},
		Blocked: true,
		Why:     &control.Why{Decision: block.Decision{Drop: true}},
	}
	blockedOnPeer := blocked
	blockedOnPeer.Why = &control.Why{}

	for _, tt := range []struct {
		name       string
		answer     control.Answer
		wantBanner banner
		wantWords  string
	}{
		{"user", control.Answer{Result: control.ResultOwn, Account: true}, ownUserBanner, "words"},
		{"server", control.Answer{Result: control.ResultOwn}, resultBanners[control.ResultOwn], "words"},
		{"button", control.Answer{Result: control.ResultBlocked, Summary: "summary", Senders: []control.AskSender{blocked}}, blockedUserBanner, "summary"},
		{"no button", control.Answer{Result: control.ResultBlocked, Summary: "summary", Senders: []control.AskSender{blockedOnPeer}}, blockedUserBanner, "words"},
		{"older agent", control.Answer{Result: control.ResultBlocked, Senders: []control.AskSender{blocked}}, blockedUserBanner, "words"},
	} {
		tt.answer.Words = "words"
		view := newAnswerView(&tt.answer, visitor{})
		if view.banner != tt.wantBanner || view.Words != tt.wantWords {
			t.Errorf("%s: got %q with %q, want %q with %q", tt.name, view.Headline, view.Words, tt.wantBanner.Headline, tt.wantWords)
		}
	}
}

func TestOverviewWarnsAboutSubmissionFlood(t *testing.T) {
	now := &statusSnapshot{status: control.Status{Flood: &control.Flood{}, FloodSubmission: &control.Flood{Since: time.Now()}}}
	if o := newOverview(now); o.CSSClass != "warn" || !strings.Contains(o.Headline, "log in") {
		t.Errorf("%s: %s", o.CSSClass, o.Headline)
	}
}

// TestLookupConfirmsUnblock checks that the page confirms an unblock instead of showing an earlier rejection.
func TestLookupConfirmsUnblock(t *testing.T) {
	a := control.Answer{
		Result: control.ResultFree,
		LetIn:  time.Now(),
		Words:  "198.18.0.2 is not blocked: it was unblocked at 12:05. " + control.RetryNotice,
	}
	if p := newAnswerView(&a, visitor{}); p.Headline != "This sender has been unblocked" || p.NextStep != "" {
		t.Errorf("%+v", p.banner)
	}
	a = control.Answer{Result: control.ResultFree, Refusal: &control.Rejection{Ours: true, Silent: true}}
	if p := newAnswerView(&a, visitor{}); !strings.Contains(p.NextStep, "the most recent error message") {
		t.Errorf("advice after a pasted bounce: %s", p.NextStep)
	}
}

func TestListenAcceptsOnlyLoopbackAndUnixSockets(t *testing.T) {
	for _, at := range []string{"0.0.0.0:0", "192.0.2.1:80", ":8025", "localhost:1", "", "web.sock"} {
		if l, err := listen(at); err == nil {
			l.Close()
			t.Errorf("listen accepted %q, want an error", at)
		}
	}
	stale := filepath.Join(t.TempDir(), "sock")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: stale})
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	l.Close()
	again, err := listen(stale)
	if err != nil {
		t.Fatal(err)
	}
	again.Close()
}

func TestTemplateFormattingFunctions(t *testing.T) {
	for n, want := range map[any]string{0: "0", uint64(999): "999", 1000: "1,000", 1234567: "1,234,567"} {
		if got := formatCount(n); got != want {
			t.Errorf("formatCount(%v) = %q", n, got)
		}
	}
	now := time.Now()
	for d, want := range map[time.Duration]string{time.Second: "a minute", 5 * time.Minute: "5 minutes", 71 * time.Hour: "3 days", 26 * time.Hour: "26 hours"} {
		if got := formatTimeSpan(now, now.Add(d)); got != want {
			t.Errorf("formatTimeSpan for %s = %q", d, got)
		}
	}
	for in, want := range map[string]string{"run `a <b>` now": "run <code>a &lt;b&gt;</code> now", "an odd ` one": "an odd ` one", "": ""} {
		if got := string(backticksToHTML(in)); got != want {
			t.Errorf("backticksToHTML(%q) = %q", in, got)
		}
	}
}

func TestAnswerPageShowsTrialsAndLifts(t *testing.T) {
	blocked := &control.Why{Decision: block.Decision{Drop: true}, Parole: "the last trial failed"}
	lifted := &control.Why{
		Decision: block.Decision{Clear: &block.Entry{Kind: block.Clear, Cause: block.Dictionary}},
		Evidence: &control.Evidence{Words: "0 messages accepted"},
		History:  []control.Audit{{Who: "agent", Action: "unblock"}},
	}
	for want, answer := range map[string]*control.Answer{
		"<dd>the last trial failed": {Result: control.ResultBlocked, Senders: []control.AskSender{{Blocked: true, Why: blocked}}},
		"has been lifted":           {Result: control.ResultFree, LetIn: time.Now(), Senders: []control.AskSender{{Why: lifted}}},
	} {
		var page strings.Builder
		if err := templates.ExecuteTemplate(&page, "answer", pageData{Answer: newAnswerView(answer, visitor{})}); err != nil {
			t.Fatal(err)
		}

		if !strings.Contains(page.String(), want) {
			t.Errorf("page = %s, want it to contain %q", &page, want)
		}
		for _, unwanted := range []string{"0 messages accepted", "unblocked"} {
			if strings.Contains(page.String(), unwanted) {
				t.Errorf("page = %s, want it without %q", &page, unwanted)
			}
		}
	}
}
