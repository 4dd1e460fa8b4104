package web

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// landingAgent is a fake agent for the landing page. It interprets a pasted message as the name of the verdict to
// return.
type landingAgent struct {
	*senderAgent
	mu       sync.Mutex // guards the fields below
	policy   control.Policy
	visitors []netip.Addr // visitor addresses passed to AboutVisitor
	check    control.SenderCheck
	domain   string
}

var publicDNSBLs = []control.PublicList{{Name: "Spamhaus", URL: "https://check.spamhaus.org/"}, {Name: "PSBL", URL: "https://psbl.org/"}}

func newLandingAgent() *landingAgent {
	return &landingAgent{
		senderAgent: newSenderAgent(),
		policy: control.Policy{
			Page:    "https://mx.example.org/blocked/",
			Contact: "postmaster@example.org",
			Lists:   publicDNSBLs,
			OwnList: true,
			First:   72,
			Longest: 168,
			Longer:  true,
			Reports: true,
			Spam:    "abuse@example.org",
		},
		check: control.SenderCheck{
			Asked:  true,
			Lists:  publicDNSBLs[:1],
			RDNS:   "mismatch",
			Name:   "mail." + xssPayload,
			Helo:   xssPayload,
			Domain: "partner.example",
			SPF:    "fail",
			Tries:  true,
		},
	}
}

func (a *landingAgent) Policy() (control.Policy, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.policy, nil
}

func (a *landingAgent) ReadMessage(text string) (control.MessageAnswer, error) {
	m := control.MessageAnswer{Verdict: control.Verdict(strings.TrimSpace(text))}
	switch m.Verdict {
	case control.VerdictLink:
		m.Link = "stranger"
		m.Domain = "partner.example"
	case control.VerdictElsewhere:
		m.By = "mx.far.example" + xssPayload
	case control.VerdictReply:
		m.Reply = "550 5.7.1 " + xssPayload
	}
	return m, nil
}

func (a *landingAgent) AboutVisitor(from netip.Addr) (v control.VisitorAnswer, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.visitors = append(a.visitors, from)
	v.Source = netip.PrefixFrom(from, from.BitLen())
	if from == netip.MustParseAddr("198.51.100.7") {
		v.OwnBlock = a.cases["stranger"]
		v.Link = "stranger"
		v.Contact = a.policy.Contact
	}
	return v, nil
}

func (a *landingAgent) CheckSender(_ context.Context, _, domain string) (control.SenderCheck, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.domain = domain
	return a.check, nil
}

// TestLandingPageExplainsPastedBounce checks that the form is visible without scrolling on a phone, and works by
// keyboard and without JavaScript.
func TestLandingPageExplainsPastedBounce(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	b := openBrowser(t)
	a := newLandingAgent()
	unknownClient := a.cases["stranger"]
	unknownClient.Contact = a.policy.Contact
	a.cases["stranger"] = unknownClient
	at, _ := serveSender(t, a)
	b.call("Emulation.setScriptExecutionDisabled", map[string]any{"value": true}, nil)
	b.call("Network.enable", nil, nil)
	page := "http://" + at + "/blocked/"
	for code, words := range map[string][]string{
		"en": {"Paste the error message", "after 3 days", "up to 7 days", "based on a list", "Spamhaus, PSBL", "postmaster@example.org"},
		"de": {"Fügen Sie die Fehlermeldung ein", "nach 3 Tagen", "nach höchstens 7 Tagen"},
		"fr": {"message d’erreur", "3 jours", "7 jours"},
	} {
		b.call("Network.setExtraHTTPHeaders", map[string]any{"headers": map[string]string{"Accept-Language": code}}, nil)
		for _, width := range []int{390, 1000} {
			b.call("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": width < 600}, nil)
			b.open(page)
			b.wantText(words...)
			if end, _ := b.eval("document.querySelector('form.message button').getBoundingClientRect().bottom").(float64); end > 600 {
				t.Errorf("language %s, width %d: the button ends at y=%v, want at most 600", code, width, end)
			}
		}
		b.screenshot("front-" + code)
		for _, v := range []control.Verdict{control.VerdictSilent, control.VerdictElsewhere, control.VerdictNobody, control.VerdictReply, control.VerdictUnclear} {
			b.open(page)
			b.fill("#message", string(v))
			b.pressTab()
			b.waitForFocus("form.message button")
			b.pressEnter()
			l := languages[slices.IndexFunc(languages, func(l *language) bool { return l.code == code })]
			b.wantText(l.landing.bounceTexts[v].headline, l.landing.BackLink)
			b.screenshot("front-" + code + "-" + string(v))
		}
	}
	b.call("Network.setExtraHTTPHeaders", map[string]any{"headers": map[string]string{"Accept-Language": "en"}}, nil)
	b.open(page)
	b.fill("#message", string(control.VerdictLink))
	b.pressTab()
	b.pressEnter()
	b.wantText("We are blocking mail from 198.51.100.7", "How your server appears to others", "Spamhaus", "not authorized to send for partner.example", "Please unblock 198.51.100.7", "What caused the problem")
	b.screenshot("front-link")
	if a.domain != "partner.example" {
		t.Errorf("checked domain %q, want partner.example", a.domain)
	}
	mail, _ := b.eval("document.querySelector('a[href^=mailto]').href").(string)
	u, err := url.Parse(mail)
	if err != nil || u.Opaque != "postmaster@example.org" {
		t.Fatalf("%s: %v", mail, err)
	}
	if q := u.Query(); !strings.Contains(q.Get("body"), "https://mx.example.org/blocked/stranger\r\n") || q.Get("subject") != "Please unblock 198.51.100.7" {
		t.Errorf("unexpected mailto query %q", q)
	}
}

