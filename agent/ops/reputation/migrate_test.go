package reputation

import (
	"encoding/json"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/detect/dnslist"
)

// wantStateOfFirstRelease checks that a Checker knows all that testdata/release-0.1.0.json contains.
func wantStateOfFirstRelease(t *testing.T, checker *Checker) {
	t.Helper()
	for addr, want := range map[string]string{
		"198.51.100.25": "198.51.100.25 is suitable for sending mail: clean since 2000-01-16; " +
			"previously listed on a.test for 5 days in 2000",
		// This address was removed from the config.
		"198.51.100.26": "198.51.100.26 should not be used until 2000-05-09: clean only since 2000-04-09; " +
			"previously listed on b.test for 5 days in 2000",
		"2001:db8:25::": "2001:db8:25::/64 is suitable for sending mail: clean since 2000-01-01",
	} {
		if got := checker.History(netip.MustParseAddr(addr))[0].Summary; got != want {
			t.Errorf("the summary of %s is\n%s\nwant\n%s", addr, got, want)
		}
	}

	if events := checker.Events(netip.Addr{}, 10); len(events) != 3 {
		t.Errorf("got the events %+v, want the 3 in the file", events)
	}
	lists := checker.Addresses()[0].Lists
	if len(lists) != 2 {
		t.Fatalf("got the statuses %+v, want two", lists)
	}
	if first := lists[0]; first.Result != dnslist.Clean || first.Since.IsZero() {
		t.Errorf("the first status is %+v, want clean since a known time", first)
	}
}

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
	}

	// The save of the first start is lost.
	checker := newTestChecker(t, o)
	wantStateOfFirstRelease(t, checker)
	checker.SaveHistory()

	checker = newTestChecker(t, o)
	wantStateOfFirstRelease(t, checker)

	// The third start reads the migrated history.
	history, ok := checker.SaveHistory()
	if !ok {
		t.Error("the migrated history is not saved")
	}
	o.SavedHistory = history
	checker = newTestChecker(t, o)
	wantStateOfFirstRelease(t, checker)

	// The fourth start also reads a rewritten state, which omits the clean statuses.
	checker.dirty = true
	o.Saved, _ = checker.Save()
	wantStateOfFirstRelease(t, newTestChecker(t, o))
}

func TestMigrationWidensResponsePeriodAtBothEnds(t *testing.T) {
	date := func(day int) time.Time { return time.Date(2026, 1, day, 0, 0, 0, 0, time.UTC) }
	cleanAddress := func(addr string, since, checked time.Time) OwnAddress {
		status := ListStatus{List: "a.test", Result: dnslist.Clean, Since: since, Checked: checked}
		return OwnAddress{Address: netip.MustParseAddr(addr), Lists: []ListStatus{status}}
	}
	saved := savedState{Addresses: []OwnAddress{
		cleanAddress("198.51.100.25", date(10), date(11)),
		cleanAddress("198.51.100.26", date(1), date(20)),
	}}

	h := newHistoryStore(time.Hour)
	h.migrateResponses(&saved, date(21))

	want := []Period{{From: date(1), Until: date(20)}}
	if diff := cmp.Diff(want, h.responsePeriodsByZone["a.test"]); diff != "" {
		t.Errorf("response periods of a.test (-want +got):\n%s", diff)
	}
}

// Version 0.1.0 writes events but no history. After a downgrade for some weeks, none of its listings are lost.
func TestEventsFromDowngradeAreMergedIntoHistory(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	now := start
	own := netip.MustParseAddr("198.51.100.25")
	o := Options{Own: prefixes("198.51.100.25/32"), Now: func() time.Time { return now }}
	checker := newTestChecker(t, o)
	clean := []dnslist.Answer{{Zone: "a.test", Result: dnslist.Clean}}
	checker.applyResults(checker.addresses[0], clean)
	o.SavedHistory, _ = checker.SaveHistory()

	// Add the events that the old version would have saved.
	state, _ := checker.takeStateIfDue()
	for _, e := range []struct {
		time time.Time
		what string
	}{
		{start.AddDate(0, 0, 5), Listed},
		{start.AddDate(0, 0, 15), Delisted},
		{start.AddDate(0, 0, 16), Listed}, // a broken DNSBL lists the address for a minute, which does not count
		{start.AddDate(0, 0, 16).Add(time.Minute), Delisted},
	} {
		event := Event{Time: e.time, Address: own, List: "a.test", What: e.what, Words: "XBL"}
		state.Events = append(state.Events, event)
	}
	saved, err := json.Marshal(state)
	if err != nil {
		t.Fatal(err)
	}
	o.Saved = saved

	// After the upgrade, the history has the listing of ten days.
	now = start.AddDate(0, 0, 20)
	checker = newTestChecker(t, o)
	checker.applyResults(checker.addresses[0], clean)
	wantAssessment(t, checker.History(own)[0], RecentlyListed, 1)
	if got := checker.history.listingCount; got != 1 {
		t.Errorf("listingCount = %d, want 1", got)
	}
}
