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

// lists answers for DNS lists: the code of an address by zone. An empty code is none.
type lists struct {
	mu    sync.Mutex
	code  func(zone string, a netip.Addr) string
	text  string // of the test entry
	ipv6  bool   // the lists have IPv6 entries
	asked map[netip.Addr]int
}

func (l *lists) Fresh(ctx context.Context, name string, t uint16) (resolve.Answer, error) {
	return l.Lookup(ctx, name, t)
}

func (l *lists) FCrDNS(context.Context, netip.Addr) resolve.Names {
	return resolve.Names{State: resolve.StateTemporary}
}

func (l *lists) Lookup(_ context.Context, name string, t uint16) (resolve.Answer, error) {
	labels := dns.SplitDomainName(name)
	if len(labels) > 32 && !l.ipv6 {
		return resolve.Answer{NXDomain: true, TTL: time.Minute}, nil
	}
	a, zone := parseQuery(labels)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.asked[a]++
	if t == dns.TypeTXT {
		rr, _ := dns.NewRR(name + ` 60 IN TXT "` + l.text + `"`)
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

// host is a mail host with a book.
type host struct {
	t     *testing.T
	dns   *lists
	book  *Tracker
	set   Settings
	slow  time.Duration // how long it takes to read them
	known map[netip.Addr]bool

	mu       sync.Mutex
	blocked  []Refusal
	enforced []string
	stop     func()
}

const zen = "zen.spamhaus.org"

var bot = netip.MustParseAddr("198.18.0.7")

// only lists these addresses under all zones.
func only(code string, list ...netip.Addr) func(string, netip.Addr) string {
	return func(_ string, a netip.Addr) string {
		if slices.Contains(list, a) {
			return code
		}
		return ""
	}
}

// answer lets all lists answer the same from now on.
func (l *lists) answer(code string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.code = func(string, netip.Addr) string { return code }
}

func newHost(t *testing.T, code func(string, netip.Addr) string) *host {
	return &host{t: t, dns: &lists{code: code, asked: map[netip.Addr]int{}}, known: map[netip.Addr]bool{}}
}

func (h *host) start(saved []byte) *host {
	h.book = New(Options{
		Resolver: h.dns, Published: "published", Own: "bl.example.org", Saved: saved, Settings: func(context.Context) (Settings, error) { time.Sleep(h.slow); return h.set, nil },
		Known: func(a netip.Addr) bool { return h.known[a] },
		Confirmed: func(r Refusal) {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.blocked = append(h.blocked, r)
		},
		Enforce: func(zones []string) {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.enforced = zones
		},
	})
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	all.Go(func() { h.book.Run(ctx) })
	h.stop = func() { cancel(); all.Wait() }
	synctest.Wait()
	return h
}

// session is one in which the mail server refuses n recipients by a list.
func (h *host) session(a netip.Addr, list string, n int) {
	for range n {
		h.refuse(a, list)
	}
	h.book.Ended(a)
	time.Sleep(time.Second)
	synctest.Wait()
}

func (h *host) refuse(a netip.Addr, list string) {
	h.book.Refused(a, list, true, time.Now(), time.Now())
}

// accept is a session in which the mail server takes a message.
func (h *host) accept(a netip.Addr) {
	h.book.Passed(a, false, time.Now())
	h.book.Ended(a)
}

func (h *host) blocks() int {
	synctest.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.blocked)
}

func (h *host) enforces() string {
	time.Sleep(2 * lookEvery)
	synctest.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	return strings.Join(h.enforced, " ")
}

func (h *host) trouble() string {
	for _, s := range h.book.Status() {
		if s.Trouble != "" {
			return s.Zone + ": " + s.Trouble + " (" + s.Cure + ")"
		}
	}
	return ""
}

// TestSecondSession: a listed source is passed on after its second refused session, and again when it comes back after its block. The list is
// asked about nobody whom the mail server did not refuse twice.
func TestSecondSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clean, guest := netip.MustParseAddr("198.18.0.8"), netip.MustParseAddr("198.18.0.9")
		h := newHost(t, only("127.0.0.4", bot)).start(nil)
		defer h.stop()
		h.session(bot, zen, 5)
		if h.blocks() != 0 {
			t.Fatal("blocked after the first session, in which a sender is told why")
		}
		h.accept(guest)
		h.session(clean, zen, 1)
		h.session(clean, zen, 1)
		h.session(bot, zen, 1)
		if h.blocks() != 1 {
			t.Fatalf("blocked %d times after the second session", h.blocks())
		}
		r := h.blocked[0]
		if r.Source != bot || r.List != zen || r.Words != "zen.spamhaus.org (XBL)" || r.Sessions != 2 || !r.Last.After(r.First) {
			t.Errorf("%+v", r)
		}
		if got := h.enforces(); got != "zen.spamhaus.org pbl.spamhaus.org" {
			t.Errorf("lists that may block: %q", got)
		}
		time.Sleep(Lasts)
		if h.session(bot, zen, 1); h.blocks() != 2 {
			t.Error("it is still listed, and not blocked again")
		}
		if h.dns.asked[guest] != 0 || h.dns.asked[clean] == 0 {
			t.Errorf("asked about %v", h.dns.asked)
		}
		if h.trouble() != "" {
			t.Error(h.trouble())
		}
	})
}

