package reputation

import (
	"maps"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/detect/dnslist"
)

func TestRefreshFindsChangesWithinItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		addr := netip.MustParseAddr("198.51.100.25")
		lists := &fakeLists{results: map[string]dnslist.Answer{}, lists: []string{"bl.example"}}
		var recorder eventRecorder
		c := newTestChecker(t, Options{
			Own: prefixes("198.51.100.25/32"), Lists: lists, DailyLimit: 24, OnEvent: recorder.record,
		})
		expect := func(when string, want Suitability) {
			t.Helper()
			c.refresh(t.Context(), addr)
			if got := c.History(addr)[0].Suitability; got != want {
				t.Errorf("%s: the suitability is %q, want %q", when, got, want)
			}
		}

		expect("before the listing", Suitable)
		lists.set("198.51.100.25 bl.example", dnslist.Listed, "127.0.0.2")
		for range 2 * refreshBurst {
			expect("after the listing", Unsuitable)
		}
		if got := lists.count(); got != refreshBurst {
			t.Errorf("made %d queries, want %d", got, refreshBurst)
		}
		if len(recorder.events) != 1 {
			t.Errorf("the events are %q, want one", recorder.events)
		}

		time.Sleep(time.Hour + time.Second)
		expect("an hour later", Unsuitable)
		time.Sleep(time.Hour)
		lists.set("198.51.100.25 bl.example", dnslist.Clean)
		expect("after the delisting", RecentlyListed)
	})
}

func TestStatusHasOnlyRecentSenderScores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		zones := []string{"score.senderscore.com", "bl.example"}
		lists := &fakeLists{results: map[string]dnslist.Answer{}, lists: zones}
		lists.set("198.51.100.0 score.senderscore.com", dnslist.Listed, "127.0.4.0")
		lists.set("198.51.100.1 score.senderscore.com", dnslist.Allowlisted, "127.0.4.100")
		lists.set("198.51.100.2 score.senderscore.com", dnslist.Neutral, "127.0.0.2")
		lists.set("198.51.100.3 bl.example", dnslist.Listed, "127.0.4.50")
		c, stop := startChecker(t, Options{Own: prefixes("198.51.100.0/30"), Lists: lists})
		defer stop()

		time.Sleep(time.Minute)
		want := map[string]int{"198.51.100.0": 0, "198.51.100.1": 100}
		if counts, _ := c.Listed(); !maps.Equal(counts.SenderScores, want) {
			t.Errorf("the scores are %v, want %v", counts.SenderScores, want)
		}

		lists.set("198.51.100.1 score.senderscore.com", dnslist.Unknown)
		time.Sleep(c.history.maxGap + time.Hour)
		delete(want, "198.51.100.1")
		if counts, _ := c.Listed(); !maps.Equal(counts.SenderScores, want) {
			t.Errorf("after failed queries, the scores are %v, want %v", counts.SenderScores, want)
		}
	})
}
