package mtareject

import (
	"context"
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// fakeDNSBL is a resolver that serves DNSBLs. code returns the return code for an address in a zone, or "" if the
// address is not listed.
type fakeDNSBL struct {
	mu        sync.Mutex
	code      func(zone string, a netip.Addr) string
	txtRecord string // TXT record of the test entry
	ipv6      bool   // the lists have IPv6 entries
	noIPv4    bool   // the lists have only IPv6 entries
	queries   map[netip.Addr]int
}

func (l *fakeDNSBL) Fresh(ctx context.Context, name string, t uint16) (resolve.Answer, error) {
	return l.Lookup(ctx, name, t)
}

func (l *fakeDNSBL) FCrDNS(context.Context, netip.Addr) resolve.Names {
	return resolve.Names{State: resolve.StateTemporary}
}

func (l *fakeDNSBL) Lookup(_ context.Context, name string, t uint16) (resolve.Answer, error) {
	labels := dns.SplitDomainName(name)
	if len(labels) > 32 && !l.ipv6 || len(labels) <= 32 && l.noIPv4 {
		return resolve.Answer{NXDomain: true, TTL: time.Minute}, nil
	}
	a, zone := parseQuery(labels)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queries[a]++
	if t == dns.TypeTXT {
		rr, _ := dns.NewRR(name + ` 60 IN TXT "` + l.txtRecord + `"`)
		return resolve.Answer{Records: []dns.RR{rr}, TTL: time.Minute}, nil
	}
	code := l.code(zone, a)
	if code == "" && a.Unmap() == netip.MustParseAddr("127.0.0.2") {
		code = "127.0.0.2"
	}
	switch code {
	case "":
		return resolve.Answer{NXDomain: true, TTL: time.Minute}, nil
	case "silent":
		return resolve.Answer{}, &resolve.Error{Kind: resolve.Timeout}
	}
	rr, _ := dns.NewRR(name + " 60 IN A " + code)
	return resolve.Answer{Records: []dns.RR{rr}, TTL: time.Minute}, nil
}

// parseQuery splits the labels of a DNSBL query into the address and the zone.
func parseQuery(labels []string) (netip.Addr, string) {
	if len(labels) <= 32 {
		return netip.MustParseAddr(labels[3] + "." + labels[2] + "." + labels[1] + "." + labels[0]), strings.Join(labels[4:], ".")
	}
	nibbles := slices.Clone(labels[:32])
	slices.Reverse(nibbles)
	b, _ := hex.DecodeString(strings.Join(nibbles, ""))
	return netip.AddrFrom16([16]byte(b)), strings.Join(labels[32:], ".")
}

// testHost simulates a mail host with a Tracker.
type testHost struct {
	t             *testing.T
	dns           *fakeDNSBL
	tracker       *Tracker
	settings      Settings
	readSettings  func() Settings // overrides settings
	settingsDelay time.Duration   // time that reading the settings takes
	known         map[netip.Addr]bool

	mu       sync.Mutex
	blocked  []Rejection
	enforced []string
	stop     func()
}

const zenZone = "zen.spamhaus.org"

var botAddr = netip.MustParseAddr("198.18.0.7")

// listOnly returns an answer function that lists only the given addresses, in every zone.
func listOnly(code string, list ...netip.Addr) func(string, netip.Addr) string {
	return func(_ string, a netip.Addr) string {
		if slices.Contains(list, a) {
			return code
		}
		return ""
	}
}

// answerAllWith makes every later query return code.
func (l *fakeDNSBL) answerAllWith(code string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.code = func(string, netip.Addr) string { return code }
}

func newTestHost(t *testing.T, code func(string, netip.Addr) string) *testHost {
	return &testHost{t: t, dns: &fakeDNSBL{code: code, queries: map[netip.Addr]int{}}, known: map[netip.Addr]bool{}}
}

func (h *testHost) start(saved []byte) *testHost {
	h.tracker = New(Options{
		Resolver:     h.dns,
		PublishedTXT: "published",
		OwnZone:      "bl.example.org",
		Saved:        saved,
		ReadSettings: func(context.Context) (Settings, error) {
			time.Sleep(h.settingsDelay)
			if h.readSettings != nil {
				return h.readSettings(), nil
			}
			return h.settings, nil
		},
		IsKnown: func(a netip.Addr) bool { return h.known[a] },
		OnEnforcedChange: func(zones []string) {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.enforced = zones
		},
	})
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	record := func(r Rejection) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.blocked = append(h.blocked, r)
	}
	all.Go(func() { h.tracker.Run(ctx, record) })
	h.stop = func() {
		cancel()
		all.Wait()
	}
	synctest.Wait()
	return h
}

