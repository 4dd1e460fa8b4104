package web

import (
	"context"
	"fmt"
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

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv"
	"github.com/mxshield/mxshield/scripts/testenv/browser"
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

	afterLift control.OwnBlock // replaces the case "stranger" if the check ends its block
}

var publicDNSBLs = []control.PublicList{
	{Name: "Spamhaus", URL: "https://check.spamhaus.org/"},
	{Name: "PSBL", URL: "https://psbl.org/"},
}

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

// AboutVisitor records the query. Only the visitor 198.51.100.7 is blocked, and 198.51.100.66 is rejected.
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
	if from == netip.MustParseAddr("198.51.100.66") {
		v.Rejected = true
		v.Link = "rejected"
	}
	return v, nil
}

func (a *landingAgent) CheckSender(_ context.Context, _, domain string) (control.SenderCheck, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.domain = domain
	if a.check.Ended {
		a.cases["stranger"] = a.afterLift
	}
	return a.check, nil
}

// TestLandingPageExplainsPastedBounce checks that the form is visible without scrolling on a phone, and works by
// keyboard and without JavaScript.
func TestLandingPageExplainsPastedBounce(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	b := browser.Start(t)
	agent := newLandingAgent()
	unknownClient := agent.cases["stranger"]
	unknownClient.Contact = agent.policy.Contact
	agent.cases["stranger"] = unknownClient
	at, _ := serveSender(t, agent)
	b.DisableJavaScript()
	page := "http://" + at + "/blocked/"

	wantWords := map[string][]string{
		"en": {
			"Paste the error message", "after 3 days", "up to 7 days", "based on a list",
			"Spamhaus, PSBL", "postmaster@example.org",
		},
		"de": {"Fügen Sie die Fehlermeldung ein", "nach 3 Tagen", "nach höchstens 7 Tagen"},
		"fr": {"message d’erreur", "3 jours", "7 jours"},
	}
	verdicts := []control.Verdict{
		control.VerdictSilent, control.VerdictElsewhere, control.VerdictNobody,
		control.VerdictReply, control.VerdictUnclear,
	}
	for _, l := range languages {
		b.SetLanguage(l.code)

		// The form is visible without scrolling.
		for _, width := range []int{390, 1000} {
			b.SetWidth(width)
			b.Open(page)
			b.WantText(wantWords[l.code]...)
			end, _ := b.Eval("document.querySelector('form.message button').getBoundingClientRect().bottom").(float64)
			if end > 600 {
				t.Errorf("language %s, width %d: the button ends at y=%v, want at most 600", l.code, width, end)
			}
		}
		b.Screenshot("front-" + l.code)

		// Each kind of bounce gets its own explanation.
		for _, verdict := range verdicts {
			b.Open(page)
			b.Fill("#message", string(verdict))
			b.PressTab()
			b.WaitForFocus("form.message button")
			b.PressEnter()
			b.WantText(l.landing.bounceTexts[verdict].headline, l.landing.BackLink)
			b.Screenshot("front-" + l.code + "-" + string(verdict))
		}
	}

	// A bounce with a link leads to the page of that block.
	b.SetLanguage("en")
	b.Open(page)
	b.Fill("#message", string(control.VerdictLink))
	b.PressTab()
	b.PressEnter()
	b.WantText("We are blocking mail from 198.51.100.7", "How your server appears to others", "Spamhaus",
		"not authorized to send for partner.example", "Please unblock 198.51.100.7", "What caused the problem")
	b.Screenshot("front-link")
	if agent.domain != "partner.example" {
		t.Errorf("checked domain %q, want partner.example", agent.domain)
	}

	// That page offers a delisting request.
	href, _ := b.Eval("document.querySelector('a[href^=mailto]').href").(string)
	mailto, err := url.Parse(href)
	if err != nil {
		t.Fatalf("parsing the mailto link: %v", err)
	}
	if got, want := mailto.Opaque, "postmaster@example.org"; got != want {
		t.Errorf("the request goes to %q, want %q", got, want)
	}
	if got, want := mailto.Query().Get("subject"), "Please unblock 198.51.100.7"; got != want {
		t.Errorf("the request has the subject %q, want %q", got, want)
	}
	wantContains(t, "request body", mailto.Query().Get("body"), "https://mx.example.org/blocked/stranger\r\n")
}

// serveLandingSite serves the landing page on a Unix socket, and returns a client in the role of its reverse proxy.
func serveLandingSite(t *testing.T, a control.Agent) *testClient {
	return serveLandingSiteTrusting(t, a, []uint32{uint32(os.Getuid())})
}

