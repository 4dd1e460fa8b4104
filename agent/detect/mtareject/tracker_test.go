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

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// Return codes of Spamhaus ZEN, and the special answers of a fakeDNSBL.
const (
	codeCSS          = "127.0.0.3"
	codeXBL          = "127.0.0.4"
	codePBL          = "127.0.0.10"      // a residential address
	codeOpenResolver = "127.255.255.254" // an error, not a listing

	notListed = ""
	emptyZone = "empty" // like notListed, but for the test entry too
	timesOut  = "timeout"
)

// An answerFunc returns the return codes for an address in a zone, notListed or timesOut.
type answerFunc func(zone string, a netip.Addr) string

// fakeDNSBL is a resolver that serves DNSBLs. Each of them lists the test entry 127.0.0.2.
type fakeDNSBL struct {
	mu        sync.Mutex
	code      answerFunc
	txtRecord string // TXT record of the test entry
	ipv6      bool   // the lists have IPv6 entries
	noIPv4    bool   // the lists have only IPv6 entries
	queries   map[netip.Addr]int
}

func (f *fakeDNSBL) Fresh(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	return f.Lookup(ctx, name, qtype)
}

func (f *fakeDNSBL) FCrDNS(context.Context, netip.Addr) resolve.Names {
	return resolve.Names{State: resolve.StateTemporary}
}

func (f *fakeDNSBL) Lookup(_ context.Context, name string, qtype uint16) (resolve.Answer, error) {
	labels := dns.SplitDomainName(name)
	isIPv6 := len(labels) > 32 // an IPv6 address takes 32 labels
	isSupported := !f.noIPv4
	if isIPv6 {
		isSupported = f.ipv6
	}
	if !isSupported {
		return resolve.Answer{NXDomain: true, TTL: time.Minute}, nil
	}

	a, zone := parseQuery(labels)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.queries[a]++

	if qtype == dns.TypeTXT {
		rr, _ := dns.NewRR(name + ` 60 IN TXT "` + f.txtRecord + `"`)
		return resolve.Answer{Records: []dns.RR{rr}, TTL: time.Minute}, nil
	}

	code := f.code(zone, a)
	if code == notListed && a.Unmap() == netip.MustParseAddr("127.0.0.2") {
		code = "127.0.0.2"
	}
	switch code {
	case notListed, emptyZone:
		return resolve.Answer{NXDomain: true, TTL: time.Minute}, nil
	case timesOut:
		return resolve.Answer{}, &resolve.Error{Kind: resolve.Timeout}
	}

	answer := resolve.Answer{TTL: time.Minute}
	for code := range strings.FieldsSeq(code) {
		rr, _ := dns.NewRR(name + " 60 IN A " + code)
		answer.Records = append(answer.Records, rr)
	}
	return answer, nil
}

// parseQuery splits the labels of a DNSBL query into the address and the zone.
func parseQuery(labels []string) (netip.Addr, string) {
	if len(labels) <= 32 {
		a := netip.MustParseAddr(labels[3] + "." + labels[2] + "." + labels[1] + "." + labels[0])
		return a, strings.Join(labels[4:], ".")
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
	settingsErr   error
	settingsDelay time.Duration // time that reading the settings takes
	savedState    []byte        // state from before a restart
	known         map[netip.Addr]bool
	rule          config.RejectionRule
	named         *dnslist.Engine // nil without dns.lists

	mu            sync.Mutex
	blocked       []Rejection
	peerBlockZone string // list for which the host holds a peer's block
	enforced      []string
	stop          func()
}

const (
	zenZone   = "zen.spamhaus.org"
	zenAndPBL = zenZone + " pbl.spamhaus.org" // the enforced lists while zenZone is healthy
)

// botAddr is the client that the tests expect to be blocked.
var botAddr = netip.MustParseAddr("198.18.0.7")

// listOnly returns an answer function that lists only the given addresses, in every zone.
func listOnly(code string, list ...netip.Addr) answerFunc {
	return func(_ string, a netip.Addr) string {
		if slices.Contains(list, a) {
			return code
		}
		return notListed
	}
}

// listNetwork returns an answer function that lists a whole network, in every zone.
func listNetwork(code, network string) answerFunc {
	return func(_ string, a netip.Addr) string {
		if netip.MustParsePrefix(network).Contains(a) {
			return code
		}
		return notListed
	}
}

func listNothing(string, netip.Addr) string { return notListed }

// answerAlways returns an answer function that returns code for every address, even for the test entries.
func answerAlways(code string) answerFunc {
	return func(string, netip.Addr) string { return code }
}

// answerAllWith makes every later query return code.
func (f *fakeDNSBL) answerAllWith(code string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.code = answerAlways(code)
}

// clientAddr returns the i-th address from 198.19.0.0 on.
func clientAddr(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{198, 19 + byte(i>>16), byte(i >> 8), byte(i)})
}

