package mtareject

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

const withZEN = "dns: {lists: [zen.spamhaus.org]}\n"

// startWith is like start, with the text of a config.
func (h *testHost) startWith(text string) {
	cfg, err := config.Parse("test.yaml", []byte(text))
	if err != nil {
		h.t.Fatal(err)
	}

	h.rule = cfg.RejectionRule()
	for i := range cfg.DNS.Lists {
		if err := cfg.DNS.Lists[i].LoadKey(); err != nil {
			h.t.Fatal(err)
		}
	}
	if !cfg.DNS.DetectLists {
		h.named = dnslist.NewEngine(dnslist.Options{Lists: cfg.DNS.Lists, Resolver: h.dns})
	}
	h.start()
}

// score looks up a client on dns.lists, as the agent does when it connects.
func (h *testHost) score(a netip.Addr) {
	collector := h.named.NewCollector()
	collector.Add(a, time.Now().Unix())
	collector.Flush()
	time.Sleep(time.Second)
}

// Each setup either blocks the bot, or gives the same reason in the status and for the client, without a warning.
func TestSetupBlocksOrSaysWhyNot(t *testing.T) {
	const policy = "554 5.7.1 <b@example.org>: Recipient address rejected: "
	spam := smtpdReply("554 5.7.1 Spam message rejected")
	for i, line := range spam {
		spam[i] = strings.Replace(line, "reject: RCPT", "milter-reject: END-OF-MESSAGE", 1)
	}
	rank := postscreenDrop()
	deferred := postscreenEnforce(zenZone)
	deferred[1] = strings.Replace(deferred[1], "550 5.7.1", "450 4.7.1", 1)
	weighted := Settings{Sites: []Site{{Name: zenZone, Weight: 2}, {Name: spamcop, Weight: 1}}, Threshold: 3}

	for name, tt := range map[string]struct {
		config   string
		settings Settings
		readErr  error    // of the settings
		session  []string // default: smtpd rejects by ZEN
		code     string   // on ZEN; default: XBL
		hasUsers bool
		blocks   int
		reason   string
	}{
		"PBL":                    {config: withZEN, code: codePBL, blocks: 1},
		"PBL with users":         {config: withZEN, code: codePBL, hasUsers: true, reason: "+incoming_interface"},
		"PBL and XBL with users": {code: codePBL + " " + codeXBL, hasUsers: true, blocks: 1},
		"code without points":    {config: `dns: {lists: ["zen.spamhaus.org=127.0.0.2"]}`},
		"part of ZEN":            {config: withZEN, session: smtpdBlocked("xbl.spamhaus.org"), blocks: 1},
		"mirror":                 {config: withZEN, session: smtpdBlocked("zen.example.org"), blocks: 1},

		"missing list": {config: "dns: {lists: [bl.spamcop.net]}", reason: "not in dns.lists"},
		"missing list and weak listing": {
			config: withZEN, session: smtpdBlocked(barracuda), code: codePBL, reason: "not in dns.lists",
		},
		"no lists":                     {config: "dns: {lists: none}", reason: "not in dns.lists"},
		"no weight":                    {config: "weights: {dnsbl_reject: 0}", reason: "weight 0"},
		"no listing points":            {config: withZEN + "weights: {listed: 0}", reason: "weight 0"},
		"lowered weight":               {config: withZEN + "weights: {dnsbl_reject: 5}", reason: "20 rejections"},
		"lowered weight without lists": {config: "weights: {dnsbl_reject: 5}", blocks: 1},

		"one of two weighted lists": {config: withZEN, settings: weighted, session: rank, blocks: 1},
		"weights too low": {
			config: "dns: {lists: [zen.spamhaus.org, bl.spamcop.net]}", settings: weighted, session: rank,
		},
		"unreadable postscreen drops":  {config: withZEN, session: rank, blocks: 1},
		"unreadable postscreen defers": {config: withZEN, session: slices.Concat(rank[:1], deferred)},
		"unreadable postscreen passes": {config: withZEN, session: []string{
			rank[0], "postfix/smtpd[7]: connect from h[198.18.0.7]", "postfix/smtpd[7]: disconnect from h[198.18.0.7]",
		}},
		"postscreen starts to defer": {settings: Settings{Sites: weighted.Sites, Threshold: 1}, session: deferred},
		"soft_bounce":                {settings: Settings{Sites: weighted.Sites, Threshold: 1, PostscreenDefers: true}, session: rank},

		"policy server names a list": {
			config: withZEN, session: smtpdReply(policy + "listed on " + zenZone), code: codePBL, blocks: 1,
		},
		"unexplained":               {config: withZEN, session: smtpdReply(policy + "No"), blocks: 1},
		"unexplained without lists": {session: smtpdReply(policy + "No")},
		"unexplained and weak":      {config: withZEN, session: smtpdReply(policy + "No"), code: codePBL},
		"unexplained and served":    {config: withZEN, settings: weighted, session: smtpdReply(policy + "No")},
		"postconf times out":        {config: withZEN, readErr: context.DeadlineExceeded, session: smtpdReply(policy + "No")},
		"postconf fails":            {config: withZEN, readErr: os.ErrPermission, session: smtpdReply(policy + "No"), blocks: 1},

		"spam and a list with points": {config: withZEN, session: spam},
		"spam and confirm_only": {
			config: "dns: {lists: [{zone: zen.spamhaus.org, confirm_only: true}]}", session: spam, blocks: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newTestHost(t, func(zone string, a netip.Addr) string {
					if zone == zenZone && a == botAddr {
						return cmp.Or(tt.code, codeXBL)
					}
					return notListed
				})
				h.settings = tt.settings
				h.settingsErr = tt.readErr
				h.startWith(tt.config)
				if tt.hasUsers {
					h.logInOnPort25()
				}
				if tt.session == nil {
					tt.session = smtpdBlocked(zenZone)
				}

				logTwoSessions(h.tracker, tt.session)
				h.checkBlockCount("after two sessions", tt.blocks)
				h.checkNoProblem("of a deliberate setup")

				status := ""
				for _, s := range h.tracker.Status() {
					status += s.Reason + s.Hint
				}
				for _, text := range []string{status, h.tracker.DescribeRejection(botAddr)} {
					if !strings.Contains(text, tt.reason) {
						t.Errorf("explanation = %q, want it to contain %q", text, tt.reason)
					}
				}
			})
		})
	}
}

