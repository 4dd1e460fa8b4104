package reputation

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// zones are DNS lists. Each answers a name below it with a code, or with nothing.
type zones struct {
	mu    sync.Mutex
	lists map[string]func(name string) string
	asked map[string]int
}

// decent is a list as RFC 5782 wants it, with some more entries.
func decent(code string, more ...string) func(string) string {
	return func(name string) string {
		for _, a := range append(more, "127.0.0.2") {
			b := netip.MustParseAddr(a).As4()
			if name == fmt.Sprintf("%d.%d.%d.%d", b[3], b[2], b[1], b[0]) {
				return code
			}
		}
		return ""
	}
}

func always(code string) func(string) string { return func(string) string { return code } }

func (z *zones) set(list string, answers func(string) string) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.lists[list] = answers
}

func (z *zones) Lookup(_ context.Context, name string, qtype uint16) (resolve.Answer, error) {
	z.mu.Lock()
	defer z.mu.Unlock()
	for list, answers := range z.lists {
		of, ok := strings.CutSuffix(name, "."+list+".")
		if !ok {
			continue
		}
		if z.asked[list]++; qtype != dns.TypeA {
			break
		}
		switch code := answers(of); code {
		case "":
		case "SERVFAIL":
			return resolve.Answer{}, &resolve.Error{Kind: resolve.ServFail}
		default:
			return resolve.Answer{Records: []dns.RR{&dns.A{Hdr: dns.RR_Header{Ttl: 60}, A: net.ParseIP(code)}}}, nil
		}
	}
	return resolve.Answer{NXDomain: true}, nil
}

func (z *zones) Fresh(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	return z.Lookup(ctx, name, qtype)
}

func (z *zones) FCrDNS(context.Context, netip.Addr) resolve.Names { return resolve.Names{} }

// watcher is an agent's part that watches, with the lists that it asks. It can be switched off and on.
type watcher struct {
	*Checker
	zones *zones
	o     Options
	stop  func()
}

func newWatcher(z *zones, own ...string) *watcher {
	return &watcher{zones: z, o: Options{Own: prefixes(own...), Log: slog.New(slog.DiscardHandler)}}
}

func (w *watcher) on(t *testing.T) {
	t.Helper()
	var lists []dnslist.List
	for _, name := range []string{"zen.spamhaus.org", "psbl.surriel.com"} {
		l, err := dnslist.NewList(name)
		if err != nil {
			t.Fatal(err)
		}
		lists = append(lists, l)
	}
	engine := dnslist.NewEngine(dnslist.Options{Lists: lists, Resolver: w.zones, Workers: 1})
	w.o.Lists = engine
	var err error
	if w.Checker, err = NewChecker(w.o); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	all.Go(func() { _ = engine.Run(ctx) })
	all.Go(func() { w.Run(ctx) })
	w.stop = func() { cancel(); all.Wait() }
}

func (w *watcher) off(t *testing.T) {
	t.Helper()
	w.stop()
	w.o.Saved, _ = w.Save()
	var ok bool
	if w.o.Past, ok = w.SavePast(); !ok {
		t.Error("an agent that stops does not save the past")
	}
}

func days(n float64) { time.Sleep(time.Duration(n * 24 * float64(time.Hour))); synctest.Wait() }

// TestPast follows an address over weeks: a real listing is remembered with its length, and no broken list leaves anything.
func TestPast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the time begins on 2000-01-01, UTC
		const zen, psbl = "zen.spamhaus.org", "psbl.surriel.com"
		z := &zones{lists: map[string]func(string) string{zen: decent("127.0.0.2"), psbl: decent("127.0.0.2")}, asked: map[string]int{}}
		own := netip.MustParseAddr("198.51.100.25")
		w := newWatcher(z, "198.51.100.25/32")
		w.on(t)
		want := func(fit Fit, words string, listings int) {
			t.Helper()
			if p := w.Past(own)[0]; p.Fit != fit || p.Words != words || len(p.Listings) != listings {
				t.Errorf("on %s: %+v", time.Now(), p)
			}
		}
		want(FitUnknown, "nothing is known of 198.51.100.25 yet: no list has answered about it", 0)
		days(1)
		want(FitYes, "198.51.100.25 can be given out: on no list, but watched only since 2000-01-01", 0)

		// These lists lie about everybody. The last one has right test entries for an hour and lists all others.
		for i, lie := range []func(string) string{always("127.0.0.2"), always("127.255.255.254"), always("127.0.0.10"), always("91.195.240.117"), always("SERVFAIL"), always("")} {
			z.set(zen, lie)
			days(0.5)
			if i == 0 {
				want(FitYes, "198.51.100.25 can be given out: on no list, but watched only since 2000-01-01", 0)
			} else { // the other list answers, which is not enough
				want(FitUnknown, "198.51.100.25 may be listed: no answer about it from zen.spamhaus.org since 2000-01-01; clean on the other lists since 2000-01-01", 0)
			}
		}
		z.set(zen, decent("127.0.0.2"))
		days(1)

		z.set(psbl, decent("127.0.0.2", own.String()))
		days(0.25)
		want(FitNo, "198.51.100.25 should not be given out: listed by psbl.surriel.com (PSBL) since 2000-01-06", 1)
		w.off(t)
		w.on(t) // a restart is no gap
		days(1.75)
		z.set(psbl, decent("127.0.0.2"))
		days(0.5)
		want(FitWait, "198.51.100.25 should rest until 2000-02-07: clean only since 2000-01-08; listed by psbl.surriel.com for 2 days in 2000", 1)

		days(31)
		w.off(t)
		days(5)
		w.on(t)
		want(FitUnknown, "nothing new is known of 198.51.100.25: no list has answered about it since 2000-02-08; listed by psbl.surriel.com for 2 days in 2000", 1)
		days(0.5)
		want(FitYes, "198.51.100.25 can be given out: clean since 2000-01-08, but not watched for 5 days of that; listed by psbl.surriel.com for 2 days in 2000", 1)

		// The address moves to another host, and its past stays.
		w.off(t)
		w.o.Own = prefixes("198.51.100.26/32")
		w.on(t)
		days(3)
		want(FitUnknown, "nothing new is known of 198.51.100.25: no list has answered about it since 2000-02-13; listed by psbl.surriel.com for 2 days in 2000", 1)
		w.off(t)
		w.o.Own = prefixes("198.51.100.0/24")
		w.on(t)
		want(FitUnknown, "nothing new is known of 198.51.100.25: no list has answered about it since 2000-02-13; listed by psbl.surriel.com for 2 days in 2000", 1)
		days(0.5)
		want(FitYes, "198.51.100.25 can be given out: clean since 2000-01-08, but not watched for 8 days of that; listed by psbl.surriel.com for 2 days in 2000", 1)
		w.stop()
	})
}