// rejectSession simulates a session in which the MTA rejects n recipients because of a list.
func (h *testHost) rejectSession(a netip.Addr, list string, n int) {
	for range n {
		h.reject(a, list)
	}
	h.tracker.RecordSessionEnd(a)
	time.Sleep(time.Second)
	synctest.Wait()
}

func (h *testHost) reject(a netip.Addr, list string) {
	r := loggedRejection{bySMTPD, list}
	if list == "" || h.settings.Threshold > 0 {
		r.kind = byPostscreen
	}
	h.tracker.recordRejection(a, r, true, time.Now(), time.Now())
}

// acceptSession simulates a session in which the MTA accepts a message.
func (h *testHost) acceptSession(a netip.Addr) {
	h.tracker.RecordAccepted(a, false, time.Now())
	h.tracker.RecordSessionEnd(a)
}

func (h *testHost) blockCount() int {
	synctest.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.blocked)
}

func (h *testHost) enforcedZones() string {
	time.Sleep(2 * enforceInterval)
	synctest.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	return strings.Join(h.enforced, " ")
}

func (h *testHost) statusProblem() string {
	for _, s := range h.tracker.Status() {
		if s.Problem != "" {
			return s.Zone + ": " + s.Problem + " (" + s.Hint + ")"
		}
	}
	return ""
}

// A listed source is blocked after its second rejected session, and again if it returns after the block. Sources that
// were not rejected twice are never queried.
func TestBlockAfterSecondRejectedSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clean := netip.MustParseAddr("198.18.0.8")
		accepted := netip.MustParseAddr("198.18.0.9")
		h := newTestHost(t, listOnly("127.0.0.4", botAddr)).start(nil)
		defer h.stop()
		h.rejectSession(botAddr, zenZone, 5)
		if h.blockCount() != 0 {
			t.Fatal("blocked after the first session, in which the sender must get the reason")
		}
		h.acceptSession(accepted)
		h.rejectSession(clean, zenZone, 1)
		h.rejectSession(clean, zenZone, 1)
		h.rejectSession(botAddr, zenZone, 1)
		if h.blockCount() != 1 {
			t.Fatalf("blocked %d times after the second session", h.blockCount())
		}
		r := h.blocked[0]
		if r.Source != botAddr || r.List != zenZone || r.Description != "zen.spamhaus.org (XBL)" || r.Sessions != 2 || !r.Last.After(r.First) {
			t.Errorf("%+v", r)
		}
		if got := h.enforcedZones(); got != "zen.spamhaus.org pbl.spamhaus.org" {
			t.Errorf("lists that may block: %q", got)
		}
		time.Sleep(3 * time.Hour)
		h.rejectSession(botAddr, zenZone, 1)
		if h.blockCount() != 2 {
			t.Error("a source that is still listed was not blocked again")
		}
		if h.dns.queries[accepted] != 0 || h.dns.queries[clean] == 0 {
			t.Errorf("queried addresses: %v", h.dns.queries)
		}
		if h.statusProblem() != "" {
			t.Error(h.statusProblem())
		}
	})
}

