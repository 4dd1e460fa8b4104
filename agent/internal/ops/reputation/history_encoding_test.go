package reputation

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

func TestStateFromFirstReleaseIsMigrated(t *testing.T) {
	saved, err := os.ReadFile("testdata/release-0.1.0.json")
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2000, 4, 10, 0, 0, 0, 0, time.UTC)
	o := Options{
		Own:   prefixes("198.51.100.25/32", "2001:db8:25::/64"),
		Now:   func() time.Time { return now },
		Saved: saved,
		Log:   slog.New(slog.DiscardHandler),
	}
	w, err := NewChecker(o)
	if err != nil {
		t.Fatal(err)
	}
	check := func() {
		t.Helper()
		for i, p := range w.History(netip.MustParseAddr("198.51.100.25"), netip.MustParseAddr("198.51.100.26"), netip.MustParseAddr("2001:db8:25::")) {
			want := []string{
				"198.51.100.25 is suitable for sending mail: clean since 2000-01-16; previously listed on a.test for 5 days in 2000",
				"198.51.100.26 should not be used until 2000-05-09: clean only since 2000-04-09; previously listed on b.test for 5 days in 2000", // this address was removed from the config
				"2001:db8:25::/64 is suitable for sending mail: clean since 2000-01-01",
			}[i]
			if p.Summary != want {
				t.Errorf("%s: %s", p.Address, p.Summary)
			}
		}
		if e := w.Events(netip.Addr{}, 10); len(e) != 3 {
			t.Errorf("%+v", e)
		}
		if o := w.Addresses()[0]; len(o.Lists) != 2 || o.Lists[0].Result != dnslist.Clean || o.Lists[0].Since.IsZero() {
			t.Errorf("%+v", o)
		}
	}
	check()
	var ok bool
	if o.SavedHistory, ok = w.SaveHistory(); !ok {
		t.Error("the migrated history is not saved")
	}
	if w, err = NewChecker(o); err != nil {
		t.Fatal(err)
	}
	check()
}

// Version 0.1.0 writes events but no history. After a downgrade for some weeks, none of its listings are lost.
func TestEventsFromDowngradeAreMergedIntoHistory(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	now := start
	own := netip.MustParseAddr("198.51.100.25")
	o := Options{
		Own: prefixes("198.51.100.25/32"),
		Now: func() time.Time { return now },
		Log: slog.New(slog.DiscardHandler),
	}
	w, err := NewChecker(o)
	if err != nil {
		t.Fatal(err)
	}
	clean := []dnslist.Answer{{Zone: "a.test", Result: dnslist.Clean}}
	w.applyResults(w.addresses[0], clean)
	o.SavedHistory, _ = w.SaveHistory()
	f, _ := w.stateToSave()
	event := func(day int, after time.Duration, what string) {
		f.Events = append(f.Events, Event{
			Time:    start.AddDate(0, 0, day).Add(after),
			Address: own,
			List:    "a.test",
			What:    what,
			Words:   "XBL",
		})
	}
	event(5, 0, Listed)
	event(15, 0, Delisted)
	event(16, 0, Listed)
	event(16, time.Minute, Delisted) // a brief listing by a broken DNSBL
	if o.Saved, err = json.Marshal(f); err != nil {
		t.Fatal(err)
	}
	now = start.AddDate(0, 0, 20)
	if w, err = NewChecker(o); err != nil {
		t.Fatal(err)
	}
	w.applyResults(w.addresses[0], clean)
	if p := w.History(own)[0]; p.Suitability != RecentlyListed || len(p.Listings) != 1 || w.history.listingCount != 1 {
		t.Errorf("%+v", p)
	}
}

// fiveYearHistory returns the history of 4,096 addresses on five DNSBLs. Every tenth address is listed for a few days
// each year.
func fiveYearHistory() (*historyStore, time.Time) {
	p := newHistoryStore(8 * time.Hour)
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	a := netip.MustParseAddr("198.18.0.0")
	for i := range 4096 {
		r := p.monitoredRecord(a, now.AddDate(-5, 0, 0))
		for year := range 5 {
			r.countMail(2021+year, 1000*i)
			if i%10 == 0 {
				from := now.AddDate(-5+year, 3, i%28)
				p.addListing(r, Listing{
					List:  fmt.Sprintf("list%d.example.net", i%5),
					From:  from,
					Until: from.AddDate(0, 0, 5),
					Codes: []netip.Addr{netip.MustParseAddr("127.0.0.4")},
					Words: "XBL",
				})
			}
		}
		a = a.Next()
	}
	for i := range 5 {
		for month := range 60 { // the agent was stopped once a month
			from := now.AddDate(-5, month, 0)
			p.responsePeriodsByZone[fmt.Sprintf("list%d.example.net", i)] = append(p.responsePeriodsByZone[fmt.Sprintf("list%d.example.net", i)], Period{from, from.AddDate(0, 0, 25)})
		}
	}
	return p, now
}

