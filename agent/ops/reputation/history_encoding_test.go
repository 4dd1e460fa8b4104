package reputation

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/detect/dnslist"
)

const addressesInHistory = 4096

// fiveYearHistory returns the history of a /20 on five DNSBLs. Every tenth address is listed for a few days each year.
func fiveYearHistory() (*historyStore, time.Time) {
	h := newHistoryStore(8 * time.Hour)
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	a := netip.MustParseAddr("198.18.0.0")
	for i := range addressesInHistory {
		r := h.ensureMonitored(a, now.AddDate(-5, 0, 0))
		for year := range 5 {
			r.countMail(2021+year, 1000*i)
			if i%10 == 0 {
				from := now.AddDate(-5+year, 3, i%28)
				h.addListing(r, Listing{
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
		zone := fmt.Sprintf("list%d.example.net", i)
		for month := range 60 { // the agent was stopped once a month
			from := now.AddDate(-5, month, 0)
			period := Period{From: from, Until: from.AddDate(0, 0, 25)}
			h.responsePeriodsByZone[zone] = append(h.responsePeriodsByZone[zone], period)
		}
	}
	return h, now
}

func TestLargeHistoryIsCompactAndToleratesDamage(t *testing.T) {
	history, now := fiveYearHistory()
	encoded, err := encodeHistory(history.toLines())
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d bytes for %d addresses, %d listings", len(encoded), len(history.addresses), history.listingCount)
	if len(encoded) > 1<<20 {
		t.Errorf("the history takes %d bytes, want at most 1 MiB", len(encoded))
	}

	t.Run("intact", func(t *testing.T) {
		restored := newHistoryStore(8 * time.Hour)
		if n := restored.load(encoded, now); n != 0 {
			t.Errorf("load found %d corrupt lines, want 0", n)
		}
		restored.changed = history.changed
		diff := cmp.Diff(history, restored, cmp.AllowUnexported(historyStore{}), cmpopts.EquateComparable(netip.Addr{}))
		if diff != "" {
			t.Errorf("history mismatch (-saved +restored):\n%s", diff)
		}
	})

	t.Run("damaged", func(t *testing.T) {
		// The end is cut off, and 300 bytes in the middle are zeros. Only the addresses on those lines may be lost.
		const maxLost = 11
		damaged := bytes.Clone(encoded[:len(encoded)-10])
		middle := len(encoded) / 2
		clear(damaged[middle : middle+300])

		restored := newHistoryStore(8 * time.Hour)
		if n := restored.load(damaged, now); n == 0 {
			t.Error("load found no corrupt line, want at least one")
		}
		if got, want := len(restored.addresses), addressesInHistory-maxLost; got < want {
			t.Errorf("load restored %d addresses, want at least %d", got, want)
		}
	})

	t.Run("unknown fields", func(t *testing.T) {
		// A later release may add fields and new kinds of lines.
		extended := bytes.ReplaceAll(encoded, []byte(`{"address"`), []byte(`{"new":{"x":[1]},"address"`))
		extended = append(extended, "{\"other\":1}\n"...)

		restored := newHistoryStore(8 * time.Hour)
		if n := restored.load(extended, now); n != 0 {
			t.Errorf("load found %d corrupt lines, want 0", n)
		}
		if n := len(restored.addresses); n != addressesInHistory {
			t.Errorf("load restored %d addresses, want %d", n, addressesInHistory)
		}
	})
}

// One DNSBL lists an address for an hour on each of 2,000 days. Its listings are merged so that they stay within the
// limit, and the one listing of another DNSBL is kept.
func TestFlappingDNSBLDoesNotEvictOtherHistory(t *testing.T) {
	h := newHistoryStore(time.Hour)
	now := time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	a := netip.MustParseAddr("198.51.100.25")
	first := now
	h.addListing(h.ensureMonitored(a, now), Listing{List: "other.test", From: now, Until: now.Add(time.Hour)})
	for range 2000 {
		h.recordResult(a, dnslist.Answer{Zone: "a.test", Result: dnslist.Listed}, now, now.Add(time.Hour))
		h.recordResult(a, dnslist.Answer{Zone: "a.test", Result: dnslist.Clean}, now, now.Add(2*time.Hour))
		now = now.Add(24 * time.Hour)
	}

	listings := h.addresses[a].Listings
	const want = maxListingsPerPair + 1
	if len(listings) != want {
		t.Errorf("got %d listings, want %d", len(listings), want)
	}
	if h.listingCount != want {
		t.Errorf("listingCount = %d, want %d", h.listingCount, want)
	}

	flaps := listings[1:]
	if flaps[0].From != first {
		t.Errorf("the first listing starts at %s, want %s", flaps[0].From, first)
	}
	for i, l := range flaps {
		overlaps := i > 0 && l.From.Before(flaps[i-1].Until)
		if l.Until.Before(l.From) || l.Open || overlaps {
			t.Errorf("listing %d is %+v, want a closed period after the previous one", i, l)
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
	f.Add([]byte(`{"answers":"a.test","times":[[5,0],[9e18,-1]]}
{"address":"::1","watched":[[0,0],[1,0]],"listed":[{"list":"a.test","from":-1,"until":9}]}`))

	f.Fuzz(func(t *testing.T, saved []byte) {
		h := newHistoryStore(time.Hour)
		h.load(saved, now)
		own := netip.MustParseAddr("198.51.100.25")
		h.updateMonitored(map[netip.Addr]*OwnAddress{own: {}}, now)
		status := ListStatus{List: "a.test", Result: dnslist.Listed, Since: now.Add(-time.Hour), Checked: now}
		h.recordResult(own, dnslist.Answer{Zone: "a.test", Result: dnslist.Listed}, status.Since, now)

		got := h.summarize(own, []ListStatus{status}, h.responsePeriods(), now)
		if len(got.Watched) == 0 || got.Summary == "" {
			t.Fatalf("summarize() = %+v, want a monitoring period and a summary", got)
		}
		for _, l := range got.Listings {
			if l.Until.Before(l.From) || l.Until.Sub(now) > time.Hour || l.From.Unix() <= 0 {
				t.Fatalf("got the listing %+v, want a period between 1970 and now", l)
			}
		}

		encoded, err := encodeHistory(h.toLines())
		if err != nil {
			t.Fatal(err)
		}
		if n := newHistoryStore(time.Hour).load(encoded, now); n != 0 {
			t.Fatalf("%d lines cannot be read again:\n%s", n, encoded)
		}
		const headerLines = 1
		wantLines := headerLines + len(h.responsePeriodsByZone) + len(h.addresses)
		if n := bytes.Count(encoded, []byte("\n")); n != wantLines {
			t.Fatalf("the history has %d lines, want %d:\n%s", n, wantLines, encoded)
		}
	})
}

// Save overwrites corrupt state, so that only one startup logs a warning about it.
func TestSaveReplacesCorruptState(t *testing.T) {
	checker := newTestChecker(t, Options{Own: prefixes("198.51.100.25/32"), Saved: []byte("{")})
	if saved, ok := checker.Save(); !ok || !json.Valid(saved) {
		t.Errorf("Save() = %q, %t, want valid JSON and true", saved, ok)
	}
}
