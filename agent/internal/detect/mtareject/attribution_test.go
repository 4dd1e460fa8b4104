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

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const (
	dqsKey    = "abcdefgh0123456789abcdefgh"
	dqsZone   = dqsKey + ".zen.dq.spamhaus.net"
	barracuda = "b.barracudacentral.org"
	spamcop   = "bl.spamcop.net"
	listFails = "127.255.255.254"

	envelope = "; from=<a@example.net> to=<b@example.org> proto=ESMTP helo=<h>"
)

func postscreenDrop() []string {
	return []string{
		"postfix/postscreen[7]: DNSBL rank 3 for [198.18.0.7]:4000",
		"postfix/postscreen[7]: DISCONNECT [198.18.0.7]:4000",
	}
}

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

// logSessions passes the lines of a session to the tracker twice.
func logSessions(tracker *Tracker, lines []string) {
	parser := maillog.New(maillog.Options{})
	for range 2 {
		for _, line := range lines {
			var e maillog.Event
			now := time.Now()
			if parser.Parse([]byte(now.Format(time.RFC3339)+" mx1 "+line), now, &e) {
				tracker.Observe(&e, now)
			}
		}
		time.Sleep(time.Minute)
	}
}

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

	type answers = map[string]string // return code by zone; an error code applies to all addresses
	for _, tt := range []struct {
		name     string
		settings Settings
		session  []string
		answers  answers
		blocked  string // description of the block
		problem  string // list that the status must report, or "unknown"
		why      string
	}{
		{
			name:     "both lists",
			settings: weighted,
			session:  postscreenDrop(),
			answers:  answers{zenZone: "127.0.0.4", barracuda: "127.0.0.2"},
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
			answers:  answers{zenZone: listFails, barracuda: "127.0.0.2"},
			blocked:  barracuda + " (Barracuda)",
			problem:  zenZone,
			why:      "listed on " + barracuda,
		},
		{
			name:     "the heavier list times out",
			settings: weighted,
			session:  postscreenDrop(),
			answers:  answers{zenZone: "silent", barracuda: "127.0.0.2"},
			blocked:  barracuda + " (Barracuda)",
			problem:  zenZone,
			why:      "listed on " + barracuda,
		},
		{
			name:     "two light lists add up",
			settings: summed,
			session:  postscreenEnforce(zenZone),
			answers:  answers{zenZone: listFails, barracuda: "127.0.0.2", spamcop: "127.0.0.2"},
			blocked:  barracuda + " (Barracuda)",
			problem:  zenZone,
			why:      "listed on " + barracuda,
		},
		{
			name:     "only an error reaches the threshold",
			settings: summed,
			session:  postscreenDrop(),
			answers:  answers{zenZone: listFails, spamcop: "127.0.0.2"},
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
			name:    "postscreen's settings are unknown",
			session: postscreenDrop(),
			problem: "unknown",
			why:     "failed postscreen's DNSBL test in 2 sessions",
		},

		// The name in the log may differ from the configured one.
		{
			name:     "postscreen hides the key",
			settings: Settings{Sites: []Site{{Name: dqsZone, Weight: 1}}, Threshold: 1},
			session:  postscreenEnforce(zenZone),
			answers:  answers{dqsZone: "127.0.0.4", zenZone: listFails},
			blocked:  "zen.dq.spamhaus.net (XBL)",
			why:      "zen.dq",
		},
		{
			name:     "smtpd logs the public zone",
			settings: dqsAndSpamcop,
			session:  smtpdBlocked(zenZone),
			answers:  answers{dqsZone: "127.0.0.4", zenZone: listFails},
			blocked:  "zen.dq.spamhaus.net (XBL)",
			why:      "zen.dq",
		},
		{
			name:     "smtpd logs a word",
			settings: dqsAndSpamcop,
			session:  smtpdReply("554 5.7.1 Client host 198.18.0.7 blocked using ZEN - see there"),
			answers:  answers{dqsZone: "127.0.0.4"},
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
			answers: answers{dqsZone: "127.0.0.4"},
			blocked: "zen.dq.spamhaus.net (XBL)",
			why:     "zen.dq",
		},
		{
			name:    "a word without settings",
			session: smtpdBlocked("ZEN"),
			problem: "unknown",
			why:     "listed on zen in 2",
		},
		{
			name:     "a private mirror",
			settings: Settings{Sites: []Site{{Name: "zen.mirror.example"}}, CustomReplies: true},
			session:  smtpdBlocked(zenZone),
			answers:  answers{"zen.mirror.example": "127.0.0.4", zenZone: listFails},
			blocked:  "zen.mirror.example",
			why:      "zen.mirror",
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
			answers:  answers{"pbl.spamhaus.org": "127.0.0.10"},
			blocked:  "pbl.spamhaus.org (PBL)",
			why:      "pbl.",
		},

		// These replies of Postfix cause no block.
		{
			name:    "an error code",
			session: smtpdBlocked(zenZone + "; Error: open resolver"),
			answers: answers{zenZone: listFails},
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
			why:     "because of a DNSBL",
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
			name:    "cPanel with another list",
			session: eximReply(`"JunkMail rejected - (h) [198.18.0.7] is in an RBL: see https://bl.example.net/"`),
			problem: "unknown",
			why:     "listed on a DNSBL",
		},
		{
			name:    "Exim's local blocklist",
			session: eximReply("sender IP address 198.18.0.7 is locally blacklisted here"),
			why:     "local blocklist",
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
					if code := tt.answers[zone]; a == botAddr || code == listFails || code == "silent" {
						return code
					}
					return ""
				})
				h.settings = tt.settings
				defer h.start(nil).stop()
				logSessions(h.tracker, tt.session)

				blocked := ""
				if h.blockCount() > 0 {
					blocked = h.blocked[0].Description
				}

				if blocked != tt.blocked {
					t.Errorf("description of the block = %q, want %q", blocked, tt.blocked)
				}
				problem, _, _ := strings.Cut(h.statusProblem(), ":")
				if h.tracker.RejectsByUnknownLists() {
					problem += "unknown"
				}

				if problem != tt.problem {
					t.Errorf("list with a problem = %q, want %q", problem, tt.problem)
				}

				why := h.tracker.DescribeRejection(botAddr)
				if !strings.Contains(why, tt.why) {
					t.Errorf("DescribeRejection() = %q, want it to contain %q", why, tt.why)
				}

				_, queriedPublicZone := queried.Load(zenZone)
				if queriedPublicZone && tt.answers[zenZone] == listFails && tt.problem == "" {
					t.Error("the public zone was queried although the MTA does not use it")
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
		h := newTestHost(t, listOnly(""))
		h.settings = Settings{Sites: []Site{{Name: dqsZone}}}
		saved := fmt.Appendf(nil, `{"lists":{"zen.spamhaus.org":{"last":%d}}}`, time.Now().Unix())
		defer h.start(saved).stop()

		if s := h.tracker.Status(); len(s) != 1 || s[0].Zone != "zen.dq.spamhaus.net" {
			t.Errorf("Status() = %+v, want only the configured list", s)
		}
	})
}

func TestStatusCountsOnlyQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.4", botAddr)).start(nil)
		defer h.stop()

		logSessions(h.tracker, smtpdBlocked(zenZone))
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
		defer h.start(nil).stop()

		logSessions(h.tracker,
			smtpdReply("450 4.7.1 Service unavailable; Client host [198.18.0.7] blocked using "+spamcop))
		if s := h.tracker.Status()[0]; s.CanBlock || !strings.Contains(s.NoBlockReason, "4xx") {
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
		defer h.start(nil).stop()

		h.rejectSession(listed, zone, 1)
		h.rejectSession(listed, zone, 1)

		h.checkBlockCount("after two sessions", 1)
		h.checkNoProblem("of an IPv6-only list")
	})
}

func TestPBLAloneRespectsPort25Logins(t *testing.T) {
	for _, zone := range []string{"pbl.spamhaus.org", dqsKey + ".pbl.dq.spamhaus.net"} {
		synctest.Test(t, func(t *testing.T) {
			h := newTestHost(t, listOnly("127.0.0.10", botAddr)).start(nil)
			defer h.stop()

			h.tracker.RecordAccepted(netip.MustParseAddr("198.18.3.3"), true, time.Now())
			logSessions(h.tracker, smtpdBlocked(zone))
			h.checkBlockCount("for a residential address", 0)
		})
	}
}

func TestRecordOnlyTrackerExplainsButTracksNoList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker := New(Options{RecordOnly: true})
		logSessions(tracker, smtpdBlocked(dqsZone))

		const want = "the mail server rejected it as listed on zen.dq.spamhaus.net in 2 sessions"
		if got := tracker.DescribeRejection(botAddr); got != want {
			t.Errorf("DescribeRejection() = %q, want %q", got, want)
		}
		if lists := tracker.Status(); len(lists) > 0 {
			t.Errorf("Status() = %+v, want no lists", lists)
		}
		if n := len(tracker.confirmRequests); n > 0 {
			t.Errorf("%d confirmations are queued, want none", n)
		}
	})
}