// The first block covers only one address of a /64, so another listed address must be confirmed without waiting for that block to end.
func TestNextAddressOfPrefixIsConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := netip.MustParseAddr("2001:db8:1::7"), netip.MustParseAddr("2001:db8:1::8")
		h := newHost(t, only("127.0.0.4", first, second))
		h.dns.ipv6 = true
		defer h.start(nil).stop()
		for range 4 {
			h.session(first, zen, 1)
		}
		if n := h.blocks(); n != 1 {
			t.Fatalf("the first address was confirmed %d times, want once", n)
		}
		time.Sleep(time.Minute)
		if h.session(second, zen, 1); h.blocks() != 2 || h.blocked[1].Source != second {
			t.Errorf("confirmed %+v, want both addresses", h.blocked)
		}
	})
}

// TestNewList: two refused sessions are read at once, while the mail server's settings are still being read. The questions about them do not get lost, nor
// do the answers that confirm nothing.
func TestNewList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, only("127.0.0.4", bot))
		h.slow = 3 * time.Second
		h.start(nil)
		defer h.stop()
		twice := func(a netip.Addr) {
			for range 2 {
				h.refuse(a, zen)
				h.book.Ended(a)
			}
		}
		twice(bot)
		if h.blocks() != 1 {
			t.Errorf("%d blocks", h.blocks())
		}
		for i := range byte(mostDenied + 2) {
			twice(netip.AddrFrom4([4]byte{198, 18, 1, i}))
		}
		time.Sleep(2 * h.slow)
		if !strings.Contains(h.trouble(), "dns.resolvers") {
			t.Errorf("status says %q", h.trouble())
		}
	})
}

// TestOneSession: all refusals of a session are one, also where the log does not tell when it ends.
func TestOneSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, only("127.0.0.4", bot)).start(nil)
		defer h.stop()
		exim := func() {
			h.book.Refused(bot, zen, false, time.Now(), time.Now())
			synctest.Wait()
		}
		for range 20 {
			exim()
			time.Sleep(500 * time.Millisecond)
		}
		if h.blocks() != 0 {
			t.Error("blocked in its first session")
		}
		time.Sleep(5 * time.Second)
		if exim(); h.blocks() != 1 {
			t.Errorf("%d blocks after a pause", h.blocks())
		}
	})
}

// TestListInError: a list that is in error confirms nothing, and status has a cure.
func TestListInError(t *testing.T) {
	inNet := func(code string) func(string, netip.Addr) string {
		return func(_ string, a netip.Addr) string {
			if a.IsLoopback() { // as a list that knows the tests
				return ""
			}
			return code
		}
	}
	for name, c := range map[string]struct {
		code func(string, netip.Addr) string
		says string
	}{
		"it refuses the resolver":          {func(string, netip.Addr) string { return "127.255.255.254" }, "refuses public and open resolvers"},
		"it names everybody":               {func(string, netip.Addr) string { return "127.0.0.2" }, "an address nobody can have"},
		"it names everybody but its tests": {inNet("127.0.0.2"), "random addresses"},
		"it is silent":                     {func(string, netip.Addr) string { return "silent" }, "no answer in time"},
		"its domain has expired":           {func(string, netip.Addr) string { return "203.0.113.1" }, "outside 127.0.0.0/8"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHost(t, c.code).start(nil)
				defer h.stop()
				for range 3 {
					h.session(bot, zen, 1)
				}
				if h.blocks() != 0 || h.enforces() != "" {
					t.Errorf("%d blocks; may block: %q", h.blocks(), h.enforces())
				}
				if got := h.trouble(); !strings.HasPrefix(got, zen) || !strings.Contains(got, c.says) {
					t.Errorf("status says %q, not %q", got, c.says)
				}
			})
		})
	}
}

// TestListFallsSilent: the blocks of a list stand while it does not answer, and no longer when it gives wrong answers.
func TestListFallsSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, only("127.0.0.4", bot)).start(nil)
		defer h.stop()
		h.session(bot, zen, 1)
		h.session(bot, zen, 1)
		h.dns.answer("silent")
		time.Sleep(20 * time.Minute)
		if !strings.Contains(h.enforces(), zen) || !strings.Contains(h.trouble(), "no answer in time") {
			t.Errorf("may block: %q; %s", h.enforces(), h.trouble())
		}
		h.dns.answer("127.0.0.2")
		time.Sleep(time.Hour)
		if h.enforces() != "" {
			t.Errorf("may block: %q", h.enforces())
		}
	})
}

