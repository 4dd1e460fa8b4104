package api

import (
	"math"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

// fakeKernelCounters simulates the kernel's drop counters.
type fakeKernelCounters struct {
	drops       map[netip.Prefix]uint64
	scans       int
	extraBlocks int // number of blocks in addition to those in drops
}

func (k *fakeKernelCounters) newPoller() *dropCounterPoller {
	return &dropCounterPoller{
		rates: NewTalkers(maxTalkers),
		readCounters: func() (c bpf.Counters, err error) {
			for _, n := range k.drops {
				c[bpf.DropExact] += n
			}
			return c, nil
		},
		readMapUsage: func() ([]bpf.Fill, error) { return []bpf.Fill{{Entries: len(k.drops) + k.extraBlocks}}, nil },
		forEachRule: func(f func(bpf.Rule) bool) error {
			k.scans++
			for p, n := range k.drops {
				f(bpf.Rule{Prefix: p, Drops: n})
			}
			return nil
		},
	}
}

// A source that retries every two seconds must appear in top with its true rate, and earlier drops must not be counted
// again. The blocks must not be scanned while nothing is dropped.
func TestTopCountsSlowSourcesExactly(t *testing.T) {
	quiet := netip.MustParsePrefix("198.18.0.1/32")
	busy := netip.MustParsePrefix("198.18.0.2/32")
	fresh := netip.MustParsePrefix("198.18.1.0/24")
	k := &fakeKernelCounters{drops: map[netip.Prefix]uint64{quiet: 1000, busy: 50}}
	c := k.newPoller()
	now := time.Unix(1e9, 0)
	poll := func() {
		t.Helper()
		if err := c.Poll(now); err != nil {
			t.Fatal(err)
		}
		now = now.Add(dropPollInterval)
	}
	poll()
	k.drops[fresh] = 0
	for range 40 {
		k.drops[busy] += 10
		k.drops[fresh]++
		poll()
	}
	list, all := c.Top(10, now)
	if len(list) != 2 || list[0].Source != busy || math.Abs(list[0].Rate-2) > 0.5 || list[1].Source != fresh || math.Abs(list[1].Rate-0.2) > 0.05 || list[1].Reasons["drop_cidr"] == 0 || math.Abs(all["drop_exact"]-2.2) > 0.6 {
		t.Errorf("%+v, %v", list, all)
	}
	walks := k.scans
	poll()
	poll()
	if k.scans != walks {
		t.Errorf("%d scans of the blocks while nothing was dropped", k.scans-walks)
	}
	k.extraBlocks = maxPolledBlocks
	k.drops[busy] += 10
	poll()
	if k.scans != walks {
		t.Error("the blocks were scanned although there are more than maxPolledBlocks")
	}
}

// A sampled source must appear once, with its exact rate. A blocked network must not hide its busiest sources.
func TestTopMergesSampledAndExactRates(t *testing.T) {
	sampled := func(p string, rate float64, reason string) control.Talker {
		return control.Talker{
			Source:  netip.MustParsePrefix(p),
			Rate:    rate,
			Error:   5,
			Reasons: map[string]float64{reason: rate},
		}
	}
	counted := func(p string, rate float64) Talker {
		source := netip.MustParsePrefix(p)
		return Talker{Source: source, Rate: rate, Reasons: map[string]float64{dropReasonFor(source): rate}}
	}
	got := mergeExactRates(
		[]control.Talker{sampled("198.18.0.1/32", 100, "drop_exact"), sampled("198.18.1.7/32", 60, "drop_cidr"), sampled("198.18.3.1/32", 50, "drop_stranger")},
		[]Talker{counted("198.18.0.1/32", 40), counted("198.18.1.0/24", 70), counted("198.18.2.0/24", 3)}, 10)
	var order []string
	for _, r := range got {
		order = append(order, r.Source.String())
	}
	if len(got) != 4 || order[0] != "198.18.1.7/32" || order[1] != "198.18.3.1/32" || got[2].Rate != 40 || got[2].Error != 0 || order[3] != "198.18.2.0/24" {
		t.Errorf("%+v", got)
	}
}
