package web

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv/browser"
)

// senderAgent is a fake agent that interprets each token as the name of a test case.
type senderAgent struct {
	*fakeAgent
	cases map[string]control.OwnBlock
}

// newSenderAgent returns an agent with variants of a block of 198.51.100.7. The sender can lift the block "known"
// itself. In the others, Stays gives the reason why it cannot, or the agent is in a dry run.
func newSenderAgent() *senderAgent {
	now := time.Now()
	blocked := control.OwnBlock{
		Source:  netip.MustParsePrefix("198.51.100.7/32"),
		Now:     now,
		Blocked: true,
		Cause:   block.Dictionary,
		Until:   now.Add(71 * time.Hour),
	}
	variant := func(cause block.Cause, stays control.DelistDenial) control.OwnBlock {
		own := blocked
		own.Cause = cause
		own.Stays = stays
		return own
	}

	manual := variant(block.Manual, control.StaysByHand)
	manual.Until = time.Time{}
	ipv6 := variant(block.DNSBL, control.StaysMonth)
	ipv6.Source = netip.MustParsePrefix("2001:db8:1234:5678::/64")
	network := variant(block.Dictionary, control.StaysUnknown)
	network.Network = netip.MustParsePrefix("198.51.100.0/24")
	dry := blocked
	dry.Passes = true

	return &senderAgent{cases: map[string]control.OwnBlock{
		"known":    blocked,
		"stranger": variant(block.Trap, control.StaysUnknown),
		"hand":     manual,
		"month":    ipv6,
		"today":    variant(block.Flood, control.StaysToday),
		"later":    variant(block.NoCause, "moon"), // a reason that only a later agent knows
		"network":  network,
		"dry":      dry,
	}}
}

func (a *senderAgent) Policy() (control.Policy, error) {
	return control.Policy{Page: "https://mx.example.org/"}, nil
}

func (a *senderAgent) CheckSender(context.Context, string, string) (control.SenderCheck, error) {
	return control.SenderCheck{}, nil
}

func (a *senderAgent) OwnBlock(token string) (control.OwnBlock, error) {
	o, ok := a.cases[token]
	if !ok {
		return o, &control.Error{Status: http.StatusNotFound, Text: "this link is invalid or has expired"}
	}
	return o, nil
}

func (a *senderAgent) EndOwnBlock(token string) (control.OwnBlock, error) {
	o, err := a.OwnBlock(token)
	if err == nil && o.Stays == "" {
		o = control.OwnBlock{Source: o.Source, Now: o.Now}
		a.cases[token] = o
	}
	return o, err
}

// serveSender starts the page for blocked senders. It returns the page's address and a function that stops the agent.
func serveSender(t *testing.T, a control.Agent) (at string, stop func()) {
	socket, stop := runAgent(t, a)
	at = freePort(t)
	s := NewSenderServer(Options{Listen: at, Socket: socket, Log: slog.New(slog.DiscardHandler)})
	runUntilCleanup(t, at, s.Run)
	return at, stop
}

// TestSelfServiceDelistingInBrowser opens the link of a blocked server, reads the reason and lifts the block, by
// keyboard and without JavaScript.
func TestSelfServiceDelistingInBrowser(t *testing.T) {
	b := browser.Start(t)
	at, stop := serveSender(t, newSenderAgent())
	b.DisableJavaScript()
	wantText := func(words ...string) {
		t.Helper()
		text := b.Text()
		wantContains(t, "page", text, words...)
		wantLacks(t, "page", text, "mxshield")
	}

	// These blocks cannot be lifted from the page.
	b.SetLanguage("en")
	for token, words := range map[string][]string{
		"stranger": {
			"We are blocking mail from 198.51.100.7", "(in 3 days)", "unwanted mail to our users",
			"What you can do", "by phone",
		},
		"hand":    {"An administrator or a tool", "does not expire", "Only we can lift this block"},
		"month":   {"We are blocking mail from 2001:db8:1234:5678::/64", "less than a month ago"},
		"today":   {"try again tomorrow"},
		"later":   {"like a spam source", "by phone"},
		"unknown": {"This link is not valid"},
	} {
		b.Open("http://" + at + "/blocked/" + token)
		wantText(words...)
		if b.Eval("document.querySelector('button')") != nil {
			t.Errorf("the page for the token %s has a delisting button, want none", token)
		}
		b.Screenshot("sender-" + token)
	}

	// The page follows the browser's language, and ignores punctuation after the token.
	b.SetLanguage("de-CH,de;q=0.9,en;q=0.8")
	b.Open("http://" + at + "/blocked/known.")
	wantText("Wir nehmen keine E-Mails von 198.51.100.7 an", "(in 3 Tagen)")
	b.Screenshot("sender-german")
	b.SetLanguage("nl, fr;q=0.5, en;q=0.3")
	b.Open("http://" + at + "/blocked/known")
	wantText("Nous bloquons les e-mails de 198.51.100.7", "(dans 3 jours)")
	b.Screenshot("sender-french")

	// A known sender lifts its block.
	b.SetLanguage("en")
	b.Open("http://" + at + "/blocked/known")
	b.Screenshot("sender-known")
	b.PressTab()
	b.WaitForFocus("button")
	b.PressEnter()
	wantText("We are not blocking 198.51.100.7", "Send your message again")
	b.Screenshot("sender-unblocked")

	stop()
	b.Open("http://" + at + "/blocked/known")
	wantText("temporarily unavailable")
}