// The first block covers only one address of a /64, so another listed address must be confirmed without waiting for
// that block to end.
func TestEachRejectedAddressInIPv6PrefixIsConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := netip.MustParseAddr("2001:db8:1::7")
		second := netip.MustParseAddr("2001:db8:1::8")
		h := newTestHost(t, listOnly("127.0.0.4", first, second))
		h.dns.ipv6 = true
		defer h.start(nil).stop()
		for range 4 {
			h.rejectSession(first, zenZone, 1)
		}
		if n := h.blockCount(); n != 1 {
			t.Fatalf("the first address was confirmed %d times, want once", n)
		}
		time.Sleep(time.Minute)
		h.rejectSession(second, zenZone, 1)
		if h.blockCount() != 2 || h.blocked[1].Source != second {
			t.Errorf("confirmed %+v, want both addresses", h.blocked)
		}
	})
}

// Two rejected sessions arrive while the MTA's settings are still being read. Neither their queries nor the negative
// answers may be lost.
func TestRejectionIsConfirmedWhileSettingsLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.4", botAddr))
		h.settingsDelay = 3 * time.Second
		h.start(nil)
		defer h.stop()
		twice := func(a netip.Addr) {
			for range 2 {
				h.reject(a, zenZone)
				h.tracker.RecordSessionEnd(a)
			}
		}
		twice(botAddr)
		time.Sleep(h.settingsDelay)
		if h.blockCount() != 1 {
			t.Errorf("%d blocks", h.blockCount())
		}
		for i := range byte(minUnconfirmedRejections + 2) {
			twice(netip.AddrFrom4([4]byte{198, 18, 1, i}))
		}
		time.Sleep(2 * h.settingsDelay)
		if !strings.Contains(h.statusProblem(), "dns.resolvers") {
			t.Errorf("status problem is %q", h.statusProblem())
		}
	})
}

// All rejections within one session count once, even if the log does not report the session's end.
func TestRejectionsInOneSessionCountOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.4", botAddr)).start(nil)
		defer h.stop()
		exim := func() {
			h.tracker.recordRejection(botAddr, loggedRejection{byOtherMTA, zenZone}, false, time.Now(), time.Now())
			synctest.Wait()
		}
		for range 20 {
			exim()
			time.Sleep(500 * time.Millisecond)
		}
		if h.blockCount() != 0 {
			t.Error("blocked in its first session")
		}
		time.Sleep(5 * time.Second)
		exim()
		if h.blockCount() != 1 {
			t.Errorf("%d blocks after a pause", h.blockCount())
		}
	})
}

// A faulty list confirms no rejection, and its status includes a hint.
func TestFaultyDNSBLCausesNoBlocks(t *testing.T) {
	inNet := func(code string) func(string, netip.Addr) string {
		return func(_ string, a netip.Addr) string {
			if a.IsLoopback() { // answer the test entries correctly
				return ""
			}
			return code
		}
	}
	for name, c := range map[string]struct {
		code   func(string, netip.Addr) string
		result string
	}{
		"rejects the resolver":           {func(string, netip.Addr) string { return "127.255.255.254" }, "rejects queries from public or open resolvers"},
		"lists every IP address":         {func(string, netip.Addr) string { return "127.0.0.2" }, "includes the loopback address"},
		"lists all but the test entries": {inNet("127.0.0.2"), "randomly chosen public IP addresses"},
		"times out":                      {func(string, netip.Addr) string { return "silent" }, "query timed out"},
		"expired domain":                 {func(string, netip.Addr) string { return "203.0.113.1" }, "outside 127.0.0.0/8"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newTestHost(t, c.code).start(nil)
				defer h.stop()
				for range 3 {
					h.rejectSession(botAddr, zenZone, 1)
				}
				if h.blockCount() != 0 || h.enforcedZones() != "" {
					t.Errorf("%d blocks; may block: %q", h.blockCount(), h.enforcedZones())
				}
				if got := h.statusProblem(); !strings.HasPrefix(got, zenZone) || !strings.Contains(got, c.result) {
					t.Errorf("status problem is %q, want %q", got, c.result)
				}
			})
		})
	}
}