// newTestHost returns a host whose DNSBLs give the answers of code. Its Tracker does not run yet.
func newTestHost(t *testing.T, code answerFunc) *testHost {
	return &testHost{t: t, dns: &fakeDNSBL{code: code, queries: map[netip.Addr]int{}}, known: map[netip.Addr]bool{}}
}

// startTestHost returns a host whose Tracker runs until the test ends.
func startTestHost(t *testing.T, code answerFunc) *testHost {
	h := newTestHost(t, code)
	h.start()
	return h
}

// start runs a Tracker until the test ends or h.stop is called.
func (h *testHost) start() {
	h.tracker = New(Options{
		Rule:         h.rule,
		OnlyNamed:    h.named != nil,
		Named:        h.named,
		Resolver:     h.dns,
		PublishedTXT: "published",
		OwnZone:      "bl.example.org",
		Saved:        h.savedState,
		ReadSettings: func(context.Context) (Settings, error) {
			time.Sleep(h.settingsDelay)
			if h.readSettings != nil {
				return h.readSettings(), nil
			}
			return h.settings, h.settingsErr
		},
		HasAcceptedMail: func(a netip.Addr) bool { return h.known[a] },
		HasBlocks: func(zone string) bool {
			h.mu.Lock()
			defer h.mu.Unlock()
			return zone == h.peerBlockZone || slices.ContainsFunc(h.blocked, func(r Rejection) bool { return r.List == zone })
		},
		OnEnforcedChange: func(zones []string) {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.enforced = zones
		},
	})

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	record := func(r Rejection) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.blocked = append(h.blocked, r)
	}
	running.Go(func() { h.tracker.Run(ctx, record) })
	running.Go(func() { h.tracker.RunRechecks(ctx, h) })
	if h.named != nil {
		running.Go(func() { _ = h.named.Run(ctx, func(dnslist.Finding) {}) })
	}
	h.stop = func() {
		cancel()
		running.Wait()
	}
	h.t.Cleanup(h.stop)
	synctest.Wait()
}

// rejectSession simulates a session in which the MTA rejects a recipient because of a list.
func (h *testHost) rejectSession(a netip.Addr, list string) {
	h.rejectRecipient(a, list)
	h.tracker.RecordSessionEnd(a)
	time.Sleep(time.Second)
	synctest.Wait()
}

// rejectRecipient simulates a rejection by Postfix in a session that continues. The list is "" if the log names none.
func (h *testHost) rejectRecipient(a netip.Addr, list string) {
	kind := bySMTPD
	if list == "" || h.settings.Threshold > 0 {
		kind = byPostscreen
	}
	h.logPostfixRejection(a, kind, list)
}

func (h *testHost) logPostfixRejection(a netip.Addr, kind rejectionKind, list string) {
	e := &maillog.Event{Source: a, MTA: maillog.Postfix}
	h.tracker.recordRejection(e, loggedRejection{kind: kind, name: list}, time.Now(), time.Now())
}