// TestSenderPageUnblocksOnlyOnSameOriginPost also checks that the helpdesk routes are not served on the public
// listener.
func TestSenderPageUnblocksOnlyOnSameOriginPost(t *testing.T) {
	agent := newSenderAgent()
	at, _ := serveSender(t, agent)
	page := &testClient{t, at, http.Header{}}

	// The helpdesk's lookup shows the landing page, and its other routes count as invalid tokens.
	page.get("/?q=198.18.0.1").want(http.StatusOK, landingEnglish.Title)
	for _, path := range []string{"/let-in", "/block", "/enter.js", "/blocked/"} {
		page.get(path).want(http.StatusNotFound, "This link is not valid")
	}
	unblock := url.Values{"prefix": {"198.18.0.1"}, "ticket": {"1"}}
	page.post("/let-in", unblock).want(http.StatusNotFound, "This link is not valid")

	// Neither GET requests nor a form on another site lift the block.
	for range 3 {
		page.get("/blocked/known?button=1").want(http.StatusOK, "Unblock 198.51.100.7 now")
	}
	evil := &testClient{t, at, http.Header{"Sec-Fetch-Site": {"cross-site"}, "Accept-Language": {"fr"}}}
	evil.post("/blocked/known", url.Values{}).want(http.StatusForbidden, "Aucune modification n’a été effectuée")
	if !agent.cases["known"].Blocked {
		t.Error("the block was lifted by a GET or cross-site request")
	}

	page.post("/blocked/known", url.Values{}).want(http.StatusSeeOther)
	if agent.cases["known"].Blocked {
		t.Error("the block was not lifted by a same-origin POST")
	}
}

// TestSenderPageDescribesDryRunAndNetworkBlock checks that the page claims no block during a dry run, and attributes a
// network block to the network.
func TestSenderPageDescribesDryRunAndNetworkBlock(t *testing.T) {
	agent := newSenderAgent()
	dry := agent.cases["dry"]
	network := agent.cases["network"]

	for _, l := range languages {
		page := l.newBlockPage(&dry)
		if want := fmt.Sprintf(l.notBlocked.headline, "198.51.100.7"); page.Headline != want {
			t.Errorf("%s headline in a dry run = %q, want %q", l.code, page.Headline, want)
		}
		if page.DelistButton != "" {
			t.Errorf("%s page in a dry run has the button %q, want none", l.code, page.DelistButton)
		}

		wantContains(t, l.code+" text for a network block", l.newBlockPage(&network).Text, "198.51.100.0/24")
	}
}

// TestSenderPageHidesSpamtrap checks that a spamtrap block looks like a complaint block, and that the page shows the
// contact details.
func TestSenderPageHidesSpamtrap(t *testing.T) {
	for _, l := range languages {
		own := control.OwnBlock{
			Source:  attackerPrefix,
			Blocked: true,
			Cause:   block.Trap,
			Stays:   control.StaysUnknown,
			Contact: "+41 1 234 56 78",
		}
		trap := l.newBlockPage(&own)
		own.Cause = block.Complaint
		complaint := l.newBlockPage(&own)

		if diff := cmp.Diff(complaint, trap, cmp.AllowUnexported(senderPage{})); diff != "" {
			t.Errorf("%s page reveals the spamtrap (-complaint +trap):\n%s", l.code, diff)
		}
		if want := ": " + own.Contact; !strings.HasSuffix(trap.Contact, want) {
			t.Errorf("%s contact = %q, want the suffix %q", l.code, trap.Contact, want)
		}
	}
}

