package reputation

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// fakeLists is a ListQuerier that returns preset results and counts the queries.
type fakeLists struct {
	mu      sync.Mutex
	results map[string]dnslist.Answer // keyed by "ADDRESS ZONE"
	lists   []string
	queries int
}

func (f *fakeLists) Report(_ context.Context, a netip.Addr) (list []dnslist.Answer) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.queries++
	for _, zone := range f.lists {
		answer, ok := f.results[a.String()+" "+zone]
		if !ok {
			answer.Result = dnslist.Clean
		}
		answer.Zone = zone
		list = append(list, answer)
	}
	return list
}

func (f *fakeLists) count() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.queries
}

// set sets the result for "ADDRESS ZONE". A result without return codes has the reason SERVFAIL.
func (f *fakeLists) set(key string, result dnslist.Result, codes ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	answer := dnslist.Answer{Result: result, Reason: "SERVFAIL"}
	for _, code := range codes {
		answer.Codes = append(answer.Codes, netip.MustParseAddr(code))
		answer.Reason = ""
	}
	f.results[key] = answer
}

func prefixes(list ...string) (out []netip.Prefix) {
	for _, s := range list {
		out = append(out, netip.MustParsePrefix(s))
	}
	return out
}

// newTestChecker returns a Checker that discards its log. It fills in the options that the test has left out.
func newTestChecker(t testing.TB, o Options) *Checker {
	t.Helper()
	o.Log = slog.New(slog.DiscardHandler)
	if o.DailyLimit == 0 {
		o.DailyLimit = MaxDailyChecks
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.OnEvent == nil {
		o.OnEvent = func(Event) {}
	}

	c, err := NewChecker(o)
	if err != nil {
		t.Fatalf("NewChecker: %v", err)
	}
	return c
}

// startChecker runs a new Checker. The returned function stops it and waits for it.
func startChecker(t *testing.T, o Options) (c *Checker, stop func()) {
	t.Helper()
	c = newTestChecker(t, o)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { c.Run(ctx) })
	return c, func() {
		cancel()
		wg.Wait()
	}
}

func TestOwnPrefixesExpandToAddresses(t *testing.T) {
	for prefix, want := range map[string]string{
		"198.51.100.25/32":     "198.51.100.25",
		"198.51.100.254/31":    "198.51.100.254 198.51.100.255",
		"2001:db8::25/128":     "2001:db8::25",
		"2001:db8:25::/64":     "2001:db8:25::",
		"2001:db8:25::/63":     "2001:db8:25:: 2001:db8:25:1::",
		"2001:db8::/126":       "2001:db8::",
		"2001:db8:0:fffe::/62": "2001:db8:0:fffc:: 2001:db8:0:fffd:: 2001:db8:0:fffe:: 2001:db8:0:ffff::",
	} {
		addrs, err := config.OwnAddresses(prefixes(prefix))
		if err != nil {
			t.Errorf("OwnAddresses(%s): %v", prefix, err)
		}
		if got := strings.Trim(fmt.Sprint(addrs), "[]"); got != want {
			t.Errorf("OwnAddresses(%s) = %s, want %s", prefix, got, want)
		}
	}

	addrs, err := config.OwnAddresses(prefixes("198.51.100.0/24"))
	if err != nil {
		t.Fatalf("OwnAddresses of a /24: %v", err)
	}
	if len(addrs) != 256 || addrs[255] != netip.MustParseAddr("198.51.100.255") {
		t.Errorf("OwnAddresses of a /24 = %v, want all 256 addresses", addrs)
	}

	for _, tooMany := range [][]netip.Prefix{
		prefixes("198.51.0.0/16"),
		prefixes("::/0"),
		prefixes("2001:db8::/32"),
		prefixes("198.18.0.0/19", "198.51.101.0/32"), // one more than the limit of 8,192 addresses
	} {
		if addrs, err := config.OwnAddresses(tooMany); err == nil || len(addrs) > 0 {
			t.Errorf("OwnAddresses(%s) returned %d addresses and %v, want only an error", tooMany, len(addrs), err)
		}
	}
}

// An eventRecorder collects the events of a Checker as text.
type eventRecorder struct {
	mu     sync.Mutex
	events []string
}

func (r *eventRecorder) record(e Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events = append(r.events, fmt.Sprintf("%s %s %s %v", e.What, e.Address, e.List, e.Codes))
}