// serveLandingSite serves the landing page on a Unix socket. If trusted is true, the current user counts as the reverse
// proxy.
func serveLandingSite(t *testing.T, a control.Agent, trusted bool) *testClient {
	socket, _ := runAgent(t, a)
	o := Options{Listen: filepath.Join(t.TempDir(), "web.sock"), Socket: socket, Log: slog.New(slog.DiscardHandler)}
	if trusted {
		o.ProxyUIDs = []uint32{uint32(os.Getuid())}
	}
	runUntilCleanup(t, o.Listen, NewSenderServer(o).Run)
	return &testClient{t, o.Listen, http.Header{}}
}

// TestLandingPageReportsBlockToCurl checks the plain-text report for a blocked server, and that a forged
// X-Forwarded-For header reveals nothing.
func TestLandingPageReportsBlockToCurl(t *testing.T) {
	a := newLandingAgent()
	from := func(s *testClient, address string) *testClient {
		return &testClient{t, s.addr, http.Header{"X-Forwarded-For": {address}}}
	}
	trusted := serveLandingSite(t, a, true)
	from(trusted, "192.0.2.1, 198.51.100.7").wantResponse(http.StatusOK, "We are blocking mail from 198.51.100.7\n", "/blocked/", nil)
	_, text := from(trusted, "198.51.100.7").do("/blocked/", nil)
	for _, words := range []string{"Spamhaus (https://check.spamhaus.org/)", "https://mx.example.org/blocked/stranger\n", "curl -4"} {
		if !strings.Contains(text, words) {
			t.Errorf("the response does not contain %q:\n%s", words, text)
		}
	}
	if strings.ContainsAny(text, "\x1b\u202e") {
		t.Errorf("the response contains terminal control characters: %q", text)
	}
	from(trusted, "198.51.100.8").wantResponse(http.StatusOK, "We are not blocking that IP address", "/", nil)
	if want := []string{"198.51.100.7", "198.51.100.7", "198.51.100.8"}; len(a.visitors) != len(want) {
		t.Errorf("the agent was queried for %v, want 3 queries", a.visitors)
	}
	a.visitors = nil
	if _, text := from(serveLandingSite(t, a, false), "198.51.100.7").do("/blocked/", nil); len(a.visitors) > 0 || strings.Contains(text, "198.51.100.7") {
		t.Errorf("a forged header revealed the status of %v:\n%s", a.visitors, text)
	}
}

