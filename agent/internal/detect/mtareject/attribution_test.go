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
	return []string{"postfix/postscreen[7]: DNSBL rank 3 for [198.18.0.7]:4000", "postfix/postscreen[7]: DISCONNECT [198.18.0.7]:4000"}
}

func postscreenEnforce(name string) []string {
	drop := postscreenDrop()
	return []string{drop[0], "postfix/postscreen[7]: NOQUEUE: reject: RCPT from [198.18.0.7]:4000: 550 5.7.1 Service unavailable; client [198.18.0.7] blocked using " + name + envelope, drop[1]}
}

func smtpdReply(reply string) []string {
	return []string{"postfix/smtpd[7]: NOQUEUE: reject: RCPT from h[198.18.0.7]: " + reply + envelope, "postfix/smtpd[7]: disconnect from h[198.18.0.7]"}
}

func smtpdBlocked(name string) []string {
	return smtpdReply("554 5.7.1 Service unavailable; Client host [198.18.0.7] blocked using " + name)
}

func eximReply(text string) []string {
	return []string{"exim[7]: H=(h) [198.18.0.7] F=<a@example.net> rejected RCPT <b@example.org>: " + text}
}

// logSessions passes the lines of a session to the tracker twice.
func logSessions(t *Tracker, lines []string) {
	p := maillog.New(maillog.Options{})
	for range 2 {
		for _, line := range lines {
			var e maillog.Event
			if now := time.Now(); p.Parse([]byte(now.Format(time.RFC3339)+" mx1 "+line), now, &e) {
				t.Observe(&e, now)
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
	for _, c := range []struct {
		name     string
		settings Settings
		session  []string
		answers  answers
		blocked  string // description of the block
		problem  string // list that the status must report, or "unknown"
		why      string
	}{
		{"both lists", weighted, postscreenDrop(), answers{zenZone: "127.0.0.4", barracuda: "127.0.0.2"}, "zen.spamhaus.org (XBL)", "", "listed on zen.spamhaus.org in 2 sessions"},
		{"only the lighter list", weighted, postscreenDrop(), answers{barracuda: "127.0.0.2"}, barracuda + " (Barracuda)", "", "listed on " + barracuda},
		{"the heavier list fails", weighted, postscreenDrop(), answers{zenZone: listFails, barracuda: "127.0.0.2"}, barracuda + " (Barracuda)", zenZone, "listed on " + barracuda},
		{"the heavier list times out", weighted, postscreenDrop(), answers{zenZone: "silent", barracuda: "127.0.0.2"}, barracuda + " (Barracuda)", zenZone, "listed on " + barracuda},
		{"two light lists add up", summed, postscreenEnforce(zenZone), answers{zenZone: listFails, barracuda: "127.0.0.2", spamcop: "127.0.0.2"}, barracuda + " (Barracuda)", zenZone, "listed on " + barracuda},
		{"only an error reaches the threshold", summed, postscreenDrop(), answers{zenZone: listFails, spamcop: "127.0.0.2"}, "", zenZone, "but zen.spamhaus.org is not working"},
		{"postscreen ignores the result", Settings{PostscreenLogsOnly: true}, postscreenDrop(), nil, "", "", "set to ignore"},
		{"postscreen's settings are unknown", Settings{}, postscreenDrop(), nil, "", "unknown", "failed postscreen's DNSBL test in 2 sessions"},

		{"postscreen hides the key", Settings{Sites: []Site{{Name: dqsZone, Weight: 1}}, Threshold: 1}, postscreenEnforce(zenZone),
			answers{dqsZone: "127.0.0.4", zenZone: listFails}, "zen.dq.spamhaus.net (XBL)", "", "zen.dq"},
		{"smtpd logs the public zone", dqsAndSpamcop, smtpdBlocked(zenZone), answers{dqsZone: "127.0.0.4", zenZone: listFails}, "zen.dq.spamhaus.net (XBL)", "", "zen.dq"},
		{"smtpd logs a word", dqsAndSpamcop, smtpdReply("554 5.7.1 Client host 198.18.0.7 blocked using ZEN - see there"), answers{dqsZone: "127.0.0.4"}, "zen.dq.spamhaus.net (XBL)", "", "zen.dq"},
		{"smtpd logs no name", dqsAndSpamcop, smtpdReply("554 5.7.1 Service unavailable; Client host [198.18.0.7] is not welcome"), answers{spamcop: "127.0.0.2"}, spamcop + " (SpamCop)", "", spamcop},
		{"smtpd logs the key", Settings{}, smtpdBlocked(dqsZone), answers{dqsZone: "127.0.0.4"}, "zen.dq.spamhaus.net (XBL)", "", "zen.dq"},
		{"a word without settings", Settings{}, smtpdBlocked("ZEN"), nil, "", "unknown", "listed on zen in 2"},
		{"a private mirror", Settings{Sites: []Site{{Name: "zen.mirror.example"}}, CustomReplies: true}, smtpdBlocked(zenZone), answers{"zen.mirror.example": "127.0.0.4", zenZone: listFails}, "zen.mirror.example", "", "zen.mirror"},
		{"a list from an access table", dqsAndSpamcop, smtpdBlocked(barracuda), answers{barracuda: "127.0.0.2"}, barracuda + " (Barracuda)", "", barracuda},
		{"the PBL alone", Settings{Sites: []Site{{Name: "pbl.spamhaus.org"}}}, smtpdBlocked("pbl.spamhaus.org"), answers{"pbl.spamhaus.org": "127.0.0.10"}, "pbl.spamhaus.org (PBL)", "", "pbl."},

		{"an error code", Settings{}, smtpdBlocked(zenZone + "; Error: open resolver"), answers{zenZone: listFails}, "", zenZone, "the client is not at fault"},
		{"a deferral", dqsAndSpamcop, smtpdReply("450 4.7.1 Service unavailable; Client host [198.18.0.7] blocked using " + spamcop), answers{spamcop: "127.0.0.2"}, "", "", "deferred"},
		{"a list of domains", dqsAndSpamcop, smtpdReply("554 5.7.1 Service unavailable; Sender address [a@example.net] blocked using dbl.spamhaus.org"), answers{spamcop: "127.0.0.2"}, "", "", "because of a DNSBL"},

		{"cPanel", Settings{}, eximReply(`"JunkMail rejected - (h) [198.18.0.7] is in an RBL: Blocked - see https://www.spamcop.net/bl.shtml?198.18.0.7"`), answers{spamcop: "127.0.0.2"}, spamcop + " (SpamCop)", "", spamcop},
		{"cPanel with another list", Settings{}, eximReply(`"JunkMail rejected - (h) [198.18.0.7] is in an RBL: see https://bl.example.net/"`), nil, "", "unknown", "listed on a DNSBL"},
		{"Exim's local blocklist", Settings{}, eximReply("sender IP address 198.18.0.7 is locally blacklisted here"), nil, "", "", "local blocklist"},
		{"Exim's list of domains", Settings{}, eximReply("Email blocked by dbl.spamhaus.org"), nil, "", "", "dbl.spamhaus.org"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var queried sync.Map
				h := newTestHost(t, func(zone string, a netip.Addr) string {
					queried.Store(zone, true)
					if code := c.answers[zone]; a == botAddr || code == listFails || code == "silent" {
						return code
					}
					return ""
				})
				h.settings = c.settings
				defer h.start(nil).stop()
				logSessions(h.tracker, c.session)

				blocked := ""
				if h.blockCount() > 0 {
					blocked = h.blocked[0].Description
				}
				problem, _, _ := strings.Cut(h.statusProblem(), ":")
				if h.tracker.RejectsByUnknownLists() {
					problem += "unknown"
				}
				why := h.tracker.DescribeRejection(botAddr)
				if blocked != c.blocked || problem != c.problem || !strings.Contains(why, c.why) {
					t.Errorf("got block %q, problem %q and explanation %q; want %q, %q and %q", blocked, problem, why, c.blocked, c.problem, c.why)
				}
				if _, ok := queried.Load(zenZone); ok && c.answers[zenZone] == listFails && c.problem == "" {
					t.Error("the public zone was queried although the MTA does not use it")
				}
				saved, _ := h.tracker.Save()
				if all := fmt.Sprint(h.blocked, h.tracker.Status(), why, string(saved)); strings.Contains(all, dqsKey) {
					t.Errorf("the key is exposed: %s", all)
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
		defer h.start(fmt.Appendf(nil, `{"lists":{"zen.spamhaus.org":{"last":%d}}}`, time.Now().Unix())).stop()
		if s := h.tracker.Status(); len(s) != 1 || s[0].Zone != "zen.dq.spamhaus.net" {
			t.Errorf("got %+v, want only the configured list", s)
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
		logSessions(h.tracker, smtpdReply("450 4.7.1 Service unavailable; Client host [198.18.0.7] blocked using "+spamcop))
		if s := h.tracker.Status()[0]; s.CanBlock || !strings.Contains(s.NoBlockReason, "4xx") {
			t.Errorf("got %+v", s)
		}
	})
}

func TestIPv6OnlyListIsHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const zone = "ipv6.bl.example.net"
		listed := netip.MustParseAddr("2001:db8:1::7")
		h := newTestHost(t, listOnly("127.0.0.2", listed))
		h.dns.ipv6, h.dns.noIPv4 = true, true
		defer h.start(nil).stop()
		h.rejectSession(listed, zone, 1)
		h.rejectSession(listed, zone, 1)
		if h.blockCount() != 1 || h.statusProblem() != "" {
			t.Errorf("%d blocks; %s", h.blockCount(), h.statusProblem())
		}
	})
}

func TestPBLAloneRespectsPort25Logins(t *testing.T) {
	for _, zone := range []string{"pbl.spamhaus.org", dqsKey + ".pbl.dq.spamhaus.net"} {
		synctest.Test(t, func(t *testing.T) {
			h := newTestHost(t, listOnly("127.0.0.10", botAddr)).start(nil)
			defer h.stop()
			h.tracker.RecordAccepted(netip.MustParseAddr("198.18.3.3"), true, time.Now())
			logSessions(h.tracker, smtpdBlocked(zone))
			if h.blockCount() != 0 {
				t.Errorf("a residential address was blocked: %+v", h.blocked)
			}
		})
	}
}

func TestRecordOnlyTrackerExplainsButTracksNoList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker := New(Options{RecordOnly: true})
		logSessions(tracker, smtpdBlocked(dqsZone))
		const want = "the mail server rejected it as listed on zen.dq.spamhaus.net in 2 sessions"
		if got := tracker.DescribeRejection(botAddr); got != want || len(tracker.Status()) > 0 || len(tracker.confirmRequests) > 0 {
			t.Errorf("got %q and lists %+v", got, tracker.Status())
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
		if h.blockCount() != 1 || h.tracker.RejectsByUnknownLists() {
			t.Errorf("%d blocks; unknown lists: %v", h.blockCount(), h.tracker.RejectsByUnknownLists())
		}
	})
}

