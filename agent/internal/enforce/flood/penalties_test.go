package flood

import (
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestSuspectsWait: who has offended once gets no further session in a flood. Who has not waits as others do, and afterwards nobody does.
func TestSuspectsWait(t *testing.T) {
	now := time.Now()
	scorer := score.New(score.DefaultConfig())
	suspect, other := netip.MustParseAddr("192.0.2.7"), netip.MustParseAddr("198.51.100.8")
	for i := range 5 {
		scorer.Observe(&maillog.Event{Kind: maillog.UnknownRecipient, Source: suspect, Time: now, Count: 1, User: uint64(i+1) * 0x9e3779b97f4a7c15}, now)
	}
	f := &floods{
		o: &Options{
			Config: &config.Config{}, Table: block.New(block.Options{Origin: "test"}), Known: new(known.Sources), Score: func(f func(*score.Scorer)) { f(scorer) },
		},
		log: slog.New(slog.DiscardHandler), state: State{Since: now, Share: 0.25, Room: 100},
	}
	for _, a := range []netip.Addr{suspect, other} {
		f.penalties.leaves(a, now)
	}
	f.penalize(nil, now)
	if w := f.why(suspect); !strings.Contains(w, "25%") {
		t.Errorf("before the log has told: %q", w)
	}
	f.penalize(nil, now.Add(logDelay))
	if w := f.why(suspect); !strings.Contains(w, "has to wait until the flood is over") {
		t.Errorf("the suspect: %q", w)
	}
	if w := f.why(other); !strings.Contains(w, "25%") {
		t.Errorf("another stranger: %q", w)
	}
	f.forgive(now)
	if w := f.why(suspect); !strings.Contains(w, "has to wait until the flood is over") {
		t.Errorf("nobody has unblocked it: %q", w)
	}
	scorer.ResetMany([]netip.Prefix{netip.PrefixFrom(suspect, 32)}) // as an unblock does
	f.forgive(now)
	if w := f.why(suspect); !strings.Contains(w, "25%") {
		t.Errorf("a person has unblocked it: %q", w)
	}
}

// TestGreedyNetworks: an attacker with many addresses of one network does not take the places of all strangers. His neighbours elsewhere and
// small networks do not wait for it, and a flood from everywhere has no greedy network.
func TestGreedyNetworks(t *testing.T) {
	l, now := &penalties{}, time.Now()
	all := map[netip.Prefix]*guests{}
	for i := range 60 {
		all[netip.MustParsePrefix(fmt.Sprintf("2001:db8:1:%x::/64", i))] = guestsOf(stranger, 1, 0)
		all[netip.MustParsePrefix(fmt.Sprintf("2001:db8:2:%x::/64", i))] = guestsOf(regular, 1, 0)
		all[netip.MustParsePrefix(fmt.Sprintf("198.18.%d.1/32", i))] = guestsOf(stranger, 1, 0)
	}
	list := l.greedy(all)
	if len(list) != 1 || list[0].String() != "2001:db8:1::/48" {
		t.Fatalf("greedy: %v", list)
	}
	for _, want := range []time.Duration{networkWait, 2 * networkWait, 4 * networkWait} {
		for range 3 { // looks
			if err := l.take(list[0], networkWait, "", now); err != nil {
				t.Fatal(err)
			}
		}
		if bad, ok := l.about(netip.MustParsePrefix("2001:db8:1:ff::/64"), now); !ok || bad.until.Sub(now) != want {
			t.Errorf("waits for %v, want %v", bad.until.Sub(now), want)
		}
		now = now.Add(want)
	}
	if _, ok := l.about(netip.MustParsePrefix("2001:db8:1:ff::/64"), now); ok {
		t.Error("waits for ever")
	}
}