// TestErrorInTheLog: Postfix refuses everybody because a list answers with an error. Its log shows that.
func TestErrorInTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, only("")).start(nil)
		defer h.stop()
		h.book.Failed(zen, time.Now())
		if got := h.trouble(); !strings.Contains(got, "refuses everybody") || !strings.Contains(got, "=127.0.0.[2..11]") {
			t.Errorf("%q", got)
		}
		time.Sleep(2 * failedFor)
		if got := h.trouble(); got != "" {
			t.Errorf("still %q", got)
		}
	})
}

// TestExceptions: where the mail server takes mail of sources that it refuses by a list, the list blocks nobody, and its blocks end.
func TestExceptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, func(_ string, a netip.Addr) string {
			if a.IsLoopback() || a.As4()[0] != 198 {
				return ""
			}
			return "127.0.0.3"
		}).start(nil)
		defer h.stop()
		h.session(bot, zen, 1)
		h.session(bot, zen, 1)
		if h.blocks() != 1 || !strings.Contains(h.enforces(), zen) {
			t.Fatalf("%d blocks; may block: %q", h.blocks(), h.enforces())
		}
		honest := netip.MustParseAddr("198.18.1.1")
		h.session(honest, zen, 1)
		h.accept(honest) // it writes to postmaster
		h.session(honest, zen, 1)
		h.session(honest, zen, 1)
		if h.blocks() != 1 || h.enforces() != "" {
			t.Errorf("%d blocks; may block: %q", h.blocks(), h.enforces())
		}
		if s := h.book.Status()[0]; s.Blocks || s.Why == "" || s.Trouble != "" {
			t.Errorf("%+v", s)
		}
		// One in a thousand is no rule: the DNS did not answer the mail server in time.
		for i := range 1000 {
			h.refuse(netip.AddrFrom4([4]byte{198, 19, byte(i >> 8), byte(i)}), zen)
		}
		if got := h.enforces(); !strings.Contains(got, zen) {
			t.Errorf("may block: %q", got)
		}
	})
}

// TestHomes: where people log in at port 25, no range of homes is blocked.
func TestHomes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, only("127.0.0.10", bot)).start(nil)
		defer h.stop()
		h.session(bot, zen, 1)
		h.session(bot, zen, 1)
		if h.blocks() != 1 || h.blocked[0].List != "pbl.spamhaus.org" {
			t.Fatalf("%+v", h.blocked)
		}
		h.book.Passed(netip.MustParseAddr("198.18.3.3"), true, time.Now())
		if got := h.enforces(); got != zen {
			t.Errorf("may block: %q", got)
		}
		time.Sleep(Lasts)
		if h.session(bot, zen, 1); h.blocks() != 1 {
			t.Errorf("a home is blocked: %+v", h.blocked)
		}
	})
}

// TestKnownSender: a good sender is not blocked when a list names it. A list that names more of them than get mail in is in error.
func TestKnownSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, func(_ string, a netip.Addr) string {
			if a.IsLoopback() || a.As4()[0] != 198 {
				return ""
			}
			return "127.0.0.4"
		}).start(nil)
		defer h.stop()
		for i := range 13 {
			if i == 3 {
				if h.enforces() == "" {
					t.Fatal("a few good senders are named, as happens")
				}
			}
			a := netip.AddrFrom4([4]byte{198, 18, 9, byte(i)})
			h.book.Passed(netip.AddrFrom4([4]byte{203, 0, 113, 1}), false, time.Now())
			h.known[a] = true
			h.session(a, zen, 1)
			h.session(a, zen, 1)
		}
		if h.blocks() != 0 || h.enforces() != "" || !strings.Contains(h.trouble(), "from which mail was accepted") {
			t.Errorf("%d blocks; may block: %q; %s", h.blocks(), h.enforces(), h.trouble())
		}
	})
}

