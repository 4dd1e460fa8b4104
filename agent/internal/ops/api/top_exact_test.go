package api

import (
	"math"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

// kernelCounts are the counters of a kernel.
type kernelCounts struct {
	drops  map[netip.Prefix]uint64
	walks  int
	blocks int // beside these
}

func (k *kernelCounts) follow() *dropCounts {
	return &dropCounts{
		Rates: NewTalkers(maxTalkers),
		Counters: func() (c bpf.Counters, err error) {
			for _, n := range k.drops {
				c[bpf.DropExact] += n
			}
			return c, nil
		},
		Fills: func() ([]bpf.Fill, error) { return []bpf.Fill{{Entries: len(k.drops) + k.blocks}}, nil },
		Each: func(f func(bpf.Rule) bool) error {
			k.walks++
			for p, n := range k.drops {
				f(bpf.Rule{Prefix: p, Drops: n})
			}
			return nil
		},
	}
}

// TestTopCountsSlowSourcesExactly: a source that tries again every two seconds is in top, with what it really sends, and what a block dropped before is not
// counted again. While nothing is dropped nobody walks over the blocks.
func TestTopCountsSlowSourcesExactly(t *testing.T) {
	quiet, busy, fresh := netip.MustParsePrefix("198.18.0.1/32"), netip.MustParsePrefix("198.18.0.2/32"), netip.MustParsePrefix("198.18.1.0/24")
	k := &kernelCounts{drops: map[netip.Prefix]uint64{quiet: 1000, busy: 50}}
	c, now := k.follow(), time.Unix(1e9, 0)
	look := func() {
		t.Helper()
		if err := c.Look(now); err != nil {
			t.Fatal(err)
		}
		now = now.Add(dropsEvery)
	}
	look()
	k.drops[fresh] = 0
	for range 40 {
		k.drops[busy] += 10
		k.drops[fresh]++
		look()
	}
	list, all := c.Top(10, now)
	if len(list) != 2 || list[0].Source != busy || math.Abs(list[0].Rate-2) > 0.5 || list[1].Source != fresh || math.Abs(list[1].Rate-0.2) > 0.05 || list[1].Reasons["drop_cidr"] == 0 || math.Abs(all["drop_exact"]-2.2) > 0.6 {
		t.Errorf("%+v, %v", list, all)
	}
	walks := k.walks
	look()
	look()
	if k.walks != walks {
		t.Errorf("%d walks over the blocks while nothing was dropped", k.walks-walks)
	}
	k.blocks = mostCounted
	k.drops[busy] += 10
	look()
	if k.walks != walks {
		t.Error("a walk over too many blocks")
	}
}

// TestTopMergesSampledAndExactRates: a source that was sampled stands there once, with the rate that was counted. A blocked network does not hide its loud ones.
func TestTopMergesSampledAndExactRates(t *testing.T) {
	sampled := func(p string, rate float64, reason string) control.Talker {
		return control.Talker{Source: netip.MustParsePrefix(p), Rate: rate, Error: 5, Reasons: map[string]float64{reason: rate}}
	}
	counted := func(p string, rate float64) Talker {
		source := netip.MustParsePrefix(p)
		return Talker{Source: source, Rate: rate, Reasons: map[string]float64{exactReason(source): rate}}
	}
	got := withExact(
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