func TestUnnamedRejectionsBeforeSettingsAreRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.4", botAddr))
		h.settings = Settings{Sites: []Site{{Name: zenZone, Weight: 1}}, Threshold: 1}
		h.settingsDelay = time.Hour
		defer h.start(nil).stop()

		for i := range byte(2 * minUnattributedSources) {
			h.rejectSession(netip.AddrFrom4([4]byte{198, 18, 1, i}), "", 1)
		}
		logSessions(h.tracker, postscreenDrop())
		time.Sleep(h.settingsDelay)

		h.checkBlockCount("after the settings were read", 1)
		if h.tracker.RejectsByUnknownLists() {
			t.Error("RejectsByUnknownLists() = true, want false")
		}
	})
}

func TestReportAppliesMTAFilter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.3", botAddr))
		h.settings = Settings{Sites: []Site{
			{Name: spamcop, Filter: "127.0.0.2"},
			{Name: zenZone, Filter: "127.0.0.[2..11]"},
		}}
		defer h.start(nil).stop()

		got := h.tracker.Report(t.Context(), botAddr)
		if len(got) != 2 || got[0].Result != dnslist.Neutral || got[1].Result != dnslist.Listed {
			t.Errorf("Report() = %+v, want a neutral answer and a listing", got)
		}
	})
}

func TestUnreadableSettingsAreRetriedSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		tracker := New(Options{
			Resolver:         newTestHost(t, listOnly("")).dns,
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

func TestChangedKeyIsUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const oldZone, newZone = "0123456789abcdefold.bl.example.net", "0123456789abcdefnew.bl.example.net"
		h := newTestHost(t, func(zone string, a netip.Addr) string {
			if zone == newZone && a == botAddr {
				return "127.0.0.2"
			}
			return ""
		})
		var zone atomic.Value
		zone.Store(oldZone)
		h.readSettings = func() Settings { return Settings{Sites: []Site{{Name: zone.Load().(string)}}} }
		defer h.start([]byte(`{"lists":{"bl.example.net":{}}}`)).stop()

		zone.Store(newZone)
		h.tracker.ScheduleSettingsReload()
		synctest.Wait()
		logSessions(h.tracker, smtpdBlocked(oldZone))
		h.checkBlockCount("with the new key", 1)
	})
}

func TestRemovingBrokenListClearsItsProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, func(zone string, _ netip.Addr) string {
			return map[string]string{zenZone: listFails}[zone]
		})
		var first atomic.Int32
		h.readSettings = func() Settings {
			return Settings{
				Sites:     []Site{{Name: zenZone, Weight: 1}, {Name: spamcop, Weight: 1}}[first.Load():],
				Threshold: 1,
			}
		}
		defer h.start(nil).stop()

		logSessions(h.tracker, postscreenDrop())
		h.checkProblem("while the list is configured", zenZone)

		first.Store(1)
		time.Sleep(settingsReloadInterval)
		h.checkNoProblem("after the list was removed")
	})
}

// Without the settings, the list is known only from the rejection that follows the line with the rank.
func TestPostscreenWithoutSettingsCountsForNamedList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("")).start(nil)
		defer h.stop()

		session := func(a netip.Addr) {
			for _, name := range []string{"", zenZone} {
				h.tracker.recordRejection(a, loggedRejection{byPostscreen, name}, true, time.Now(), time.Now())
			}
		}

		for i := range byte(2 * minUnattributedSources) {
			session(netip.AddrFrom4([4]byte{198, 18, 1, i}))
		}
		session(botAddr)
		h.acceptSession(botAddr)
		session(botAddr)
		synctest.Wait()

		if h.tracker.RejectsByUnknownLists() {
			t.Error("RejectsByUnknownLists() = true, want false")
		}
		if s := h.tracker.Status()[0]; s.NoBlockReason == "" {
			t.Errorf("status = %+v, want a reason why the list causes no blocks", s)
		}

		time.Sleep(25 * time.Hour)
		if h.tracker.DescribeRejection(botAddr) != "" {
			t.Error("a rejection of yesterday is still described")
		}
	})
}