func (h *testHost) logEximRejection(a netip.Addr, list string) {
	e := &maillog.Event{Source: a, MTA: maillog.Exim}
	h.tracker.recordRejection(e, loggedRejection{kind: byOtherMTA, name: list}, time.Now(), time.Now())
	synctest.Wait()
}

// acceptSession simulates a session in which the MTA accepts a message.
func (h *testHost) acceptSession(a netip.Addr) {
	const isLogin = false
	h.tracker.RecordAccepted(a, isLogin, time.Now())
	h.tracker.RecordSessionEnd(a)
}

// logInOnPort25 simulates a user who submits mail on port 25 from a public address.
func (h *testHost) logInOnPort25() {
	const isLogin = true
	h.tracker.RecordAccepted(netip.MustParseAddr("198.18.3.3"), isLogin, time.Now())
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
		if s.IsFault {
			return s.Zone + ": " + s.Reason + " (" + s.Hint + ")"
		}
	}
	return ""
}

func (h *testHost) checkBlockCount(when string, want int) {
	h.t.Helper()
	if got := h.blockCount(); got != want {
		h.t.Fatalf("got %d blocks %s, want %d: %+v; problem: %q", got, when, want, h.blocked, h.statusProblem())
	}
}

// checkEnforced checks the lists that may cause blocks, which want separates by spaces.
func (h *testHost) checkEnforced(when, want string) {
	h.t.Helper()
	if got := h.enforcedZones(); got != want {
		h.t.Errorf("enforced lists %s = %q, want %q", when, got, want)
	}
}

// checkProblem checks that the status reports a problem whose text has all the given parts.
func (h *testHost) checkProblem(when string, parts ...string) {
	h.t.Helper()
	got := h.statusProblem()
	for _, part := range parts {
		if !strings.Contains(got, part) {
			h.t.Errorf("problem %s = %q, want it to contain %q", when, got, part)
		}
	}
}

func (h *testHost) checkNoProblem(when string) {
	h.t.Helper()
	if got := h.statusProblem(); got != "" {
		h.t.Errorf("problem %s = %q, want none", when, got)
	}
}

// A listed source is blocked after its second rejected session, and again if it returns after the block. Sources that
// were not rejected twice are never queried.
func TestBlockAfterSecondRejectedSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clean := netip.MustParseAddr("198.18.0.8")
		accepted := netip.MustParseAddr("198.18.0.9")
		h := startTestHost(t, listOnly(codeXBL, botAddr))

		// The sender must get the reason for the first rejection.
		for range 4 {
			h.rejectRecipient(botAddr, zenZone)
		}
		h.rejectSession(botAddr, zenZone)
		h.checkBlockCount("after the first session", 0)

		// Of three clients, only the one that is rejected twice and listed is blocked.
		h.acceptSession(accepted)
		h.rejectSession(clean, zenZone)
		h.rejectSession(clean, zenZone)
		h.rejectSession(botAddr, zenZone)
		h.checkBlockCount("after the second session", 1)

		got := h.blocked[0]
		want := Rejection{Source: botAddr, List: zenZone, Description: "zen.spamhaus.org (XBL)", Sessions: 2}
		ignoreTimes := cmpopts.IgnoreFields(Rejection{}, "First", "Last")
		if diff := cmp.Diff(want, got, ignoreTimes, cmpopts.EquateComparable(netip.Addr{})); diff != "" {
			t.Errorf("rejection mismatch (-want +got):\n%s", diff)
		}
		if !got.Last.After(got.First) {
			t.Errorf("the last rejection is at %v, want it after the first at %v", got.Last, got.First)
		}
		h.checkEnforced("after a block", zenAndPBL)

		time.Sleep(3 * time.Hour)
		h.rejectSession(botAddr, zenZone)
		h.checkBlockCount("after the listed source returned", 2)

		if n := h.dns.queries[accepted]; n != 0 {
			t.Errorf("the accepted client was queried %d times, want 0", n)
		}
		if h.dns.queries[clean] == 0 {
			t.Error("the unlisted client was not queried, want a query after its second rejection")
		}
		h.checkNoProblem("at the end")
	})
}