// With 5 points for each, 20 quick rejections cause a block, and one an hour never does.
func TestLoweredWeightBlocksNoSooner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := clientAddr(1)
		h := newTestHost(t, listOnly(codeXBL, botAddr, slow))
		h.startWith(withZEN + "weights: {dnsbl_reject: 5}")

		for range 30 {
			h.rejectSession(slow, zenZone)
			time.Sleep(time.Hour)
		}
		for range 19 {
			h.rejectSession(botAddr, zenZone)
		}
		h.checkBlockCount("after 19 quick rejections", 0)

		h.rejectSession(botAddr, zenZone)
		h.checkBlockCount("after 20 quick rejections", 1)
	})
}

func TestBotnetDoesNotEndBlocksButFaultyListDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listNetwork(codeXBL, "198.18.0.0/15"))
		h.startWith(withZEN)
		for i := range 100 {
			h.score(clientAddr(i))
		}
		if got := h.named.Status().Zones[0].IPv4.State; got != dnslist.Suspended {
			t.Fatalf("state of the scoring after 100 listed clients = %s, want suspended", got)
		}

		logTwoSessions(h.tracker, smtpdBlocked(zenZone))
		for range 2 {
			h.tracker.Observe(&maillog.Event{Kind: maillog.Other, Source: clientAddr(99), Unexplained: true}, time.Now())
			time.Sleep(5 * time.Second)
		}
		h.checkBlockCount("during the botnet's run", 2)

		time.Sleep(35 * time.Minute)
		h.dns.answerAllWith(codeOpenResolver)
		h.score(botAddr)
		h.checkEnforced("after the scoring got an error code", "")
	})
}