// wantAfterHours waits for a number of hourly checks, and compares the events since the last call with want.
func (r *eventRecorder) wantAfterHours(t *testing.T, hours int, want ...string) {
	t.Helper()
	time.Sleep(time.Duration(hours)*time.Hour + 5*time.Minute)
	synctest.Wait()

	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(r.events, want) {
		t.Errorf("got the events %q, want %q", r.events, want)
	}
	r.events = nil
}

// The test follows an address through a listing, a DNSBL outage, a restart, a changed return code and the delisting.
func TestCheckerTracksListingChangesAcrossRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const own = "198.51.100.25 a.test"
		lists := &fakeLists{results: map[string]dnslist.Answer{}, lists: []string{"a.test", "b.test"}}
		var events eventRecorder
		o := Options{Own: prefixes("198.51.100.25/32", "2001:db8:25::/64"), Lists: lists, OnEvent: events.record}
		checker, stop := startChecker(t, o)
		events.wantAfterHours(t, 1)

		// A listing is reported once, and outlasts an outage of its DNSBL.
		lists.set(own, dnslist.Listed, "127.0.0.2")
		events.wantAfterHours(t, 1, "listed 198.51.100.25 a.test [127.0.0.2]")
		events.wantAfterHours(t, 3)
		lists.set(own, dnslist.Unknown)
		events.wantAfterHours(t, 3)
		statuses := checker.Addresses()[0].Lists
		if s := statuses[0]; s.Result != dnslist.Listed || s.LastError != "SERVFAIL" {
			t.Errorf("the status on the failing DNSBL is %+v, want listed with the error SERVFAIL", s)
		}
		if s := statuses[1]; s.Result != dnslist.Clean {
			t.Errorf("the status on the other DNSBL is %+v, want clean", s)
		}

		// A restart keeps the status and the schedule.
		saved, isDue := checker.Save()
		if !isDue {
			t.Error("Save() = false after a listing, want true")
		}
		if _, isDueAgain := checker.Save(); isDueAgain {
			t.Error("a second Save() = true, want false")
		}

		stop()
		o.Saved = saved
		queriesBefore := lists.count()
		checker, stop = startChecker(t, o)
		time.Sleep(time.Second)
		if n := lists.count() - queriesBefore; n >= len(o.Own)*len(lists.lists) { // one address may happen to be due
			t.Errorf("the restart caused %d queries, want only those that were due", n)
		}

		// The return codes change, the listing ends, and the other address is listed.
		lists.set(own, dnslist.Listed, "127.0.0.2", "127.0.0.9")
		events.wantAfterHours(t, 1, "changed 198.51.100.25 a.test [127.0.0.2 127.0.0.9]")
		lists.set(own, dnslist.Neutral, "127.0.0.1")
		events.wantAfterHours(t, 1, "delisted 198.51.100.25 a.test [127.0.0.2 127.0.0.9]")
		lists.set("2001:db8:25:: b.test", dnslist.Listed, "127.0.0.3")
		events.wantAfterHours(t, 1, "listed 2001:db8:25:: b.test [127.0.0.3]")

		// Each of the two addresses is queried once an hour, with some jitter.
		queriesBefore = lists.count()
		time.Sleep(24 * time.Hour)
		if n := lists.count() - queriesBefore; n < 2*20 || n > 2*28 {
			t.Errorf("got %d queries for two addresses in a day, want 20 to 28 for each", n)
		}

		// Events outlive the removal of their address from the config.
		stop()
		o.Saved, _ = checker.Save()
		o.Own = prefixes("198.51.100.26/32")
		checker, stop = startChecker(t, o)
		defer stop()
		events.wantAfterHours(t, 1)
		got := checker.Events(netip.MustParseAddr("198.51.100.25"), 100)
		if len(got) != 3 || got[0].What != Delisted || got[2].What != Listed {
			t.Errorf("the removed address has the events %+v, want three from the delisting back to the listing", got)
		}
		got = checker.Events(netip.Addr{}, 2)
		if len(got) != 2 || got[0].Address != netip.MustParseAddr("2001:db8:25::") {
			t.Errorf("the last two events are %+v, want that of 2001:db8:25:: first", got)
		}

		// They expire after a year.
		time.Sleep(366 * 24 * time.Hour)
		lists.set("198.51.100.26 a.test", dnslist.Listed, "127.0.0.2")
		events.wantAfterHours(t, 1, "listed 198.51.100.26 a.test [127.0.0.2]")
		if got := checker.Events(netip.Addr{}, 100); len(got) != 1 {
			t.Errorf("after a year, the events are %+v, want only the new one", got)
		}

		// A flapping DNSBL cannot take more than its share of the event log.
		flaps := []dnslist.Result{dnslist.Clean, dnslist.Listed}
		for i := range 3 * maxEventsPerPair {
			lists.set("198.51.100.26 b.test", flaps[i%2], "127.0.0.2")
			time.Sleep(time.Hour + 5*time.Minute)
		}
		all := checker.Events(netip.Addr{}, math.MaxInt)
		if got, want := len(all), maxEventsPerPair+1; got != want { // one is the listing on a.test
			t.Errorf("with a flapping DNSBL, %d events are kept, want %d", got, want)
		}
	})
}