// The first block covers only one address of a /64, so another listed address must be confirmed without waiting for
// that block to end.
func TestEachRejectedAddressInIPv6PrefixIsConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := netip.MustParseAddr("2001:db8:1::7")
		second := netip.MustParseAddr("2001:db8:1::8")
		h := newTestHost(t, listOnly(codeXBL, first, second))
		h.dns.ipv6 = true
		h.start()

		for range 4 {
			h.rejectSession(first, zenZone)
		}
		h.checkBlockCount("for the first address", 1)

		time.Sleep(time.Minute)
		h.rejectSession(second, zenZone)
		h.checkBlockCount("for both addresses", 2)
		if got := h.blocked[1].Source; got != second {
			t.Errorf("source of the second block = %s, want %s", got, second)
		}
	})
}

// Two rejected sessions arrive while the MTA's settings are still being read. Neither their queries nor the negative
// answers may be lost.
func TestRejectionIsConfirmedWhileSettingsLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly(codeXBL, botAddr))
		h.settingsDelay = 3 * time.Second
		h.start()

		// Unlike rejectSession, this lets no time pass.
		rejectTwoSessions := func(a netip.Addr) {
			for range 2 {
				h.rejectRecipient(a, zenZone)
				h.tracker.RecordSessionEnd(a)
			}
		}

		rejectTwoSessions(botAddr)
		time.Sleep(h.settingsDelay)
		h.checkBlockCount("after the settings were read", 1)

		// The list contradicts enough rejections for the status to report it.
		for i := range minUnconfirmedRejections + 2 {
			rejectTwoSessions(clientAddr(i))
		}
		time.Sleep(2 * h.settingsDelay)
		h.checkProblem("after negative answers", "dns.resolvers")
	})
}

// All rejections within one session count once, even if the log does not report the session's end.
func TestRejectionsInOneSessionCountOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startTestHost(t, listOnly(codeXBL, botAddr))

		// Exim logs no session ends, so only a pause of sessionGapSeconds separates two sessions.
		for range 20 {
			h.logEximRejection(botAddr, zenZone)
			time.Sleep(500 * time.Millisecond)
		}
		h.checkBlockCount("in the first session", 0)

		time.Sleep(5 * time.Second)
		h.logEximRejection(botAddr, zenZone)
		h.checkBlockCount("after a pause", 1)
	})
}

// A faulty list confirms no rejection, and its status includes a hint.
func TestFaultyDNSBLCausesNoBlocks(t *testing.T) {
	listAllButTestEntries := func(_ string, a netip.Addr) string {
		if a.IsLoopback() {
			return notListed
		}
		return "127.0.0.2"
	}

	for name, tt := range map[string]struct {
		code    answerFunc
		problem string
	}{
		"rejects the resolver":       {answerAlways(codeOpenResolver), "rejects queries from public or open resolvers"},
		"lists every IP address":     {answerAlways("127.0.0.2"), "includes the loopback address"},
		"lists all public addresses": {listAllButTestEntries, "randomly chosen public IP addresses"},
		"times out":                  {answerAlways(timesOut), "query timed out"},
		"expired domain":             {answerAlways("203.0.113.1"), "outside 127.0.0.0/8"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := startTestHost(t, tt.code)

				for range 3 {
					h.rejectSession(botAddr, zenZone)
				}

				h.checkBlockCount("after three sessions", 0)
				h.checkEnforced("after three sessions", "")
				h.checkProblem("after three sessions", zenZone+": ", tt.problem)
			})
		})
	}
}

