package api

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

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
	kernel := &fakeKernelCounters{drops: map[netip.Prefix]uint64{quiet: 1000, busy: 50}}
	poller := kernel.newPoller()
	now := time.Unix(1e9, 0)
	poll := func() {
		t.Helper()
		if err := poller.Poll(now); err != nil {
			t.Fatal(err)
		}
		now = now.Add(dropPollInterval)
	}

	// In each poll interval of five seconds, the busy source has ten drops and a new block has one.
	const busyRate, freshRate = 10.0 / 5, 1.0 / 5
	poll()
	kernel.drops[fresh] = 0
	for range 40 {
		kernel.drops[busy] += 10
		kernel.drops[fresh]++
		poll()
	}

	list, totals := poller.Top(10, now)
	if len(list) != 2 || list[0].Source != busy || list[1].Source != fresh {
		t.Fatalf("Top = %+v, want %s and %s", list, busy, fresh)
	}
	const tolerance = 0.25
	wantRate(t, "rate of the busy source", list[0].Rate, busyRate, tolerance)
	wantRate(t, "rate of the new block", list[1].Rate, freshRate, tolerance)
	wantRate(t, "total rate", totals["drop_exact"], busyRate+freshRate, tolerance)
	if list[1].Reasons["drop_cidr"] == 0 {
		t.Errorf("reasons for the new block = %v, want drop_cidr", list[1].Reasons)
	}

	// Without drops, there is no scan.
	kernel.scans = 0
	poll()
	poll()
	if kernel.scans != 0 {
		t.Errorf("%d scans of the blocks while nothing was dropped, want 0", kernel.scans)
	}

	// With too many blocks, there is none either.
	kernel.extraBlocks = maxPolledBlocks
	kernel.drops[busy] += 10
	poll()
	if kernel.scans != 0 {
		t.Errorf("%d scans of more than maxPolledBlocks blocks, want 0", kernel.scans)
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
	counted := func(p string, rate float64) control.Talker {
		source := netip.MustParsePrefix(p)
		return control.Talker{Source: source, Rate: rate, Reasons: map[string]float64{dropReasonFor(source): rate}}
	}
	samples := []control.Talker{
		sampled("198.18.0.1/32", 100, "drop_exact"),
		sampled("198.18.1.7/32", 60, "drop_cidr"),
		sampled("198.18.3.1/32", 50, "drop_stranger"),
	}
	exact := []control.Talker{counted("198.18.0.1/32", 40), counted("198.18.1.0/24", 70), counted("198.18.2.0/24", 3)}

	var got []string
	for _, row := range mergeExactRates(samples, exact, 10) {
		got = append(got, fmt.Sprintf("%s rate %g error %g", row.Source, row.Rate, row.Error))
	}

	want := []string{
		"198.18.1.7/32 rate 60 error 5", // stands in for its blocked network
		"198.18.3.1/32 rate 50 error 5", // only sampled
		"198.18.0.1/32 rate 40 error 0", // the exact rate replaces the sampled one
		"198.18.2.0/24 rate 3 error 0",  // only counted
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("mergeExactRates mismatch (-want +got):\n%s", diff)
	}
}
