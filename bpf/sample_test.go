package bpf

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/cilium/ebpf"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// One packet in 1024 is sampled on average, and m alternating sources each get an equal share of the samples.
func TestSamplingIsUnbiased(t *testing.T) {
	const n, all = 1 << 22, 1 << 12
	var picks []uint64
	for i := uint64(1); i <= n; i++ {
		if i*0x9e3779b97f4a7c15>>54 == 0 { // should_sample in c/sample.h
			picks = append(picks, i)
		}
	}
	if len(picks) < all-8 || len(picks) > all+8 {
		t.Errorf("%d samples of %d packets, want %d", len(picks), n, all)
	}

	for _, m := range []uint64{2, 3, 4, 7, 8, 16, 50, 64, 100, 128, 256} {
		count := make([]float64, m)
		for _, i := range picks {
			count[i%m]++
		}
		fair := float64(len(picks)) / float64(m)
		for i, c := range count {
			if math.Abs(c-fair) > 2+fair/4 {
				t.Errorf("%d alternating sources: source %d has %.0f samples, want about %.0f", m, i, c, fair)
			}
		}
	}

	for i := 1; i < len(picks); i++ {
		if d := picks[i] - picks[i-1]; d != 610 && d != 987 && d != 1597 {
			t.Fatalf("%d packets between two samples, want 610, 987 or 1597", d)
		}
	}
}

// Every program reports dropped packets with their address, port and reason, and does not report packets that pass.
func TestSamplesDescribeDroppedPackets(t *testing.T) {
	filter := newVerdictFixture(t, testRules)
	ctx, cancel := context.WithCancel(t.Context())
	got := make(chan Sample, 1000)
	done := make(chan error, 1)
	go func() { done <- filter.shield.Samples(ctx, func(s Sample) { got <- s }) }()

	repeat := func(name string, f frame) {
		t.Helper()
		// Samples are at most 1597 packets apart on each CPU, and the run may migrate between CPUs.
		_, err := filter.progs[name].Run(&ebpf.RunOptions{Data: f.bytes(), Repeat: 4 * 1600})
		must(t, err)
	}

	type what struct {
		src    string
		reason Reason
		port   uint16
	}
	chain := destOptions(7)

	for name := range filter.progs {
		before := time.Now()
		missing := map[what]bool{}
		repeat(name, frame{src: "192.0.2.1", port: 25})

		for _, tt := range []struct {
			f      frame
			reason Reason
			port   uint16
		}{
			{frame{src: "198.18.0.2", port: 587}, DropExact, 587},
			{frame{src: "2001:db8:0:2::9", port: 25}, DropExact, 25},
			{frame{src: "198.18.1.1", port: 465}, DropCIDR, 465},
			{frame{src: "2001:db8:0:2::9", port: 25, exts: chain}, DropExtHeaders, 0},
		} {
			repeat(name, tt.f)
			missing[what{tt.f.src, tt.reason, tt.port}] = true
		}

		late := time.After(time.Minute)
		for seen := 0; seen < len(missing); {
			select {
			case s := <-got:
				key := what{s.Source.String(), s.Reason, s.Port}
				if first, expected := missing[key]; !expected {
					t.Errorf("%s: unexpected sample %+v", name, key)
				} else if first {
					missing[key] = false
					seen++
				}

				if s.Time.Before(before.Add(-time.Second)) || s.Time.After(time.Now().Add(time.Second)) {
					t.Errorf("%s: sample time = %s, want it between %s and now", name, s.Time, before)
				}
				if s.Interface == 0 {
					t.Errorf("%s: sample = %+v, want an interface index", name, s)
				}
			case <-late:
				t.Fatalf("%s: samples are missing: %v", name, missing)
			}
		}
	}

	cancel()
	must(t, <-done)
	if n, err := filter.shield.SamplesLost(); n != 0 || err != nil {
		t.Errorf("SamplesLost() = %d, %v; want 0", n, err)
	}
}

// Without a reader, the ring buffer fills up and lost samples are counted. A later reader gets the buffered samples.
func TestSamplesLostToFullRingBufferAreCounted(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	filter := newVerdictFixture(t, testRules)

	// Each ring buffer record has an 8-byte header.
	const ringCapacity = 1 << 18 / (sampleSize + 8)
	const more = 500
	const packets = (ringCapacity + more) * SampleEvery
	for range 10 {
		_, err := filter.progs["xdp"].Run(&ebpf.RunOptions{Data: synPacket("198.18.0.2"), Repeat: packets / 10})
		must(t, err)
	}

	lost, err := filter.shield.SamplesLost()
	must(t, err)
	if lost < more/2 || lost > more*2 {
		t.Errorf("SamplesLost() = %d, want about %d", lost, more)
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	n := 0
	must(t, filter.shield.Samples(ctx, func(Sample) {
		n++
		if n == ringCapacity-1 {
			cancel()
		}
	}))
	if n != ringCapacity-1 {
		t.Errorf("%d samples were left, want %d", n, ringCapacity-1)
	}
}