// A list's blocks stay in force while it times out and are suspended when it returns wrong answers.
func TestBlocksSurviveListTimeouts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startTestHost(t, listOnly(codeXBL, botAddr))

		h.rejectSession(botAddr, zenZone)
		h.rejectSession(botAddr, zenZone)

		h.dns.answerAllWith(timesOut)
		time.Sleep(20 * time.Minute) // a list is tested every 15 minutes
		h.checkEnforced("while the list times out", zenAndPBL)
		h.checkProblem("while the list times out", "query timed out")

		h.dns.answerAllWith("127.0.0.2")
		time.Sleep(time.Hour)
		h.checkEnforced("after wrong answers", "")
	})
}

// queryCount returns the number of queries so far.
func (f *fakeDNSBL) queryCount() (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, count := range f.queries {
		n += count
	}
	return n
}

// A list that breaks while it is idle is tested as soon as its health matters again.
func TestIdleListIsNotQueried(t *testing.T) {
	holdPeerBlock := func(zone string) func(*testHost) {
		return func(h *testHost) {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.peerBlockZone = zone
		}
	}

	for name, endIdleTime := range map[string]func(*testHost){
		"one rejection": func(h *testHost) { h.rejectSession(botAddr, zenZone) },
		"two rejections at once": func(h *testHost) {
			h.rejectSession(botAddr, zenZone)
			h.rejectSession(botAddr, zenZone)
		},
		"a peer's block":             holdPeerBlock(zenZone),
		"a peer's residential block": holdPeerBlock("pbl.spamhaus.org"),
		"a lookup by the operator":   func(h *testHost) { h.tracker.Report(h.t.Context(), botAddr) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newTestHost(t, listNothing)
				h.dns.ipv6 = true
				h.settings.Sites = []Site{{Name: zenZone}}
				h.start()
				h.checkEnforced("after the start", zenAndPBL)

				atStart := h.dns.queryCount()
				time.Sleep(day)
				if got := h.dns.queryCount() - atStart; got != 0 {
					t.Errorf("an idle day took %d queries, want 0", got)
				}

				h.dns.answerAllWith("127.0.0.2")
				endIdleTime(h)
				time.Sleep(10 * time.Second)
				h.checkEnforced("after the idle time", "")
				h.checkProblem("after the idle time", "includes the loopback address")
				h.checkBlockCount("by a broken list", 0)

				h.dns.answerAllWith(notListed)
				time.Sleep(2 * time.Hour)
				h.checkNoProblem("after the list has recovered")
			})
		})
	}
}

// The first rejections after an idle time wait for the list's health check, and then lead to a block.
func TestIdleListConfirmsRejection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly(codeXBL, botAddr))
		h.settings.Sites = []Site{{Name: zenZone}}
		h.start()
		time.Sleep(day + time.Second)

		h.rejectSession(botAddr, zenZone)
		h.rejectSession(botAddr, zenZone)
		h.checkBlockCount("after two sessions", 1)
	})
}

// The log shows that Postfix rejects every client because a list returns an error code.
func TestLoggedListErrorAppearsInStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startTestHost(t, listNothing)

		h.logPostfixRejection(botAddr, listError, zenZone)
		h.checkProblem("after a logged error", "rejects every client", "=127.0.0.[2..11]")

		time.Sleep(2 * listErrorTTL)
		h.checkNoProblem("after the error has expired")
	})
}

// Users who submit mail on port 25 connect from residential ranges, which must then not be blocked.
func TestPort25LoginDisablesResidentialBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startTestHost(t, listOnly(codePBL, botAddr))

		h.rejectSession(botAddr, zenZone)
		h.rejectSession(botAddr, zenZone)
		h.checkBlockCount("after two sessions", 1)
		if got := h.blocked[0].List; got != "pbl.spamhaus.org" {
			t.Fatalf("list of the block = %s, want pbl.spamhaus.org", got)
		}

		h.logInOnPort25()
		h.checkEnforced("after a login on port 25", zenZone)
		time.Sleep(3 * time.Hour)
		h.rejectSession(botAddr, zenZone)
		h.checkBlockCount("after the residential address returned", 1)
	})
}