// A list's blocks stay in force while it times out and are suspended when it returns wrong answers.
func TestBlocksSurviveListTimeouts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.4", botAddr)).start(nil)
		defer h.stop()
		h.rejectSession(botAddr, zenZone, 1)
		h.rejectSession(botAddr, zenZone, 1)
		h.dns.answerAllWith("silent")
		time.Sleep(20 * time.Minute)
		if !strings.Contains(h.enforcedZones(), zenZone) || !strings.Contains(h.statusProblem(), "query timed out") {
			t.Errorf("may block: %q; %s", h.enforcedZones(), h.statusProblem())
		}
		h.dns.answerAllWith("127.0.0.2")
		time.Sleep(time.Hour)
		if h.enforcedZones() != "" {
			t.Errorf("may block: %q", h.enforcedZones())
		}
	})
}

// The log shows that Postfix rejects every client because a list returns an error code.
func TestLoggedListErrorAppearsInStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("")).start(nil)
		defer h.stop()
		h.tracker.recordRejection(botAddr, loggedRejection{listError, zenZone}, true, time.Now(), time.Now())
		if got := h.statusProblem(); !strings.Contains(got, "rejects every client") || !strings.Contains(got, "=127.0.0.[2..11]") {
			t.Errorf("%q", got)
		}
		time.Sleep(2 * listErrorTTL)
		if got := h.statusProblem(); got != "" {
			t.Errorf("the problem is still reported: %q", got)
		}
	})
}

// If the MTA accepts mail from sources that it rejects by a list, that list causes no blocks and its existing blocks
// are lifted.
func TestDNSBLCausesNoBlocksIfMTAAcceptsListedClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, func(_ string, a netip.Addr) string {
			if a.IsLoopback() || a.As4()[0] != 198 {
				return ""
			}
			return "127.0.0.3"
		}).start(nil)
		defer h.stop()
		h.rejectSession(botAddr, zenZone, 1)
		h.rejectSession(botAddr, zenZone, 1)
		if h.blockCount() != 1 || !strings.Contains(h.enforcedZones(), zenZone) {
			t.Fatalf("%d blocks; may block: %q", h.blockCount(), h.enforcedZones())
		}
		legitimate := netip.MustParseAddr("198.18.1.1")
		h.rejectSession(legitimate, zenZone, 1)
		h.acceptSession(legitimate) // for example, mail to postmaster
		h.rejectSession(legitimate, zenZone, 1)
		h.rejectSession(legitimate, zenZone, 1)
		if h.blockCount() != 1 || h.enforcedZones() != "" {
			t.Errorf("%d blocks; may block: %q", h.blockCount(), h.enforcedZones())
		}
		if s := h.tracker.Status()[0]; s.CanBlock || s.NoBlockReason == "" || s.Problem != "" {
			t.Errorf("%+v", s)
		}
		// One accepted source in a thousand is not an exception. It can result from a DNS timeout at the MTA.
		for i := range 1000 {
			h.reject(netip.AddrFrom4([4]byte{198, 19, byte(i >> 8), byte(i)}), zenZone)
		}
		if got := h.enforcedZones(); !strings.Contains(got, zenZone) {
			t.Errorf("may block: %q", got)
		}
	})
}

func TestPort25LoginDisablesResidentialBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.10", botAddr)).start(nil)
		defer h.stop()
		h.rejectSession(botAddr, zenZone, 1)
		h.rejectSession(botAddr, zenZone, 1)
		if h.blockCount() != 1 || h.blocked[0].List != "pbl.spamhaus.org" {
			t.Fatalf("%+v", h.blocked)
		}
		h.tracker.RecordAccepted(netip.MustParseAddr("198.18.3.3"), true, time.Now())
		if got := h.enforcedZones(); got != zenZone {
			t.Errorf("may block: %q", got)
		}
		time.Sleep(3 * time.Hour)
		h.rejectSession(botAddr, zenZone, 1)
		if h.blockCount() != 1 {
			t.Errorf("a residential address was blocked: %+v", h.blocked)
		}
	})
}