func TestReportAppliesMTAFilter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.3", botAddr))
		h.settings = Settings{Sites: []Site{{Name: spamcop, Filter: "127.0.0.2"}, {Name: zenZone, Filter: "127.0.0.[2..11]"}}}
		defer h.start(nil).stop()
		if r := h.tracker.Report(t.Context(), botAddr); len(r) != 2 || r[0].Result != dnslist.Neutral || r[1].Result != dnslist.Listed {
			t.Errorf("got %+v", r)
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
			t.Errorf("got %+v, want the configured list", tracker.Status())
		}
	})
}

func TestChangedKeyIsUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const oldZone, newZone = "0123456789abcdefold.bl.example.net", "0123456789abcdefnew.bl.example.net"
		h := newTestHost(t, func(zone string, a netip.Addr) string {
			return map[bool]string{true: "127.0.0.2"}[zone == newZone && a == botAddr]
		})
		var zone atomic.Value
		zone.Store(oldZone)
		h.readSettings = func() Settings { return Settings{Sites: []Site{{Name: zone.Load().(string)}}} }
		defer h.start([]byte(`{"lists":{"bl.example.net":{}}}`)).stop()
		zone.Store(newZone)
		h.tracker.ScheduleSettingsReload()
		synctest.Wait()
		logSessions(h.tracker, smtpdBlocked(oldZone))
		if h.blockCount() != 1 {
			t.Errorf("%d blocks; %s", h.blockCount(), h.statusProblem())
		}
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
		before := h.statusProblem()
		first.Store(1)
		time.Sleep(settingsReloadInterval)
		if before == "" || h.statusProblem() != "" {
			t.Errorf("the problem was %q and is %q", before, h.statusProblem())
		}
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
		if h.tracker.RejectsByUnknownLists() || h.tracker.Status()[0].NoBlockReason == "" {
			t.Errorf("unknown lists: %v; %+v", h.tracker.RejectsByUnknownLists(), h.tracker.Status())
		}
		time.Sleep(25 * time.Hour)
		if h.tracker.DescribeRejection(botAddr) != "" {
			t.Error("a rejection of yesterday is still described")
		}
	})
}