func TestLargeHistoryIsCompactAndToleratesDamage(t *testing.T) {
	p, now := fiveYearHistory()
	b, err := encodeHistory(p.toLines())
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d bytes for %d addresses, %d listings", len(b), len(p.addresses), p.listingCount)
	if len(b) > 1<<20 {
		t.Errorf("%d bytes", len(b))
	}
	again := newHistoryStore(8 * time.Hour)
	if n := again.load(b, now); n != 0 || !reflect.DeepEqual(again.addresses, p.addresses) || !reflect.DeepEqual(again.responsePeriodsByZone, p.responsePeriodsByZone) || again.listingCount != p.listingCount {
		t.Errorf("%d corrupt lines, or the restored history differs", n)
	}
	broken := bytes.Clone(b)
	for i := range 300 {
		broken[len(b)/2+i] = 0
	}
	hurt := newHistoryStore(8 * time.Hour)
	if n := hurt.load(broken[:len(b)-10], now); n == 0 || len(hurt.addresses) < 4085 {
		t.Errorf("%d damaged lines, %d addresses", n, len(hurt.addresses))
	}
	later := bytes.ReplaceAll(b, []byte(`{"address"`), []byte(`{"new":{"x":[1]},"address"`))
	next := newHistoryStore(8 * time.Hour)
	if n := next.load(append(later, "{\"other\":1}\n"...), now); n != 0 || len(next.addresses) != 4096 {
		t.Errorf("unknown fields made %d lines unreadable", n)
	}
}

func TestFlappingDNSBLDoesNotEvictOtherHistory(t *testing.T) {
	p := newHistoryStore(time.Hour)
	now := time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	a := netip.MustParseAddr("198.51.100.25")
	first := now
	p.addListing(p.monitoredRecord(a, now), Listing{List: "other.test", From: now, Until: now.Add(time.Hour)})
	for range 2000 {
		p.recordResult(a, dnslist.Answer{Zone: "a.test", Result: dnslist.Listed}, now, now.Add(time.Hour))
		p.recordResult(a, dnslist.Answer{Zone: "a.test", Result: dnslist.Clean}, now, now.Add(2*time.Hour))
		now = now.Add(24 * time.Hour)
	}
	r := p.addresses[a]
	if len(r.Listings) != maxListingsPerPair+1 || p.listingCount != len(r.Listings) || r.Listings[1].From != first {
		t.Errorf("%d listings, the first starts at %s", len(r.Listings), r.Listings[1].From)
	}
	for i, l := range r.Listings[1:] {
		if l.Until.Before(l.From) || l.Open || i > 0 && l.From.Before(r.Listings[i].Until) {
			t.Errorf("%d: %+v", i, l)
		}
	}
}

// FuzzPast checks that any saved data yields a history that can be updated and saved again.
func FuzzPast(f *testing.F) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	f.Add([]byte(`{"format":1}
{"answers":"a.test","times":[[1600000000,1700000000],[1710000000,1767000000]]}
{"address":"198.51.100.25","watched":[[1600000000,0]],"listed":[{"list":"a.test","from":1600000000,"until":1600100000,"codes":["127.0.0.2"],"words":"x"}],"mail":{"2024":5}}
`))
	f.Add([]byte(`{"answers":"a.test","times":[[5,0],[9e18,-1]]}` + "\n" + `{"address":"::1","watched":[[0,0],[1,0]],"listed":[{"list":"a.test","from":-1,"until":9}]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		p := newHistoryStore(time.Hour)
		p.load(b, now)
		own := netip.MustParseAddr("198.51.100.25")
		p.updateMonitored(map[netip.Addr]*OwnAddress{own: {}}, now)
		p.recordResult(own, dnslist.Answer{Zone: "a.test", Result: dnslist.Listed}, now.Add(-time.Hour), now)
		x := p.summarize(own, []ListStatus{{List: "a.test", Result: dnslist.Listed, Since: now.Add(-time.Hour), Checked: now}}, p.responsePeriods(), now)
		if len(x.Watched) == 0 || x.Summary == "" {
			t.Fatalf("%+v", x)
		}
		for _, l := range x.Listings {
			if l.Until.Before(l.From) || l.Until.Sub(now) > time.Hour || l.From.Unix() <= 0 {
				t.Fatalf("%+v", l)
			}
		}
		out, err := encodeHistory(p.toLines())
		if err != nil {
			t.Fatal(err)
		}
		again := newHistoryStore(time.Hour)
		if n := again.load(out, now); n != 0 || strings.Count(string(out), "\n") != 1+len(p.responsePeriodsByZone)+len(p.addresses) {
			t.Fatalf("%d lines cannot be read again:\n%s", n, out)
		}
	})
}

// Save overwrites corrupt state, so that only one startup logs a warning about it.
func TestSaveReplacesCorruptState(t *testing.T) {
	w, err := NewChecker(Options{Own: prefixes("198.51.100.25/32"), Saved: []byte("{"), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if b, ok := w.Save(); !ok || !json.Valid(b) {
		t.Errorf("%s, %v", b, ok)
	}
}