func TestNamedListOfAllPublicAddressesConfirmsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, func(_ string, a netip.Addr) string {
			if a.IsLoopback() {
				return notListed
			}
			return codeXBL
		})
		h.startWith(withZEN)

		logTwoSessions(h.tracker, smtpdBlocked(zenZone))
		h.checkBlockCount("after two sessions", 0)
		h.checkProblem("after two sessions", "randomly chosen")
	})
}

func TestScoringAndConfirmingShareOneBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly(codeXBL, botAddr))
		h.startWith("dns: {lists: [{zone: zen.spamhaus.org, daily: 50}]}")
		for i := range 50 {
			h.score(clientAddr(i))
		}

		logTwoSessions(h.tracker, smtpdBlocked(zenZone))
		h.checkBlockCount("without a budget", 0)
		if s := h.tracker.Status()[0]; s.CanBlock || !strings.Contains(s.Reason, "daily") {
			t.Errorf("status = %+v, want no blocks because of the daily limit", s)
		}
	})
}

func TestUnexplainedRejectionsOfUnlistedClientCostNoQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listNothing)
		h.startWith(withZEN)
		h.score(botAddr)
		want := h.dns.queryCount()

		for range 5 {
			h.tracker.Observe(&maillog.Event{Kind: maillog.Other, Source: botAddr, Unexplained: true}, time.Now())
			time.Sleep(5 * time.Second)
		}
		if got := h.dns.queryCount(); got != want {
			t.Errorf("%d queries were sent, want %d", got, want)
		}
	})
}

func TestGuessedZoneAsksForTheServersKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startTestHost(t, answerAlways(codeOpenResolver))
		logTwoSessions(h.tracker, eximReply(
			`"JunkMail rejected - (h) [198.18.0.7] is in an RBL: see https://check.spamhaus.org/query/ip/198.18.0.7"`))
		h.checkProblem("on cPanel", "if the mail server uses DQS", keyedZEN)
	})
}

func TestShortKeyOfNamedListIsNotExposed(t *testing.T) {
	const key = "shortkey"
	keyFile := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(keyFile, []byte(key), 0o600); err != nil {
		t.Fatal(err)
	}

	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly(codeXBL, botAddr))
		h.settings = Settings{Sites: []Site{{Name: key + ".bl.example.net"}}}
		h.startWith(`dns: {lists: [{zone: bl.example.net, codes: {"127.0.0.4": 9}, key_file: ` + keyFile + `}]}`)

		logTwoSessions(h.tracker, smtpdBlocked(key+".bl.example.net"))
		h.checkBlockCount("after two sessions", 1)
		saved, _ := h.tracker.Save()
		output := fmt.Sprint(h.tracker.Status(), h.tracker.DescribeRejection(botAddr), string(saved))
		if strings.Contains(output, key) {
			t.Errorf("output = %s, want it without the key", output)
		}
	})
}

// Answers without a listing point to another resolver. A code that dns.lists leaves out is deliberate.
func TestContradictedNamedListIsReported(t *testing.T) {
	for _, code := range []string{notListed, codePBL} {
		synctest.Test(t, func(t *testing.T) {
			h := newTestHost(t, listNetwork(code, "198.18.0.0/15"))
			h.startWith(`dns: {lists: ["zen.spamhaus.org=127.0.0.[2..9]"]}`)
			for i := range 2 * minUnconfirmedRejections {
				h.rejectSession(clientAddr(i/2), zenZone)
			}

			h.checkEnforced("without the PBL's codes", zenZone)
			if code == notListed {
				h.checkProblem("without listings", "dns.resolvers")
			} else {
				h.checkNoProblem("with ignored codes")
			}
		})
	}
}

func TestSecondListBlocksPBLClientDespiteUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly(codePBL, botAddr))
		h.settings = Settings{Sites: []Site{{Name: zenZone, Weight: 3}, {Name: spamcop, Weight: 2}}, Threshold: 2}
		h.start()
		h.logInOnPort25()

		logTwoSessions(h.tracker, postscreenDrop())
		h.checkBlockCount("after two sessions", 1)
	})
}
