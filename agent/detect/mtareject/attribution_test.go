package mtareject

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

const (
	dqsKey    = "abcdefgh0123456789abcdefgh" // access key of Spamhaus's Data Query Service
	dqsZone   = dqsKey + ".zen.dq.spamhaus.net"
	barracuda = "b.barracudacentral.org"
	spamcop   = "bl.spamcop.net"

	envelope = "; from=<a@example.net> to=<b@example.org> proto=ESMTP helo=<h>"
)

// The following functions return the log lines of one session in which the MTA rejects 198.18.0.7, which is botAddr.

// postscreenDrop is a session that postscreen drops without naming a list.
func postscreenDrop() []string {
	return []string{
		"postfix/postscreen[7]: DNSBL rank 3 for [198.18.0.7]:4000",
		"postfix/postscreen[7]: DISCONNECT [198.18.0.7]:4000",
	}
}

// postscreenEnforce is a session in which postscreen rejects a recipient and names a list.
func postscreenEnforce(name string) []string {
	drop := postscreenDrop()
	rejection := "postfix/postscreen[7]: NOQUEUE: reject: RCPT from [198.18.0.7]:4000: " +
		"550 5.7.1 Service unavailable; client [198.18.0.7] blocked using " + name + envelope
	return []string{drop[0], rejection, drop[1]}
}

func smtpdReply(reply string) []string {
	return []string{
		"postfix/smtpd[7]: NOQUEUE: reject: RCPT from h[198.18.0.7]: " + reply + envelope,
		"postfix/smtpd[7]: disconnect from h[198.18.0.7]",
	}
}

func smtpdBlocked(name string) []string {
	return smtpdReply("554 5.7.1 Service unavailable; Client host [198.18.0.7] blocked using " + name)
}

func eximReply(text string) []string {
	return []string{"exim[7]: H=(h) [198.18.0.7] F=<a@example.net> rejected RCPT <b@example.org>: " + text}
}

// logTwoSessions passes the lines of a session to the tracker twice, which is enough for a block.
func logTwoSessions(tracker *Tracker, lines []string) {
	parser := maillog.New(maillog.Options{})
	for range 2 {
		for _, line := range lines {
			var e maillog.Event
			now := time.Now()
			stamped := now.Format(time.RFC3339) + " mx1 " + line
			if parser.Parse([]byte(stamped), now, &e) {
				tracker.Observe(&e, now)
			}
		}
		time.Sleep(time.Minute)
	}
}