// TestLandingPageReflectsPolicy checks that each policy sentence appears only if its setting is enabled.
func TestLandingPageReflectsPolicy(t *testing.T) {
	whole := newLandingAgent()
	whole.policy.Passes = true
	bare := newLandingAgent()
	bare.policy = control.Policy{Page: whole.policy.Page, First: 1, Longest: 24}
	html := http.Header{"Accept": {"text/html"}}
	_, with := (&testClient{t, serveLandingSite(t, whole, true).addr, html}).do("/blocked/", nil)
	_, without := (&testClient{t, serveLandingSite(t, bare, true).addr, html}).do("/blocked/", nil)
	for _, words := range []string{
		"Spamhaus</a>", "PSBL</a>", "our own list of attackers", "based on a list can last longer", "We report attackers", "abuse@example.org", "We are not blocking any servers", "Contact us: ",
	} {
		if !strings.Contains(with, words) || strings.Contains(without, words) {
			t.Errorf("%q: shown %v with the settings, %v without them", words, strings.Contains(with, words), strings.Contains(without, words))
		}
	}
	for _, words := range []string{"Only a manual block can last longer", "after one hour", "up to one day", "Call the person"} {
		if !strings.Contains(without, words) {
			t.Errorf("the page does not contain %q:\n%s", words, without)
		}
	}
}

func TestLandingPageUsesCachedPolicyWhileAgentIsDown(t *testing.T) {
	socket, stop := runAgent(t, newLandingAgent())
	s := NewSenderServer(Options{Socket: socket, Log: slog.New(slog.DiscardHandler)})
	get := func() (int, string) {
		r := httptest.NewRequest(http.MethodGet, "/blocked/", nil)
		w := httptest.NewRecorder()
		r.Header.Set("Accept", "text/html")
		s.Handler().ServeHTTP(w, r)
		return w.Code, w.Body.String()
	}
	status, before := get()
	stop()
	s.policyCache.fetchedAt = time.Time{} // expire the cached policy
	if later, after := get(); status != http.StatusOK || later != status || before != after {
		t.Errorf("status %d, then %d:\n%s", status, later, after)
	}
}

func TestLandingPageIsAvailableAsSoonAsAgentStarts(t *testing.T) {
	socket, _ := runAgent(t, newLandingAgent())
	path := control.SenderSocket(socket).Path
	s := NewSenderServer(Options{Socket: socket, Log: slog.New(slog.DiscardHandler)})
	for _, step := range []struct {
		from, to string
		want     int
	}{{path, path + "~", http.StatusServiceUnavailable}, {path + "~", path, http.StatusOK}} {
		if err := os.Rename(step.from, step.to); err != nil {
			t.Fatal(err)
		}
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/blocked/", nil))
		if w.Code != step.want {
			t.Errorf("status %d, want %d", w.Code, step.want)
		}
	}
}

func TestDNSBLRowAgreesWithBlock(t *testing.T) {
	for _, l := range languages {
		f := l.landing
		for _, x := range []struct {
			check control.SenderCheck
			cause block.Cause
			want  string
		}{
			{control.SenderCheck{Asked: true}, block.Dictionary, f.notListed},
			{control.SenderCheck{Asked: true}, block.DNSBL, f.noCurrentListing},
			{control.SenderCheck{Asked: true}, block.Feed, ""},
			{control.SenderCheck{}, block.DNSBL, ""},
			{control.SenderCheck{Asked: true, OtherList: true}, block.DNSBL, f.listedUnnamed},
			{control.SenderCheck{Incomplete: true}, block.Dictionary, f.listingUnknown},
			{control.SenderCheck{Incomplete: true, Lists: publicDNSBLs[1:]}, block.DNSBL, "PSBL (https://psbl.org/)"},
		} {
			got := ""
			for _, row := range l.senderCheckRows(&x.check, x.cause) {
				got += row.plainText()
			}
			if got != control.Printable(x.want) {
				t.Errorf("%s, %s, %+v: %q, want %q", l.code, x.cause, x.check, got, x.want)
			}
		}
	}
}

func TestBounceBannerExplainsDNSBLRejection(t *testing.T) {
	p := newLandingAgent().policy
	for _, l := range languages {
		headlines := map[string]bool{}
		for _, outcome := range []control.DNSBLOutcome{"", control.DNSBLListed, control.DNSBLFailed} {
			b := l.bounceBanner(&control.MessageAnswer{Verdict: control.VerdictReply, Reply: "554 no", DNSBL: outcome}, &p)
			if headlines[b.Headline] || b.Code != "554 no" || !strings.Contains(b.NextStep, p.Contact) || !strings.HasPrefix(b.NextStep, l.landing.dnsblBounceTexts[outcome].nextStep) {
				t.Errorf("%s, %q: %+v", l.code, outcome, b)
			}
			headlines[b.Headline] = true
		}
	}
}