// TestDoubtfulListing: a list breaks in the moment in which it is asked about us, after it has passed its tests.
func TestDoubtfulListing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const zen = "zen.spamhaus.org"
		own := netip.MustParseAddr("198.51.100.25")
		z := &zones{lists: map[string]func(string) string{zen: decent("127.0.0.2"), "psbl.surriel.com": decent("127.0.0.2")}, asked: map[string]int{}}
		w := newWatcher(z, "198.51.100.25/32")
		w.on(t)
		days(1)
		broken := time.Time{}
		z.set(zen, func(name string) string {
			if name == "25.100.51.198" && broken.IsZero() {
				broken = time.Now()
			}
			if broken.IsZero() || time.Since(broken) < 10*time.Second { // the canary of the last minute was right
				return decent("127.0.0.10", own.String())(name)
			}
			return "127.0.0.10"
		})
		days(0.25)
		if e := w.Events(own, 10); len(e) != 2 || e[0].What != Delisted {
			t.Errorf("%+v", e)
		}
		if p := w.Past(own)[0]; p.Fit != FitUnknown || len(p.Listings) != 0 {
			t.Errorf("%+v", p)
		}
		w.stop()
	})
}

// TestThousands: the questions about a /20 are spread over the day, within what a list allows, and each address has its turn over restarts.
func TestThousands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fake{says: map[string]dnslist.Answer{}, lists: []string{"a.test"}}
		o := Options{Own: prefixes("198.18.0.0/20"), Lists: f, Daily: 6000, Log: slog.New(slog.DiscardHandler)}
		var w *Checker
		most := 0
		for range 6 { // restarts, each in the middle of a round
			var err error
			if w, err = NewChecker(o); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() { w.Run(ctx); close(done) }()
			for range 10 {
				before := f.count()
				time.Sleep(time.Hour)
				most = max(most, f.count()-before)
			}
			cancel()
			<-done
			o.Saved, _ = w.Save()
			o.Past, _ = w.SavePast()
		}
		if all := f.count(); most > 6000/24+5 || all < 12_000 {
			t.Errorf("%d questions in an hour, %d in 60", most, all)
		}
		for _, own := range w.Own() {
			if time.Since(own.Asked) > 24*time.Hour {
				t.Fatalf("%s was asked about at %s", own.Address, own.Asked)
			}
		}
	})
}

// TestNotAsked: an address whose turn has not come is not called clean, whatever else is known of it.
func TestNotAsked(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	o := Options{Own: prefixes("198.51.100.0/24"), Now: func() time.Time { return now }, Log: slog.New(slog.DiscardHandler)}
	w, err := NewChecker(o)
	if err != nil {
		t.Fatal(err)
	}
	own := netip.MustParseAddr("198.51.100.25")
	w.take(w.own[0], []dnslist.Answer{{Zone: "a.test", Says: dnslist.Clean}})
	w.Mail(own, now, 1)
	for range 2 {
		if p := w.Past(own)[0]; p.Fit != FitUnknown || p.Mail[2023] != 1 || len(w.index[own].Lists) != 0 {
			t.Errorf("%+v", p)
		}
		o.Saved, _ = w.Save()
		o.Past, _ = w.SavePast()
		if w, err = NewChecker(o); err != nil {
			t.Fatal(err)
		}
	}
}

// TestNoIPv6: a list without IPv6 says nothing about an IPv6 address, however often it is asked.
func TestNoIPv6(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	w, err := NewChecker(Options{Own: prefixes("2001:db8:25::/64"), Now: func() time.Time { return now }, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	for _, says := range []dnslist.Says{dnslist.Clean, dnslist.Unknown} {
		for range 48 {
			now = now.Add(time.Hour)
			w.take(w.own[0], []dnslist.Answer{{Zone: "a.test", Says: says}, {Zone: "ipv4.test", Says: dnslist.NoIPv6}})
			w.past.extend("ipv4.test", now) // it answers about other addresses
		}
		if p := w.Past(w.own[0].Address)[0]; (p.Fit == FitYes) != (says == dnslist.Clean) {
			t.Errorf("a.test says %s: %+v", says, p)
		}
	}
}