// For each common way to configure DNSBLs in Postfix and Exim, the Tracker must query the lists that the MTA uses,
// block only what they confirm, and explain the rejection.
func TestCommonSetups(t *testing.T) {
	weighted := Settings{
		Threshold: 2,
		Sites: []Site{
			{Name: barracuda, Filter: "127.0.0.2", Weight: 2},
			{Name: zenZone, Filter: "127.0.0.[2..11]", Weight: 3},
		},
	}
	summed := Settings{
		Sites:     []Site{{Name: zenZone, Weight: 2}, {Name: barracuda, Weight: 1}, {Name: spamcop, Weight: 1}},
		Threshold: 2,
	}
	dqsAndSpamcop := Settings{Sites: []Site{{Name: dqsZone}, {Name: spamcop}}}

	type answers = map[string]string // return code by zone
	for _, tt := range []struct {
		name     string
		settings Settings
		session  []string
		answers  answers
		blocked  string // description of the block; "" for no block
		problem  string // list for which the status must report a problem
		why      string // part of DescribeRejection

		unknownList bool   // the status must report rejections by an unknown list
		unusedZone  string // a zone that must not be queried
	}{
		{
			name:     "both lists",
			settings: weighted,
			session:  postscreenDrop(),
			answers:  answers{zenZone: codeXBL, barracuda: "127.0.0.2"},
			blocked:  "zen.spamhaus.org (XBL)",
			why:      "listed on zen.spamhaus.org in 2 sessions",
		},
		{
			name:     "only the lighter list",
			settings: weighted,
			session:  postscreenDrop(),
			answers:  answers{barracuda: "127.0.0.2"},
			blocked:  barracuda + " (Barracuda)",
			why:      "listed on " + barracuda,
		},
		{
			name:     "the heavier list fails",
			settings: weighted,
			session:  postscreenDrop(),
			answers:  answers{zenZone: codeOpenResolver, barracuda: "127.0.0.2"},
			blocked:  barracuda + " (Barracuda)",
			problem:  zenZone,
			why:      "listed on " + barracuda,
		},
		{
			name:     "the heavier list times out",
			settings: weighted,
			session:  postscreenDrop(),
			answers:  answers{zenZone: timesOut, barracuda: "127.0.0.2"},
			blocked:  barracuda + " (Barracuda)",
			problem:  zenZone,
			why:      "listed on " + barracuda,
		},
		{
			name:     "two light lists add up",
			settings: summed,
			session:  postscreenEnforce(zenZone),
			answers:  answers{zenZone: codeOpenResolver, barracuda: "127.0.0.2", spamcop: "127.0.0.2"},
			blocked:  barracuda + " (Barracuda)",
			problem:  zenZone,
			why:      "listed on " + barracuda,
		},
		{
			name:     "only an error reaches the threshold",
			settings: summed,
			session:  postscreenDrop(),
			answers:  answers{zenZone: codeOpenResolver, spamcop: "127.0.0.2"},
			problem:  zenZone,
			why:      "but zen.spamhaus.org is not working",
		},
		{
			name:     "postscreen ignores the result",
			settings: Settings{PostscreenLogsOnly: true},
			session:  postscreenDrop(),
			why:      "set to ignore",
		},
		{
			name:        "postscreen's settings are unknown",
			session:     postscreenDrop(),
			unknownList: true,
			why:         "failed postscreen's DNSBL test in 2 sessions",
		},

		// The name in the log may differ from the configured one.
		{
			name:       "postscreen hides the key",
			settings:   Settings{Sites: []Site{{Name: dqsZone, Weight: 1}}, Threshold: 1},
			session:    postscreenEnforce(zenZone),
			answers:    answers{dqsZone: codeXBL, zenZone: codeOpenResolver},
			blocked:    "zen.dq.spamhaus.net (XBL)",
			why:        "zen.dq",
			unusedZone: zenZone,
		},
		{
			name:       "smtpd logs the public zone",
			settings:   dqsAndSpamcop,
			session:    smtpdBlocked(zenZone),
			answers:    answers{dqsZone: codeXBL, zenZone: codeOpenResolver},
			blocked:    "zen.dq.spamhaus.net (XBL)",
			why:        "zen.dq",
			unusedZone: zenZone,
		},
		{
			name:     "smtpd logs a word",
			settings: dqsAndSpamcop,
			session:  smtpdReply("554 5.7.1 Client host 198.18.0.7 blocked using ZEN - see there"),
			answers:  answers{dqsZone: codeXBL},
			blocked:  "zen.dq.spamhaus.net (XBL)",
			why:      "zen.dq",
		},
		{
			name:     "smtpd logs no name",
			settings: dqsAndSpamcop,
			session:  smtpdReply("554 5.7.1 Service unavailable; Client host [198.18.0.7] is not welcome"),
			answers:  answers{spamcop: "127.0.0.2"},
			blocked:  spamcop + " (SpamCop)",
			why:      spamcop,
		},
		{
			name:    "smtpd logs the key",
			session: smtpdBlocked(dqsZone),
			answers: answers{dqsZone: codeXBL},
			blocked: "zen.dq.spamhaus.net (XBL)",
			why:     "zen.dq",
		},
		{
			name:        "a word without settings",
			session:     smtpdBlocked("ZEN"),
			unknownList: true,
			why:         "listed on zen in 2",
		},
		{
			name:       "a private mirror",
			settings:   Settings{Sites: []Site{{Name: "zen.mirror.example"}}, CustomReplies: true},
			session:    smtpdBlocked(zenZone),
			answers:    answers{"zen.mirror.example": codeXBL, zenZone: codeOpenResolver},
			blocked:    "zen.mirror.example",
			why:        "zen.mirror",
			unusedZone: zenZone,
		},
		{
			name:     "a list from an access table",
			settings: dqsAndSpamcop,
			session:  smtpdBlocked(barracuda),
			answers:  answers{barracuda: "127.0.0.2"},
			blocked:  barracuda + " (Barracuda)",
			why:      barracuda,
		},
		{
			name:     "the PBL alone",
			settings: Settings{Sites: []Site{{Name: "pbl.spamhaus.org"}}},
			session:  smtpdBlocked("pbl.spamhaus.org"),
			answers:  answers{"pbl.spamhaus.org": codePBL},
			blocked:  "pbl.spamhaus.org (PBL)",
			why:      "pbl.",
		},

		// These replies of Postfix cause no block.
		{
			name:    "an error code",
			session: smtpdBlocked(zenZone + "; Error: open resolver"),
			answers: answers{zenZone: codeOpenResolver},
			problem: zenZone,
			why:     "the client is not at fault",
		},
		{
			name:     "a deferral",
			settings: dqsAndSpamcop,
			session:  smtpdReply("450 4.7.1 Service unavailable; Client host [198.18.0.7] blocked using " + spamcop),
			answers:  answers{spamcop: "127.0.0.2"},
			why:      "deferred",
		},
		{
			name:     "a list of domains",
			settings: dqsAndSpamcop,
			session: smtpdReply("554 5.7.1 Service unavailable; " +
				"Sender address [a@example.net] blocked using dbl.spamhaus.org"),
			answers: answers{spamcop: "127.0.0.2"},
			why:     "may be a list of clients, domains",
		},

		// Exim
		{
			name: "cPanel",
			session: eximReply(`"JunkMail rejected - (h) [198.18.0.7] is in an RBL: ` +
				`Blocked - see https://www.spamcop.net/bl.shtml?198.18.0.7"`),
			answers: answers{spamcop: "127.0.0.2"},
			blocked: spamcop + " (SpamCop)",
			why:     spamcop,
		},
		{
			name:        "cPanel with another list",
			session:     eximReply(`"JunkMail rejected - (h) [198.18.0.7] is in an RBL: see https://bl.example.net/"`),
			unknownList: true,
			why:         "listed on a DNSBL",
		},
		{
			name:    "Exim's local blocklist",
			session: eximReply("sender IP address 198.18.0.7 is locally blacklisted here"),
			why:     "because of a blocklist",
		},
		{
			name:    "Exim's list of domains",
			session: eximReply("Email blocked by dbl.spamhaus.org"),
			why:     "dbl.spamhaus.org",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var queried sync.Map
				h := newTestHost(t, func(zone string, a netip.Addr) string {
					queried.Store(zone, true)
					code := tt.answers[zone]
					isFailure := code == codeOpenResolver || code == timesOut // affects all addresses
					if a == botAddr || isFailure {
						return code
					}
					return notListed
				})
				h.settings = tt.settings
				h.start()

				logTwoSessions(h.tracker, tt.session)

				blocked := ""
				if h.blockCount() > 0 {
					blocked = h.blocked[0].Description
				}
				if blocked != tt.blocked {
					t.Errorf("description of the block = %q, want %q", blocked, tt.blocked)
				}

				problem, _, _ := strings.Cut(h.statusProblem(), ":")
				if problem != tt.problem {
					t.Errorf("list with a problem = %q, want %q", problem, tt.problem)
				}
				if got := h.tracker.RejectsByUnknownLists(); got != tt.unknownList {
					t.Errorf("RejectsByUnknownLists() = %t, want %t", got, tt.unknownList)
				}

				why := h.tracker.DescribeRejection(botAddr)
				if !strings.Contains(why, tt.why) {
					t.Errorf("DescribeRejection() = %q, want it to contain %q", why, tt.why)
				}

				if _, ok := queried.Load(tt.unusedZone); ok {
					t.Errorf("%s was queried although the MTA does not use it", tt.unusedZone)
				}

				saved, _ := h.tracker.Save()
				output := fmt.Sprint(h.blocked, h.tracker.Status(), why, string(saved))
				if strings.Contains(output, dqsKey) {
					t.Errorf("the key is exposed: %s", output)
				}
			})
		})
	}
}