// TestInvalidTokensDoNotLockOutValidOnes checks that a valid token works even from the network of a client that guesses
// tokens.
func TestInvalidTokensDoNotLockOutValidOnes(t *testing.T) {
	socket, _ := runAgent(t, newSenderAgent())
	s := NewSenderServer(Options{Socket: socket, Log: slog.New(slog.DiscardHandler)})
	wantStatus := func(status int, link, from string) {
		t.Helper()
		r := httptest.NewRequest(http.MethodGet, "/blocked/"+link, nil)
		w := httptest.NewRecorder()
		r.Header.Set("X-Forwarded-For", from)
		s.Handler().ServeHTTP(w, r)
		if w.Code != status {
			t.Errorf("%s gets status %d for %s, want %d", from, w.Code, link, status)
		}
	}

	// Guess tokens from 198.51.100.0/24. The last address in the header is the visitor's.
	for i := range 300 {
		wantStatus(http.StatusNotFound, fmt.Sprint("wrong", i), fmt.Sprintf("192.0.2.1, 198.51.100.%d", i%256))
	}
	wantStatus(http.StatusOK, "known", "198.51.100.1, 192.0.2.1")
	wantStatus(http.StatusOK, "known", "198.51.100.1")
}

// TestSenderTranslationsAreComplete checks that each language has all texts with valid format verbs.
func TestSenderTranslationsAreComplete(t *testing.T) {
	for _, l := range languages {
		for cause := block.NoCause + 1; cause <= block.Manual; cause++ {
			reason := l.reasons[cause]
			isComplete := reason.explanation != "" && reason.advice != ""
			if cause != block.Trap && !isComplete {
				t.Errorf("%s has no text for %s", l.code, cause)
			}
		}

		for _, denial := range []control.DelistDenial{
			control.StaysByHand, control.StaysLogins, control.StaysUnknown, control.StaysMonth, control.StaysToday,
		} {
			if l.delistDenied[denial] == "" {
				t.Errorf("%s has no text for %s", l.code, denial)
			}
		}

		if slices.Contains([]notice{l.invalidLink, l.agentDown, l.rateLimited, l.crossSite}, notice{}) {
			t.Errorf("%s has no text for a notice", l.code)
		}

		for _, d := range []time.Duration{0, time.Minute, 50 * time.Minute, 3 * time.Hour, 60 * time.Hour} {
			own := newSenderAgent().cases["known"]
			own.Until = own.Now.Add(d)
			text := fmt.Sprint(l.newBlockPage(&own), l.invalidLink)
			wantLacks(t, fmt.Sprintf("%s page for a block of %v", l.code, d), text, "%!")
		}
	}
}

func TestNegotiateLanguage(t *testing.T) {
	for accept, want := range map[string]string{
		"":                     "en",
		"*":                    "en",
		"de":                   "de",
		"FR-ca, en;q=0.1":      "fr",
		"es, de;q=x, fr;q=0.2": "fr",
		"en;q=0, de;q=0.1":     "de",

		strings.Repeat(",;q=", 4000): "en",
	} {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.Header.Set("Accept-Language", accept)
		if got := negotiateLanguage(r).code; got != want {
			t.Errorf("negotiateLanguage(%.40q) = %s, want %s", accept, got, want)
		}
	}
}

func TestSenderPagePromisesNoDeliveryAfterDNSBLRejection(t *testing.T) {
	for _, l := range languages {
		for _, isBlocked := range []bool{false, true} {
			page := l.newBlockPage(&control.OwnBlock{
				Blocked:    isBlocked,
				Until:      time.Now(),
				Rejected:   true,
				RejectedBy: control.PublicList{Name: "Spamhaus"},
			})

			text := page.Text + page.ExpiryText
			wantContains(t, l.code+" page", text, "Spamhaus")
			wantLacks(t, l.code+" page", text, l.afterExpiryText, l.notBlocked.text)
		}
	}
}

func TestSenderPageExplainsAllowance(t *testing.T) {
	for _, l := range languages {
		bot := l.newBlockPage(&control.OwnBlock{Blocked: true, Allowance: 50, Firewalled: true})
		wantContains(t, l.code+" page of a firewalled client", bot.Text+bot.Advice, " 50 ", "PTR")

		server := l.newBlockPage(&control.OwnBlock{Blocked: true, Allowance: 10000})
		wantContains(t, l.code+" page of a mail server", server.Text, " 10000 ")
		wantLacks(t, l.code+" page of a mail server", server.Advice, l.firewallAdvice)
	}
}