// A list is suspended if it lists more known senders than the MTA accepts mail
// from.
func TestListedKnownSenderIsNotBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, func(_ string, a netip.Addr) string {
			if a.IsLoopback() || a.As4()[0] != 198 {
				return ""
			}
			return "127.0.0.4"
		}).start(nil)
		defer h.stop()
		for i := range 13 {
			if i == 3 {
				if h.enforcedZones() == "" {
					t.Fatal("the list was suspended for listing only a few known senders")
				}
			}
			a := netip.AddrFrom4([4]byte{198, 18, 9, byte(i)})
			h.tracker.RecordAccepted(netip.AddrFrom4([4]byte{203, 0, 113, 1}), false, time.Now())
			h.known[a] = true
			h.rejectSession(a, zenZone, 1)
			h.rejectSession(a, zenZone, 1)
		}
		if h.enforcedZones() != "" || !strings.Contains(h.statusProblem(), "known clients") {
			t.Errorf("%d blocks; may block: %q; %s", h.blockCount(), h.enforcedZones(), h.statusProblem())
		}
	})
}

func TestConfirmationUsesPostfixFiltersAndWeights(t *testing.T) {
	const other = "bl.example.net"
	codes := map[string]string{zenZone: "127.0.0.10", other: "127.0.0.2"}
	for name, c := range map[string]struct {
		set    Settings
		list   string // list name in the log line
		blocks int
	}{
		"any answer":               {Settings{Sites: []Site{{Name: zenZone}}}, zenZone, 1},
		"the filter leaves it out": {Settings{Sites: []Site{{Name: zenZone, Filter: "127.0.0.[2..9]"}}}, zenZone, 0},
		"one of two filters":       {Settings{Sites: []Site{{Name: zenZone, Filter: "127.0.0.2"}, {Name: zenZone, Filter: "127.0.0.[10;11]"}}}, zenZone, 1},
		"postscreen adds up": {
			Settings{Sites: []Site{{Name: zenZone, Weight: 2}, {Name: other, Weight: 1}}, Threshold: 3}, zenZone, 1,
		},
		"it is not enough": {
			Settings{Sites: []Site{{Name: zenZone, Weight: 2}, {Name: other, Filter: "127.0.0.3", Weight: 1}}, Threshold: 3}, zenZone, 0,
		},
		"the log has only the sum": {Settings{Sites: []Site{{Name: other, Weight: 1}, {Name: zenZone, Weight: 2}}, Threshold: 3}, "", 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newTestHost(t, func(zone string, a netip.Addr) string {
					if a == botAddr {
						return codes[zone]
					}
					return ""
				})
				h.settings = c.set
				h.start(nil)
				defer h.stop()
				h.rejectSession(botAddr, c.list, 1)
				h.rejectSession(botAddr, c.list, 1)
				if h.blockCount() != c.blocks {
					t.Errorf("%d blocks, want %d; %s", h.blockCount(), c.blocks, h.statusProblem())
				}
			})
		})
	}
}

// Lists published by mxshield, DNSWLs, defunct lists and invalid names never confirm a block.
func TestSelfPublishedDefunctAndInvalidListsCauseNoBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.4", botAddr))
		h.dns.txtRecord = "published"
		h.start(nil)
		defer h.stop()
		for _, name := range []string{"bl.example.org", "bl.other.example", "list.dnswl.org", "dnsbl.sorbs.net", "no zone", ""} {
			h.rejectSession(botAddr, name, 1)
			h.rejectSession(botAddr, name, 1)
		}
		if h.blockCount() != 0 || h.enforcedZones() != "" {
			t.Errorf("%+v; may block: %q", h.blocked, h.enforcedZones())
		}
	})
}