// Release 0.3.0 saved the public zone as a list of its own if the MTA logged it in place of the keyed one.
func TestSavedAliasIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listNothing)
		h.settings = Settings{Sites: []Site{{Name: dqsZone}}}
		h.savedState = fmt.Appendf(nil, `{"lists":{"zen.spamhaus.org":{"last":%d}}}`, time.Now().Unix())
		h.start()

		if s := h.tracker.Status(); len(s) != 1 || s[0].Zone != "zen.dq.spamhaus.net" {
			t.Errorf("Status() = %+v, want only the configured list", s)
		}
	})
}

// Accepted clients are not queried, so the status does not count them.
func TestStatusCountsOnlyQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startTestHost(t, listOnly(codeXBL, botAddr))

		logTwoSessions(h.tracker, smtpdBlocked(zenZone))
		h.acceptSession(netip.MustParseAddr("198.18.0.9"))
		h.acceptSession(netip.MustParseAddr("198.18.0.10"))

		if s := h.tracker.Status()[0]; s.Queried != 1 || s.Listed != 1 {
			t.Errorf("got %d lookups and %d listings, want 1 and 1", s.Queried, s.Listed)
		}
	})
}

func TestStatusExplainsThatDeferralsCauseNoBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.2", botAddr))
		h.settings = Settings{Sites: []Site{{Name: spamcop}}}
		h.start()

		logTwoSessions(h.tracker,
			smtpdReply("450 4.7.1 Service unavailable; Client host [198.18.0.7] blocked using "+spamcop))
		if s := h.tracker.Status()[0]; s.CanBlock || !strings.Contains(s.Reason, "4xx") {
			t.Errorf("status = %+v, want no blocks because of the 4xx replies", s)
		}
	})
}