// A list is suspended if it lists more known senders than the MTA accepts mail from.
func TestListedKnownSenderIsNotBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startTestHost(t, listNetwork(codeXBL, "198.0.0.0/8"))
		unlisted := netip.MustParseAddr("203.0.113.1")
		rejectKnownSender := func(a netip.Addr) {
			h.known[a] = true
			h.acceptSession(unlisted) // the MTA accepts as many senders as it rejects
			h.rejectSession(a, zenZone)
			h.rejectSession(a, zenZone)
		}

		for i := range 3 {
			rejectKnownSender(clientAddr(i))
		}
		h.checkEnforced("after 3 known senders", zenAndPBL)

		for i := 3; i < 13; i++ {
			rejectKnownSender(clientAddr(i))
		}
		h.checkEnforced("after 13 known senders", "")
		h.checkProblem("after 13 known senders", "known clients")
	})
}

// Both lists have the bot, but it is blocked only if their codes pass Postfix's filters and reach its threshold.
func TestConfirmationUsesPostfixFiltersAndWeights(t *testing.T) {
	const other = "bl.example.net"
	codes := map[string]string{zenZone: codePBL, other: "127.0.0.2"}
	for name, tt := range map[string]struct {
		sites     []Site
		threshold int
		list      string // list name in the log line
		blocks    int
	}{
		"any answer": {
			sites:  []Site{{Name: zenZone}},
			list:   zenZone,
			blocks: 1,
		},
		"the filter leaves it out": {
			sites:  []Site{{Name: zenZone, Filter: "127.0.0.[2..9]"}},
			list:   zenZone,
			blocks: 0,
		},
		"one of two filters": {
			sites:  []Site{{Name: zenZone, Filter: "127.0.0.2"}, {Name: zenZone, Filter: "127.0.0.[10;11]"}},
			list:   zenZone,
			blocks: 1,
		},
		"postscreen adds up": {
			sites:     []Site{{Name: zenZone, Weight: 2}, {Name: other, Weight: 1}},
			threshold: 3,
			list:      zenZone,
			blocks:    1,
		},
		"it is not enough": {
			sites:     []Site{{Name: zenZone, Weight: 2}, {Name: other, Filter: "127.0.0.3", Weight: 1}},
			threshold: 3,
			list:      zenZone,
			blocks:    0,
		},
		"the log has only the sum": {
			sites:     []Site{{Name: other, Weight: 1}, {Name: zenZone, Weight: 2}},
			threshold: 3,
			blocks:    1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newTestHost(t, func(zone string, a netip.Addr) string {
					if a == botAddr {
						return codes[zone]
					}
					return notListed
				})
				h.settings = Settings{Sites: tt.sites, Threshold: tt.threshold}
				h.start()

				h.rejectSession(botAddr, tt.list)
				h.rejectSession(botAddr, tt.list)
				h.checkBlockCount("after two sessions", tt.blocks)
			})
		})
	}
}

// Lists published by mxshield, DNSWLs, defunct lists and invalid names never confirm a block.
func TestSelfPublishedDefunctAndInvalidListsCauseNoBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHost(t, listOnly(codeXBL, botAddr))
		h.dns.txtRecord = "published"
		h.start()

		names := []string{"bl.example.org", "bl.other.example", "list.dnswl.org", "dnsbl.sorbs.net", "no zone", ""}
		for _, name := range names {
			h.rejectSession(botAddr, name)
			h.rejectSession(botAddr, name)
		}

		h.checkBlockCount("by unusable lists", 0)
		h.checkEnforced("after all rejections", "")
	})
}