// TestSettings: an answer counts as it counts for Postfix.
func TestSettings(t *testing.T) {
	const other = "bl.example.net"
	codes := map[string]string{zen: "127.0.0.10", other: "127.0.0.2"}
	for name, c := range map[string]struct {
		set    Settings
		list   string // as the log names it
		blocks int
	}{
		"any answer":               {Settings{Sites: []Site{{Name: zen}}}, zen, 1},
		"the filter leaves it out": {Settings{Sites: []Site{{Name: zen, Filter: "127.0.0.[2..9]"}}}, zen, 0},
		"one of two filters":       {Settings{Sites: []Site{{Name: zen, Filter: "127.0.0.2"}, {Name: zen, Filter: "127.0.0.[10;11]"}}}, zen, 1},
		"postscreen adds up":       {Settings{[]Site{{zen, "", 2}, {other, "", 1}}, 3}, zen, 1},
		"it is not enough":         {Settings{[]Site{{zen, "", 2}, {other, "127.0.0.3", 1}}, 3}, zen, 0},
		"the log has only the sum": {Settings{[]Site{{other, "", 1}, {zen, "", 2}}, 3}, "", 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHost(t, func(zone string, a netip.Addr) string {
					if a == bot {
						return codes[zone]
					}
					return ""
				})
				h.set = c.set
				h.start(nil)
				defer h.stop()
				h.session(bot, c.list, 1)
				h.session(bot, c.list, 1)
				if h.blocks() != c.blocks {
					t.Errorf("%d blocks, not %d; %s", h.blocks(), c.blocks, h.trouble())
				}
			})
		})
	}
}

// TestNeverAsked: no list that an mxshield publishes confirms a block, and none of good senders or names.
func TestNeverAsked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, only("127.0.0.4", bot))
		h.dns.text = "published"
		h.start(nil)
		defer h.stop()
		for _, name := range []string{"bl.example.org", "bl.other.example", "list.dnswl.org", "dnsbl.sorbs.net", "no zone", ""} {
			h.session(bot, name, 1)
			h.session(bot, name, 1)
		}
		if h.blocks() != 0 || h.enforces() != "" {
			t.Errorf("%+v; may block: %q", h.blocked, h.enforces())
		}
	})
}

// TestKey: the key of a list is used and never told.
func TestKey(t *testing.T) {
	const key = "abcdefgh0123456789abcdefgh"
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, func(zone string, a netip.Addr) string {
			if a == bot && zone == key+".zen.dq.spamhaus.net" {
				return "127.0.0.4"
			}
			return ""
		}).start(nil)
		defer h.stop()
		h.session(bot, "zen.dq.spamhaus.net", 1) // the mail server hides the key
		h.session(bot, "zen.dq.spamhaus.net", 1)
		if got := h.trouble(); h.blocks() != 0 || !strings.Contains(got, "key_file") {
			t.Errorf("%d blocks, %q", h.blocks(), got)
		}
		time.Sleep(2 * time.Minute)
		h.session(bot, key+".zen.dq.spamhaus.net", 1)
		time.Sleep(2 * time.Minute)
		h.session(bot, "zen.dq.spamhaus.net", 1)
		if h.blocks() == 0 || h.blocked[0].Words != "zen.dq.spamhaus.net (XBL)" || h.trouble() != "" {
			t.Errorf("%+v, %q", h.blocked, h.trouble())
		}
		if b, _ := h.book.Save(); strings.Contains(string(b), key) {
			t.Errorf("the state file has the key: %s", b)
		}
	})
}

// TestRestart: a new agent goes on enforcing blocks by the lists that were right before.
func TestRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, only("127.0.0.4", bot)).start(nil)
		h.session(bot, zen, 1)
		h.session(bot, zen, 1)
		h.stop()
		saved, ok := h.book.Save()
		if !ok {
			t.Fatal("nothing to save")
		}
		next := newHost(t, func(string, netip.Addr) string { return "silent" })
		next.book = New(Options{Resolver: next.dns, Saved: saved, Enforce: func(z []string) { next.enforced = z }})
		if got := strings.Join(next.enforced, " "); got != "zen.spamhaus.org pbl.spamhaus.org" {
			t.Errorf("may block: %q", got)
		}
		for _, bad := range []string{"", "{", `{"lists":{"":{}, "x y":{"ok":true}}}`, "null"} {
			New(Options{Resolver: next.dns, Saved: []byte(bad), Enforce: func(z []string) {
				if len(z) > 0 {
					t.Errorf("%q: %v", bad, z)
				}
			}})
		}
	})
}

// TestManySources: the memory has a limit, and a flood does not wait for the lists.
func TestManySources(t *testing.T) {
	h := newHost(t, only(""))
	h.book = New(Options{Resolver: h.dns, Enforce: func([]string) {}})
	now := time.Now()
	for i := range 4 * halfSources {
		a := netip.AddrFrom4([4]byte{11, byte(i >> 16), byte(i >> 8), byte(i)})
		for range 2 {
			h.book.Refused(a, zen, true, now, now)
			h.book.Ended(a)
		}
	}
	if n := len(h.book.sources.young) + len(h.book.sources.old); n > 2*halfSources {
		t.Errorf("%d sources are remembered", n)
	}
	if len(h.book.asks) != maxAsks || h.book.dropped == 0 {
		t.Errorf("%d wait, %d were dropped", len(h.book.asks), h.book.dropped)
	}
}