func TestIPv6OnlyListIsHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const zone = "ipv6.bl.example.net"
		listed := netip.MustParseAddr("2001:db8:1::7")
		h := newTestHost(t, listOnly("127.0.0.2", listed))
		h.dns.ipv6 = true
		h.dns.noIPv4 = true
		h.start()

		h.rejectSession(listed, zone)
		h.rejectSession(listed, zone)

		h.checkBlockCount("after two sessions", 1)
		h.checkNoProblem("of an IPv6-only list")
	})
}

// After a login on port 25, the PBL causes no blocks even if the MTA uses it directly instead of through ZEN.
func TestPBLAloneRespectsPort25Logins(t *testing.T) {
	for _, zone := range []string{"pbl.spamhaus.org", dqsKey + ".pbl.dq.spamhaus.net"} {
		synctest.Test(t, func(t *testing.T) {
			h := startTestHost(t, listOnly(codePBL, botAddr))

			h.logInOnPort25()
			logTwoSessions(h.tracker, smtpdBlocked(zone))
			h.checkBlockCount("by "+zone, 0)
		})
	}
}

// Rejections that name no list arrive while the settings are still being read. The settings then explain them: the bot
// is blocked, and the status reports no unknown list.
func TestUnnamedRejectionsBeforeSettingsAreRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly(codeXBL, botAddr))
		h.settings = Settings{Sites: []Site{{Name: zenZone, Weight: 1}}, Threshold: 1}
		h.settingsDelay = time.Hour
		h.start()

		for i := range 2 * minUnattributedSources {
			h.rejectSession(clientAddr(i), "")
		}
		logTwoSessions(h.tracker, postscreenDrop())
		time.Sleep(h.settingsDelay)

		h.checkBlockCount("after the settings were read", 1)
		if h.tracker.RejectsByUnknownLists() {
			t.Error("RejectsByUnknownLists() = true, want false")
		}
	})
}