func TestInvalidSavedStateIsDiscarded(t *testing.T) {
	for _, saved := range []string{
		"{",
		"null",
		`{"version":9}`,
		`{"version":1,"events":[{"address":""}],"own":[{"address":"198.51.100.26","lists":null}]}`,
	} {
		checker := newTestChecker(t, Options{Own: prefixes("198.51.100.26/32"), Saved: []byte(saved)})
		if got := checker.Events(netip.Addr{}, 10); len(got) != 0 {
			t.Errorf("the state %s yields the events %+v, want none", saved, got)
		}
	}
}

// FuzzSaved checks that any saved state yields a Checker that schedules queries, respects its limits and can be saved
// again.
func FuzzSaved(f *testing.F) {
	now := time.Unix(1_700_000_000, 0)
	o := Options{Own: prefixes("198.51.100.25/32", "2001:db8:25::/64"), Now: func() time.Time { return now }}
	codes := []netip.Addr{netip.MustParseAddr("127.0.0.2")}
	listed := dnslist.Answer{Zone: "a.test", Result: dnslist.Listed, Codes: codes}

	checker := newTestChecker(f, o)
	checker.applyResults(checker.addresses[0], []dnslist.Answer{listed, {Zone: "b.test", Result: dnslist.Clean}})
	valid, ok := checker.Save()
	if !ok {
		f.Fatal("Save returned no state after a listing")
	}
	f.Add(valid)
	for _, seed := range []string{
		"", "{", "null", `{"version":9}`,
		`{"version":1,"own":[{"address":"198.51.100.25","asked":"9999-12-31T23:59:59Z",` +
			`"next":"9999-12-31T23:59:59-12:00","lists":[{"list":"a.test","says":"x"},{"list":"a.test"}]}]}`,
		`{"version":1,"events":[{"address":"198.51.100.25","time":"9999-12-31T23:59:59-12:00"},` +
			`{"address":"::ffff:1.2.3.4","what":"\u001b[2J","codes":["::"]}]}`,
	} {
		f.Add([]byte(seed))
	}

	f.Fuzz(func(t *testing.T, saved []byte) {
		restored := o
		restored.Saved = saved
		checker := newTestChecker(t, restored)
		if _, at := checker.nextDue(); at.Sub(now) > 2*checker.checkInterval {
			t.Fatalf("the next query is at %s, want it within two intervals of %s", at, now)
		}
		for _, e := range checker.Events(netip.Addr{}, math.MaxInt) {
			if now.Sub(e.Time).Abs() > eventRetention || !e.Address.IsValid() {
				t.Fatalf("restored the event %+v, want only recent ones with an address", e)
			}
		}

		// A listing and a delisting cause two events, or one if the saved state already had that listing.
		own := checker.addresses[0]
		before := len(checker.Events(own.Address, math.MaxInt))
		checker.applyResults(own, []dnslist.Answer{listed})
		checker.applyResults(own, []dnslist.Answer{{Zone: "a.test", Result: dnslist.Clean}})
		if n := len(checker.Events(own.Address, math.MaxInt)) - before; n < 1 || n > 2 {
			t.Fatalf("got %d events for a listing and a delisting, want 1 or 2", n)
		}
		if len(own.Lists) != 1 {
			t.Fatalf("the address has the statuses %+v, want one", own.Lists)
		}

		if _, ok := checker.Save(); !ok {
			t.Fatal("Save returned no state after a delisting")
		}
	})
}