// serveLandingSiteTrusting is like serveLandingSite, but only the given users count as the reverse proxy.
func serveLandingSiteTrusting(t *testing.T, a control.Agent, proxyUIDs []uint32) *testClient {
	socket, _ := runAgent(t, a)
	o := Options{
		Listen:    filepath.Join(t.TempDir(), "web.sock"),
		Socket:    socket,
		ProxyUIDs: proxyUIDs,
		Log:       slog.New(slog.DiscardHandler),
	}
	runUntilCleanup(t, o.Listen, NewSenderServer(o).Run)
	return &testClient{t, o.Listen, http.Header{}}
}

// forwardedFor returns a client for the same server that sends the given X-Forwarded-For header.
func (c *testClient) forwardedFor(addresses string) *testClient {
	return c.withHeader(http.Header{"X-Forwarded-For": {addresses}})
}

// TestLandingPageReportsBlockToCurl checks the plain-text report for a blocked server.
func TestLandingPageReportsBlockToCurl(t *testing.T) {
	agent := newLandingAgent()
	proxy := serveLandingSite(t, agent)

	// The last address in the header counts.
	proxy.forwardedFor("192.0.2.1, 198.51.100.7").
		get("/blocked/").want(http.StatusOK, "We are blocking mail from 198.51.100.7\n")

	text := proxy.forwardedFor("198.51.100.7").get("/blocked/").text
	wantContains(t, "report", text,
		"Spamhaus (https://check.spamhaus.org/)", "https://mx.example.org/blocked/stranger\n", "curl -4")
	wantLacks(t, "report", text, "\x1b", "\u202e")

	proxy.forwardedFor("198.51.100.8").get("/").want(http.StatusOK, "We are not blocking that IP address")
	if len(agent.visitors) != 3 {
		t.Errorf("the agent was queried for %v, want 3 queries", agent.visitors)
	}
}

func TestLandingPageIgnoresForwardedForFromOtherUsers(t *testing.T) {
	agent := newLandingAgent()
	var noProxy []uint32
	untrusted := serveLandingSiteTrusting(t, agent, noProxy)

	text := untrusted.forwardedFor("198.51.100.7").get("/blocked/").text

	wantLacks(t, "report for a forged header", text, "198.51.100.7")
	if len(agent.visitors) > 0 {
		t.Errorf("a forged header caused queries for %v, want none", agent.visitors)
	}
}

// TestLandingPageReflectsPolicy checks that each policy sentence appears only if its setting is enabled.
func TestLandingPageReflectsPolicy(t *testing.T) {
	whole := newLandingAgent()
	whole.policy.Passes = true
	bare := newLandingAgent()
	bare.policy = control.Policy{Page: whole.policy.Page, First: 1, Longest: 24} // durations in hours

	html := http.Header{"Accept": {"text/html"}}
	with := serveLandingSite(t, whole).withHeader(html).get("/blocked/").text
	without := serveLandingSite(t, bare).withHeader(html).get("/blocked/").text

	optional := []string{
		"Spamhaus</a>", "PSBL</a>", "our own list of attackers", "based on a list can last longer",
		"We report attackers", "abuse@example.org", "We are not blocking any servers", "Contact us: ",
	}
	wantContains(t, "page with all settings", with, optional...)
	wantLacks(t, "page without settings", without, optional...)
	wantContains(t, "page without settings", without,
		"Only a manual block can last longer", "after one hour", "up to one day", "Call the person")
}

func TestLandingPageUsesCachedPolicyWhileAgentIsDown(t *testing.T) {
	socket, stop := runAgent(t, newLandingAgent())
	s := NewSenderServer(Options{Socket: socket, Log: slog.New(slog.DiscardHandler)})
	get := func(when string) string {
		r := httptest.NewRequest(http.MethodGet, "/blocked/", nil)
		r.Header.Set("Accept", "text/html")
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, r)
		if w.Code != http.StatusOK {
			t.Errorf("status %s = %d, want %d", when, w.Code, http.StatusOK)
		}
		return w.Body.String()
	}
	before := get("with the agent")

	stop()
	s.policyCache.fetchedAt = time.Time{} // expire the cached policy
	after := get("without the agent")

	if diff := cmp.Diff(before, after); diff != "" {
		t.Errorf("page without the agent mismatch (-want +got):\n%s", diff)
	}
}

func TestLandingPageIsAvailableAsSoonAsAgentStarts(t *testing.T) {
	socket, _ := runAgent(t, newLandingAgent())
	path := control.SenderSocket(socket).Path
	s := NewSenderServer(Options{Socket: socket, Log: slog.New(slog.DiscardHandler)})

	getStatus := func() int {
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/blocked/", nil))
		return w.Code
	}

	// Hide the agent's socket, as if the agent had not started yet.
	if err := os.Rename(path, path+"~"); err != nil {
		t.Fatal(err)
	}
	if got := getStatus(); got != http.StatusServiceUnavailable {
		t.Errorf("status before the agent starts = %d, want %d", got, http.StatusServiceUnavailable)
	}

	if err := os.Rename(path+"~", path); err != nil {
		t.Fatal(err)
	}
	if got := getStatus(); got != http.StatusOK {
		t.Errorf("status after the agent has started = %d, want %d", got, http.StatusOK)
	}
}