func TestAccessKeyIsUsedButNotExposed(t *testing.T) {
	const key = "abcdefgh0123456789abcdefgh"
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, func(zone string, a netip.Addr) string {
			if a == botAddr && zone == key+".zen.dq.spamhaus.net" {
				return "127.0.0.4"
			}
			return ""
		}).start(nil)
		defer h.stop()
		h.rejectSession(botAddr, "zen.dq.spamhaus.net", 1) // the MTA omits the key from its log
		h.rejectSession(botAddr, "zen.dq.spamhaus.net", 1)
		if got := h.statusProblem(); h.blockCount() != 0 || !strings.Contains(got, "key_file") {
			t.Errorf("%d blocks, %q", h.blockCount(), got)
		}
		time.Sleep(2 * time.Minute)
		h.rejectSession(botAddr, key+".zen.dq.spamhaus.net", 1)
		time.Sleep(2 * time.Minute)
		h.rejectSession(botAddr, "zen.dq.spamhaus.net", 1)
		if h.blockCount() == 0 || h.blocked[0].Description != "zen.dq.spamhaus.net (XBL)" || h.statusProblem() != "" {
			t.Errorf("%+v, %q", h.blocked, h.statusProblem())
		}
		if b, _ := h.tracker.Save(); strings.Contains(string(b), key) {
			t.Errorf("the state file contains the key: %s", b)
		}
	})
}

// After a restart, the agent keeps enforcing the blocks of lists that were healthy before.
func TestEnforcedListsSurviveRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.4", botAddr)).start(nil)
		h.rejectSession(botAddr, zenZone, 1)
		h.rejectSession(botAddr, zenZone, 1)
		h.stop()
		saved, ok := h.tracker.Save()
		if !ok {
			t.Fatal("nothing to save")
		}
		next := newTestHost(t, func(string, netip.Addr) string { return "silent" })
		next.tracker = New(Options{Resolver: next.dns, Saved: saved, OnEnforcedChange: func(z []string) { next.enforced = z }})
		if got := strings.Join(next.enforced, " "); got != "zen.spamhaus.org pbl.spamhaus.org" {
			t.Errorf("may block: %q", got)
		}
		for _, bad := range []string{"", "{", `{"lists":{"":{}, "x y":{"ok":true}}}`, "null"} {
			New(Options{
				Resolver: next.dns,
				Saved:    []byte(bad),
				OnEnforcedChange: func(z []string) {
					if len(z) > 0 {
						t.Errorf("%q: %v", bad, z)
					}
				},
			})
		}
	})
}

// Memory is bounded during a flood, and recording rejections does not wait for the lists.
func TestFloodOfSourcesUsesBoundedMemory(t *testing.T) {
	h := newTestHost(t, listOnly(""))
	h.tracker = New(Options{Resolver: h.dns, OnEnforcedChange: func([]string) {}})
	now := time.Now()
	for i := range 4 * maxGenerationSize {
		a := netip.AddrFrom4([4]byte{11, byte(i >> 16), byte(i >> 8), byte(i)})
		for range 2 {
			h.tracker.recordRejection(a, loggedRejection{bySMTPD, zenZone}, true, now, now)
			h.tracker.RecordSessionEnd(a)
		}
	}
	if n := h.tracker.sources.records.Len(); n > 2*maxGenerationSize {
		t.Errorf("%d sources are stored", n)
	}
	if len(h.tracker.confirmRequests) != maxPendingRequests || h.tracker.droppedRequests == 0 {
		t.Errorf("%d requests are queued, %d were dropped", len(h.tracker.confirmRequests), h.tracker.droppedRequests)
	}
}

func TestRejectionByUnknownListIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly("127.0.0.4", botAddr)).start(nil)
		defer h.stop()
		want := func(when string, want bool) {
			if got := h.tracker.RejectsByUnknownLists(); got != want {
				t.Errorf("%s: got %v, want %v", when, got, want)
			}
		}
		want("before any rejection", false)
		h.rejectSession(botAddr, "", 1)
		want("after a rejection without a list", true)
		time.Sleep(24 * time.Hour)
		want("a day later", false)
		h.rejectSession(botAddr, "", 1)
		h.rejectSession(botAddr, zenZone, 1)
		want("after the log has named a list", false)
	})
}