// A list that requires an access key works once the log has shown the key. The key is never reported or saved.
func TestAccessKeyIsUsedButNotExposed(t *testing.T) {
	const key = "abcdefgh0123456789abcdefgh"
	synctest.Test(t, func(t *testing.T) {
		h := startTestHost(t, func(zone string, a netip.Addr) string {
			if a == botAddr && zone == key+".zen.dq.spamhaus.net" {
				return codeXBL
			}
			return notListed
		})

		h.rejectSession(botAddr, "zen.dq.spamhaus.net") // the MTA omits the key from its log
		h.rejectSession(botAddr, "zen.dq.spamhaus.net")
		h.checkProblem("without the key", "key_file")
		h.checkBlockCount("without the key", 0)

		// One line has the key, which then applies to lines without it too.
		time.Sleep(2 * time.Minute)
		h.rejectSession(botAddr, key+".zen.dq.spamhaus.net")
		time.Sleep(2 * time.Minute)
		h.rejectSession(botAddr, "zen.dq.spamhaus.net")
		if want := "zen.dq.spamhaus.net (XBL)"; h.blockCount() == 0 || h.blocked[0].Description != want {
			t.Errorf("blocks = %+v, want one described as %q", h.blocked, want)
		}
		h.checkNoProblem("with the key")

		if b, _ := h.tracker.Save(); strings.Contains(string(b), key) {
			t.Errorf("the state file contains the key: %s", b)
		}
	})
}

// After a restart, the agent keeps enforcing the blocks of lists that were healthy before.
func TestEnforcedListsSurviveRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startTestHost(t, listOnly(codeXBL, botAddr))
		h.rejectSession(botAddr, zenZone)
		h.rejectSession(botAddr, zenZone)
		h.stop()
		saved, ok := h.tracker.Save()
		if !ok {
			t.Fatal("nothing to save")
		}

		if got := strings.Join(enforcedAtStart(saved), " "); got != zenAndPBL {
			t.Errorf("enforced lists after a restart = %q, want %q", got, zenAndPBL)
		}
	})
}

func TestInvalidStateEnforcesNoList(t *testing.T) {
	for _, state := range []string{"", "{", `{"lists":{"":{}, "x y":{"ok":true}}}`, "null"} {
		if got := enforcedAtStart([]byte(state)); len(got) > 0 {
			t.Errorf("enforced lists from the state %q = %v, want none", state, got)
		}
	}
}

// enforcedAtStart returns the lists that a new Tracker enforces before it has made any query.
func enforcedAtStart(saved []byte) (zones []string) {
	New(Options{Saved: saved, OnEnforcedChange: func(enforced []string) { zones = enforced }})
	return zones
}

// Memory is bounded during a flood, and recording rejections does not wait for the lists.
func TestFloodOfSourcesUsesBoundedMemory(t *testing.T) {
	h := newTestHost(t, listNothing)
	h.tracker = New(Options{Resolver: h.dns, OnEnforcedChange: func([]string) {}})

	// The Tracker does not run, so no request leaves its queue. It keeps two generations of sources.
	for i := range 4 * maxGenerationSize {
		a := clientAddr(i)
		for range 2 {
			h.rejectRecipient(a, zenZone)
			h.tracker.RecordSessionEnd(a)
		}
	}

	if n := h.tracker.sources.records.Len(); n > 2*maxGenerationSize {
		t.Errorf("%d sources are stored, want at most %d", n, 2*maxGenerationSize)
	}
	if n := len(h.tracker.confirmRequests); n != maxPendingRequests {
		t.Errorf("%d requests are queued, want %d", n, maxPendingRequests)
	}
}

// The status reports for a day that the MTA rejects by a list that its log does not name, unless a later line names it.
func TestRejectionByUnknownListIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startTestHost(t, listOnly(codeXBL, botAddr))
		check := func(when string, want bool) {
			t.Helper()
			if got := h.tracker.RejectsByUnknownLists(); got != want {
				t.Errorf("RejectsByUnknownLists() %s = %t, want %t", when, got, want)
			}
		}

		check("before any rejection", false)

		h.rejectSession(botAddr, "")
		check("after a rejection without a list", true)

		time.Sleep(24 * time.Hour)
		check("a day later", false)

		h.rejectSession(botAddr, "")
		h.rejectSession(botAddr, zenZone)
		check("after the log has named a list", false)
	})
}