// The row about DNSBLs must not call a sender unlisted when a listing has caused its block.
func TestDNSBLRowAgreesWithBlock(t *testing.T) {
	for _, l := range languages {
		texts := l.landing
		for _, tt := range []struct {
			check control.SenderCheck
			cause block.Cause
			want  string
		}{
			{control.SenderCheck{Asked: true}, block.Dictionary, texts.notListed},
			{control.SenderCheck{Asked: true}, block.DNSBL, texts.noCurrentListing},
			{control.SenderCheck{Asked: true}, block.Feed, ""},
			{control.SenderCheck{}, block.DNSBL, ""},
			{control.SenderCheck{Asked: true, OtherList: true}, block.DNSBL, texts.listedUnnamed},
			{control.SenderCheck{Incomplete: true}, block.Dictionary, texts.listingUnknown},
			{control.SenderCheck{Incomplete: true, Lists: publicDNSBLs[1:]}, block.DNSBL, "PSBL (https://psbl.org/)"},
		} {
			got := ""
			for _, row := range l.senderCheckRows(&tt.check, tt.cause) {
				got += row.plainText()
			}
			if got != control.Printable(tt.want) {
				t.Errorf("%s text for the cause %s and %+v = %q, want %q", l.code, tt.cause, tt.check, got, tt.want)
			}
		}
	}
}

func TestBounceBannerExplainsDNSBLRejection(t *testing.T) {
	policy := newLandingAgent().policy
	for _, l := range languages {
		headlines := map[string]bool{}
		for _, outcome := range []control.DNSBLOutcome{"", control.DNSBLListed, control.DNSBLFailed} {
			answer := &control.MessageAnswer{Verdict: control.VerdictReply, Reply: "554 no", DNSBL: outcome}

			got := l.bounceBanner(answer, &policy)

			what := fmt.Sprintf("%s banner for the outcome %q", l.code, outcome)
			if headlines[got.Headline] {
				t.Errorf("%s repeats the headline %q, want its own", what, got.Headline)
			}
			headlines[got.Headline] = true
			if got.Code != answer.Reply {
				t.Errorf("%s quotes %q, want %q", what, got.Code, answer.Reply)
			}
			if want := l.landing.dnsblBounceTexts[outcome].nextStep; !strings.HasPrefix(got.NextStep, want) {
				t.Errorf("%s has the next step %q, want the prefix %q", what, got.NextStep, want)
			}
			wantContains(t, what, got.NextStep, policy.Contact)
		}
	}
}

// A check that lifts the block on this node says nothing about the peers.
func TestPageAfterLiftShowsStateOfAllNodes(t *testing.T) {
	const lifted = "we have lifted the block"
	source := netip.MustParsePrefix("198.51.100.7/32")

	for name, tt := range map[string]struct {
		afterLift   control.OwnBlock
		want, lacks []string
	}{
		"all nodes": {
			control.OwnBlock{Source: source},
			[]string{"We are not blocking 198.51.100.7", lifted},
			[]string{"We are blocking"},
		},
		"silent peer": {
			control.OwnBlock{Source: source, Unconfirmed: true},
			[]string{english.unconfirmed.text, lifted},
			[]string{"We are blocking", "We are not blocking"},
		},
		"another block": {
			control.OwnBlock{Source: source, Blocked: true, Cause: block.Feed, Stays: control.StaysByHand},
			[]string{"We are blocking mail from 198.51.100.7", "known attackers"},
			[]string{"We are not blocking", lifted},
		},
	} {
		for _, path := range []string{"/blocked/", "/blocked/stranger"} {
			agent := newLandingAgent()
			agent.check.Ended = true
			agent.afterLift = tt.afterLift

			text := serveLandingSite(t, agent).forwardedFor("198.51.100.7").get(path).text

			wantContains(t, name+", "+path, text, tt.want...)
			wantLacks(t, name+", "+path, text, tt.lacks...)
		}
	}
}

// A peer may reject the sender because of a DNSBL that this node does not query.
func TestRejectedSenderIsUnlistedOnlyIfItsListWasQueried(t *testing.T) {
	for list, want := range map[control.PublicList]bool{publicDNSBLs[0]: true, {Name: "Other"}: false, {}: false} {
		agent := newLandingAgent()
		agent.check = control.SenderCheck{Asked: true}
		agent.cases["rejected"] = control.OwnBlock{Source: attackerPrefix, Rejected: true, RejectedBy: list}

		text := serveLandingSite(t, agent).get("/blocked/rejected").text

		if got := strings.Contains(text, landingEnglish.notListed); got != want {
			t.Errorf("after a rejection by %q, the page says that it is not listed: %t, want %t", list.Name, got, want)
		}
	}
}