func TestSenderPageSaysWhenToTryAgain(t *testing.T) {
	now := time.Now()
	for _, l := range languages {
		page := l.newBlockPage(&control.OwnBlock{
			Blocked:   true,
			Now:       now,
			Until:     now.Add(72 * time.Hour),
			NextTrial: now.Add(14 * time.Minute),
		})
		wantContains(t, l.code+" page", page.ExpiryText, l.inMinutes.format(14), " 90 ")
		wantLacks(t, l.code+" page", page.ExpiryText+page.Advice, l.inDays.format(3), l.afterExpiryText)

		page = l.newBlockPage(&control.OwnBlock{Blocked: true, Now: now})
		wantLacks(t, l.code+" page of a client without trials", page.ExpiryText, " 90 ")
	}
}

func TestSenderPageSaysThatLoginCanEndBlock(t *testing.T) {
	now := time.Now()
	for _, l := range languages {
		page := l.newBlockPage(&control.OwnBlock{
			Blocked:     true,
			Cause:       block.AuthBrute,
			Stays:       control.StaysLogins,
			Now:         now,
			Until:       now.Add(72 * time.Hour),
			LoginTrials: true,
		})
		wantContains(t, l.code+" page", page.ExpiryText, l.loginTrialText, " 15 ")
		wantLacks(t, l.code+" page", page.ExpiryText, l.inDays.format(3), l.afterExpiryText, "%!")
	}
}

// An office whose users are locked out has no sending server, and a feed may be renewed.
func TestSenderPageSaysWhatFollowsExpiry(t *testing.T) {
	now := time.Now()
	own := control.OwnBlock{Blocked: true, Now: now, Until: now.Add(time.Hour), Cause: block.AuthBrute}
	office := english.newBlockPage(&own)
	wantContains(t, "page of an office", office.ExpiryText, "you can connect to our mail server again")

	own.Cause = block.Feed
	for _, l := range languages {
		page := l.newBlockPage(&own)
		wantContains(t, l.code+" page for a feed", page.ExpiryText, l.feedExpiryText)
		wantLacks(t, l.code+" page for a feed", page.ExpiryText, l.afterExpiryText)
	}
}

// After a lift, a new block may only resume the original one.
func TestDelistOfferThreatensNoLongerBlock(t *testing.T) {
	for l, word := range map[*language]string{&english: "longer", &german: "länger", &french: "longtemps"} {
		page := l.newBlockPage(&control.OwnBlock{Blocked: true})
		wantLacks(t, l.code+" offer", page.DelistText, word)
	}
}

// The linked page has no contact if none is configured, or if the sender gets the button.
func TestLinkToSenderPageIsNamedAfterItsHeading(t *testing.T) {
	visitor := control.VisitorAnswer{OwnBlock: control.OwnBlock{Blocked: true}}
	for _, l := range languages {
		var landing landingPage
		l.setVisitorStatus(&landing, &visitor)

		want := l.newBlockPage(&visitor.OwnBlock).AdviceHeading
		if got := landing.Banner.LinkText; got != want {
			t.Errorf("the %s link text is %q, want %q", l.code, got, want)
		}
	}
}

func TestSenderPageDeniesNoBlockWhilePeerIsUnchecked(t *testing.T) {
	for _, l := range languages {
		for _, isRejected := range []bool{false, true} {
			own := control.OwnBlock{Source: attackerPrefix, Unconfirmed: true, Rejected: isRejected}
			what := fmt.Sprintf("%s page for %+v", l.code, own)

			page := l.newBlockPage(&own)
			if page.bannerStyle != styleWarning || l.unconfirmed.text == "" {
				t.Errorf("%s has the style %v and the text %q, want a warning", what, page.bannerStyle, page.Text)
			}
			wantContains(t, what, page.Text, l.unconfirmed.text)
			wantContains(t, what, page.Headline, fmt.Sprintf(l.unconfirmed.headline, "198.18.0.1"), "198.18.0.1")

			var landing landingPage
			l.setVisitorStatus(&landing, &control.VisitorAnswer{OwnBlock: own})
			wantContains(t, "landing "+what, fmt.Sprint(landing.VisitorStatus, landing.Banner), l.unconfirmed.text)
		}
	}
}

func TestNoticeIsHTMLOnlyForBrowsers(t *testing.T) {
	at, _ := serveSender(t, newSenderAgent())

	inBrowser := &testClient{t, at, http.Header{"Accept": {"text/html,*/*;q=0.8"}}}
	inBrowser.get("/blocked/unknown").want(http.StatusNotFound, english.invalidLink.headline, `<a href="./">`)

	for _, accept := range []string{"*/*", "text/plain", ""} {
		got := inBrowser.withHeader(http.Header{"Accept": {accept}}).get("/blocked/unknown").text
		if want := english.invalidLink.headline + "\n" + english.invalidLink.text + "\n"; got != want {
			t.Errorf("notice for the Accept header %q = %q, want %q", accept, got, want)
		}
	}
}