func TestCurlReportOmitsLiftedBlock(t *testing.T) {
	a := newLandingAgent()
	a.check.Ended = true
	_, text := (&testClient{t, serveLandingSite(t, a, true).addr, http.Header{"X-Forwarded-For": {"198.51.100.7"}}}).do("/blocked/", nil)
	if !strings.HasPrefix(text, "We are not blocking 198.51.100.7\n") || !strings.Contains(text, "we have lifted the block") || strings.Contains(text, "We are blocking") {
		t.Errorf("got:\n%s", text)
	}
}

// TestLandingPageRateLimitsPerVisitor checks that one visitor cannot overload the agent or lock out others.
func TestLandingPageRateLimitsPerVisitor(t *testing.T) {
	s := serveLandingSite(t, newLandingAgent(), true)
	from := func(address string) *testClient {
		return &testClient{t, s.addr, http.Header{"X-Forwarded-For": {address}}}
	}
	counts := map[int]int{}
	for range 100 {
		status, _ := from("192.0.2.1").do("/blocked/", url.Values{"message": {"nobody"}})
		counts[status]++
	}
	// The loop may span two rate limit windows.
	if counts[http.StatusOK] < maxRequests[pastedBounce] || counts[http.StatusOK] > 2*maxRequests[pastedBounce] {
		t.Errorf("status counts for 100 messages: %v", counts)
	}
	from("192.0.2.2").wantResponse(http.StatusOK, "This email address does not exist here", "/blocked/", url.Values{"message": {"nobody"}})
	from("192.0.2.1").wantResponse(http.StatusOK, "We are blocking mail", "/blocked/stranger", nil)
	if status, _ := from("192.0.2.3").do("/blocked/", url.Values{"message": {strings.Repeat("x", 10<<20)}}); status != http.StatusOK && status != http.StatusRequestEntityTooLarge {
		t.Errorf("status for a 10 MB message: %d", status)
	}
}

var formatVerbs = regexp.MustCompile(`%[a-z]`)

// TestLandingTranslationsAreComplete checks that each language has all texts, with the same format verbs.
func TestLandingTranslationsAreComplete(t *testing.T) {
	var compare func(where string, want, got reflect.Value)
	compare = func(where string, want, got reflect.Value) {
		switch want.Kind() {
		case reflect.String:
			if (want.String() == "") != (got.String() == "") || !slices.Equal(formatVerbs.FindAllString(want.String(), -1), formatVerbs.FindAllString(got.String(), -1)) {
				t.Errorf("%s: %q and %q", where, want, got)
			}
		case reflect.Struct:
			for i := range want.NumField() {
				compare(where+"."+want.Type().Field(i).Name, want.Field(i), got.Field(i))
			}
		case reflect.Array:
			for i := range want.Len() {
				compare(where, want.Index(i), got.Index(i))
			}
		case reflect.Map:
			if want.Len() != got.Len() {
				t.Errorf("%s has %d texts", where, got.Len())
			}
			for _, k := range want.MapKeys() {
				compare(where+"."+k.String(), want.MapIndex(k), got.MapIndex(k))
			}
		default:
			t.Fatalf("%s is a %s", where, want.Kind())
		}
	}
	for _, l := range languages[1:] {
		compare(l.code, reflect.ValueOf(*languages[0].landing), reflect.ValueOf(*l.landing))
	}
	for _, l := range languages {
		for _, c := range []block.Cause{block.Trap, block.Dictionary} {
			o := control.OwnBlock{
				Source:  attackerPrefix,
				Blocked: true,
				Cause:   c,
				Stays:   control.StaysUnknown,
				Since:   time.Now(),
				Until:   time.Now().Add(time.Hour),
			}
			p := l.newBlockPage(&o)
			if subject, text := l.delistingRequest(&o, "https://mx.example.org/blocked/x", p.Text); !strings.Contains(subject, "198.18.0.1") || strings.Contains(subject+text, "%!") {
				t.Errorf("%s: %s\n%s", l.code, subject, text)
			}
		}
	}
}