// TestLandingPageRateLimitsPerVisitor checks that one visitor cannot overload the agent or lock out others.
func TestLandingPageRateLimitsPerVisitor(t *testing.T) {
	from := serveLandingSite(t, newLandingAgent()).forwardedFor
	bounce := url.Values{"message": {"nobody"}}

	counts := map[int]int{}
	for range 100 {
		status := from("192.0.2.1").post("/blocked/", bounce).status
		counts[status]++
	}
	// The loop may span two rate limit windows.
	limit := maxRequests[pastedBounce]
	if got := counts[http.StatusOK]; got < limit || got > 2*limit {
		t.Errorf("100 messages got the statuses %v, want %d to %d of them OK", counts, limit, 2*limit)
	}

	// Other visitors, and other requests of the same visitor, are not affected.
	from("192.0.2.2").post("/blocked/", bounce).want(http.StatusOK, "This email address does not exist here")
	from("192.0.2.1").get("/blocked/stranger").want(http.StatusOK, "We are blocking mail")

	status := from("192.0.2.3").post("/blocked/", url.Values{"message": {strings.Repeat("x", 10<<20)}}).status
	if status != http.StatusOK && status != http.StatusRequestEntityTooLarge {
		t.Errorf("status for a 10 MB message = %d, want 200 or 413", status)
	}
}

var formatVerbs = regexp.MustCompile(`%[a-z]`)

// compareTexts checks that a translation has the same texts as its original, with the same format verbs.
func compareTexts(t *testing.T, path string, original, translation reflect.Value) {
	t.Helper()
	switch original.Kind() {
	case reflect.String:
		if (original.String() == "") != (translation.String() == "") {
			t.Errorf("%s is %q in English and %q here, want both or neither empty", path, original, translation)
		}
		got := formatVerbs.FindAllString(translation.String(), -1)
		want := formatVerbs.FindAllString(original.String(), -1)
		if !slices.Equal(got, want) {
			t.Errorf("%s has the format verbs %q, want %q", path, got, want)
		}

	case reflect.Struct:
		for i := range original.NumField() {
			compareTexts(t, path+"."+original.Type().Field(i).Name, original.Field(i), translation.Field(i))
		}

	case reflect.Array:
		for i := range original.Len() {
			compareTexts(t, path, original.Index(i), translation.Index(i))
		}

	case reflect.Map:
		if translation.Len() != original.Len() {
			t.Errorf("%s has %d texts, want %d", path, translation.Len(), original.Len())
		}
		for _, key := range original.MapKeys() {
			compareTexts(t, path+"."+key.String(), original.MapIndex(key), translation.MapIndex(key))
		}

	default:
		t.Fatalf("%s is a %s, which this test cannot compare", path, original.Kind())
	}
}

// TestLandingTranslationsAreComplete checks that each language has all texts, with the same format verbs.
func TestLandingTranslationsAreComplete(t *testing.T) {
	for _, l := range languages[1:] {
		compareTexts(t, l.code, reflect.ValueOf(landingEnglish), reflect.ValueOf(*l.landing))
	}

	// The delisting request combines several format strings.
	for _, l := range languages {
		for _, cause := range []block.Cause{block.Trap, block.Dictionary} {
			own := control.OwnBlock{
				Source:  attackerPrefix,
				Blocked: true,
				Cause:   cause,
				Stays:   control.StaysUnknown,
				Since:   time.Now(),
				Until:   time.Now().Add(time.Hour),
			}
			page := l.newBlockPage(&own)

			subject, body := l.delistingRequest(&own, "https://mx.example.org/blocked/x", page.Text)

			wantContains(t, l.code+" subject", subject, "198.18.0.1")
			wantLacks(t, l.code+" request", subject+body, "%!")
		}
	}
}

func TestLandingPageShowsChecksToRejectedVisitor(t *testing.T) {
	agent := newLandingAgent()
	agent.cases["rejected"] = control.OwnBlock{Source: netip.MustParsePrefix("198.51.100.66/32"), Rejected: true}
	proxy := serveLandingSite(t, agent).forwardedFor("198.51.100.66")

	for _, path := range []string{"/blocked/", "/blocked/rejected"} {
		text := proxy.get(path).text
		wantContains(t, path, text, "recently rejected", "Spamhaus", "Reverse DNS", "HELO name")
		wantLacks(t, path, text, "retries")
	}
}