// Both lists answer 127.0.0.3, which only the filter for ZEN accepts.
func TestReportAppliesMTAFilter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.3", botAddr))
		h.settings = Settings{Sites: []Site{
			{Name: spamcop, Filter: "127.0.0.2"},
			{Name: zenZone, Filter: "127.0.0.[2..11]"},
		}}
		h.start()

		got := h.tracker.Report(t.Context(), botAddr)
		if len(got) != 2 || got[0].Result != dnslist.Neutral || got[1].Result != dnslist.Listed {
			t.Errorf("Report() = %+v, want a neutral answer and a listing", got)
		}
	})
}

// The first attempt to read the settings fails. The next one follows after settingsRetryInterval, not after an hour.
func TestUnreadableSettingsAreRetriedSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		tracker := New(Options{
			Resolver:         newTestHost(t, listNothing).dns,
			HasBlocks:        func(string) bool { return false },
			OnEnforcedChange: func([]string) {},
			ReadSettings: func(context.Context) (Settings, error) {
				if time.Since(start) < time.Second {
					return Settings{}, context.DeadlineExceeded
				}
				return Settings{Sites: []Site{{Name: zenZone}}}, nil
			},
		})

		go tracker.Run(t.Context(), func(Rejection) {})
		time.Sleep(2 * settingsRetryInterval)
		if len(tracker.Status()) != 1 {
			t.Errorf("Status() = %+v, want the configured list", tracker.Status())
		}
	})
}

// After the settings get a new access key, queries use it even if the log still shows the old one.
func TestChangedKeyIsUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const oldZone, newZone = "0123456789abcdefold.bl.example.net", "0123456789abcdefnew.bl.example.net"
		h := newTestHost(t, func(zone string, a netip.Addr) string {
			if zone == newZone && a == botAddr {
				return "127.0.0.2"
			}
			return notListed
		})
		var zone atomic.Value
		zone.Store(oldZone)
		h.readSettings = func() Settings { return Settings{Sites: []Site{{Name: zone.Load().(string)}}} }
		h.savedState = []byte(`{"lists":{"bl.example.net":{}}}`)
		h.start()

		zone.Store(newZone)
		h.tracker.ScheduleSettingsReload()
		synctest.Wait()
		logTwoSessions(h.tracker, smtpdBlocked(oldZone))
		h.checkBlockCount("with the new key", 1)
	})
}

func TestRemovingBrokenListClearsItsProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, func(zone string, _ netip.Addr) string {
			if zone == zenZone {
				return codeOpenResolver
			}
			return notListed
		})
		var isRemoved atomic.Bool
		h.readSettings = func() Settings {
			if isRemoved.Load() {
				return Settings{Sites: []Site{{Name: spamcop, Weight: 1}}, Threshold: 1}
			}
			return Settings{Sites: []Site{{Name: zenZone, Weight: 1}, {Name: spamcop, Weight: 1}}, Threshold: 1}
		}
		h.start()

		logTwoSessions(h.tracker, postscreenDrop())
		h.checkProblem("while the list is configured", zenZone)

		isRemoved.Store(true)
		time.Sleep(settingsReloadInterval)
		h.checkNoProblem("after the list was removed")
	})
}

// Without the settings, the list is known only from the rejection that follows the line with the rank.
func TestPostscreenWithoutSettingsCountsForNamedList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startTestHost(t, listNothing)

		session := func(a netip.Addr) {
			h.logPostfixRejection(a, byPostscreen, "")      // "DNSBL rank"
			h.logPostfixRejection(a, byPostscreen, zenZone) // "blocked using"
		}

		for i := range 2 * minUnattributedSources {
			session(clientAddr(i))
		}

		// postscreen knows no recipient, so an accepted message between two rejections is no exception.
		session(botAddr)
		h.acceptSession(botAddr)
		session(botAddr)
		time.Sleep(time.Minute)

		if h.tracker.RejectsByUnknownLists() {
			t.Error("RejectsByUnknownLists() = true, want false")
		}
		if s := h.tracker.Status()[0]; !s.CanBlock {
			t.Errorf("status = %+v, want a list that causes blocks", s)
		}

		time.Sleep(25 * time.Hour)
		if got := h.tracker.DescribeRejection(botAddr); got != "" {
			t.Errorf("DescribeRejection() a day later = %q, want nothing", got)
		}
	})
}
