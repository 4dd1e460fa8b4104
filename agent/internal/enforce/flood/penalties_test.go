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

// A source with offences is not admitted during a flood until it is unblocked. Other unknown clients keep the normal
// admission rate.
func TestOffenderIsPenalizedUntilUnblocked(t *testing.T) {
	now := time.Now()
	scorer := score.New(score.DefaultConfig())
	suspect, other := netip.MustParseAddr("192.0.2.7"), netip.MustParseAddr("198.51.100.8")
	for i := range 5 {
		scorer.Observe(&maillog.Event{Kind: maillog.UnknownRecipient, Source: suspect, Time: now, Count: 1, User: uint64(i+1) * 0x9e3779b97f4a7c15}, now)
	}
	f := &controller{
		opts: &Options{
			Config: &config.Config{}, Table: block.New(block.Options{Origin: "test"}), KnownSenders: new(known.Sources), WithScorer: func(f func(*score.Scorer)) { f(scorer) },
		},
		log: slog.New(slog.DiscardHandler), state: State{FloodStart: now, AdmitShare: 0.25, Capacity: 100},
	}
	for _, a := range []netip.Addr{suspect, other} {
		f.penalties.recordSessionEnd(a, now)
	}
	f.penalize(nil, now)
	if w := f.explainDelay(suspect); !strings.Contains(w, "25%") {
		t.Errorf("before the offence was logged: %q", w)
	}
	f.penalize(nil, now.Add(maxLogLatency))
	if w := f.explainDelay(suspect); !strings.Contains(w, "is delayed until the flood ends") {
		t.Errorf("penalized source: %q", w)
	}
	if w := f.explainDelay(other); !strings.Contains(w, "25%") {
		t.Errorf("other unknown client: %q", w)
	}
	f.liftPenalties(now)
	if w := f.explainDelay(suspect); !strings.Contains(w, "is delayed until the flood ends") {
		t.Errorf("without an unblock: %q", w)
	}
	scorer.ResetMany([]netip.Prefix{netip.PrefixFrom(suspect, 32)}) // an unblock resets the score in the same way
	f.liftPenalties(now)
	if w := f.explainDelay(suspect); !strings.Contains(w, "25%") {
		t.Errorf("after an unblock: %q", w)
	}
}

// An attacker with many addresses in one IPv6 network must not displace all other unknown clients. Other networks are
// not penalized, even if the flood comes from many of them.
func TestNetworkOverQuotaGetsDoublingPenalty(t *testing.T) {
	l, now := &penalties{}, time.Now()
	all := map[netip.Prefix]*sourceSessions{}
	for i := range 60 {
		all[netip.MustParsePrefix(fmt.Sprintf("2001:db8:1:%x::/64", i))] = acceptedSessions(unknownClient, 1, 0)
		all[netip.MustParsePrefix(fmt.Sprintf("2001:db8:2:%x::/64", i))] = acceptedSessions(knownSender, 1, 0)
		all[netip.MustParsePrefix(fmt.Sprintf("198.18.%d.1/32", i))] = acceptedSessions(unknownClient, 1, 0)
	}
	list := l.overQuotaNetworks(all)
	if len(list) != 1 || list[0].String() != "2001:db8:1::/48" {
		t.Fatalf("networks over quota: %v", list)
	}
	for _, want := range []time.Duration{minNetworkPenalty, 2 * minNetworkPenalty, 4 * minNetworkPenalty} {
		for range 3 { // repeated samples must not extend an active penalty
			if err := l.add(list[0], minNetworkPenalty, "", now); err != nil {
				t.Fatal(err)
			}
		}
		if pen, ok := l.lookup(netip.MustParsePrefix("2001:db8:1:ff::/64"), now); !ok || pen.expiresAt.Sub(now) != want {
			t.Errorf("penalty lasts %v, want %v", pen.expiresAt.Sub(now), want)
		}
		now = now.Add(want)
	}
	if _, ok := l.lookup(netip.MustParsePrefix("2001:db8:1:ff::/64"), now); ok {
		t.Error("the penalty never expires")
	}
}
