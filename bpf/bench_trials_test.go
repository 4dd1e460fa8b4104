package bpf

import (
	"runtime"
	"testing"
	"time"

	"github.com/cilium/ebpf"
)

// BenchmarkTrials measures a dropped SYN with trials disabled, suspended as in a flood, and active. The measurements
// are interleaved, so that their ratios are meaningful.
func BenchmarkTrials(b *testing.B) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	const packets = 300_000 // in each run
	names := []string{"off", "suspended", "active"}
	took := map[string]time.Duration{}
	fixtures := map[string]*admissionFixture{}
	for _, name := range names {
		fixtures[name] = newAdmissionFixture(b, Options{Trials: name != "off"}, testRules).onlyProgram("xdp")
	}
	must(b, fixtures["active"].shield.ActivateTrials(true))

	for range b.N {
		for _, name := range names {
			start := threadTime(b)
			_, err := fixtures[name].progs["xdp"].Run(&ebpf.RunOptions{Data: synPacket(blockedIPv4), Repeat: packets})
			must(b, err)
			took[name] += threadTime(b) - start
		}
	}

	b.ReportMetric(0, "ns/op")
	for _, name := range names {
		b.ReportMetric(float64(took[name].Nanoseconds())/float64(b.N)/packets, name+"-ns/pkt")
	}
}
