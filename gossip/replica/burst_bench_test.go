package replica_test

import (
	"fmt"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
)

// cpuTime returns the CPU time used by this process.
func cpuTime() time.Duration {
	var u unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkBurst measures how long a burst of 100,000 blocks from one member takes to reach the simulated kernel maps
// of all members.
func BenchmarkBurst(b *testing.B) {
	burst := block.DefaultBudget.Minute // the most that peers accept from one member in a minute
	for _, nodes := range []int{5, 20, 50} {
		b.Run(fmt.Sprintf("nodes=%d", nodes), func(b *testing.B) {
			var took, cpu time.Duration
			for b.Loop() {
				b.StopTimer()
				cluster := newReplicaCluster(b, nodes)
				startedAt := time.Now()
				cpuBefore := cpuTime()
				b.StartTimer()

				for i := range burst {
					cluster.addBlock(benchPrefix(i))
				}
				for _, kernel := range cluster.kernels() {
					waitFor(b, "all nodes have all blocks", func() bool {
						return kernel.insertCount.Load() >= int64(burst)
					})
				}

				took += time.Since(startedAt)
				cpu += cpuTime() - cpuBefore
			}

			b.ReportMetric(took.Seconds()/float64(b.N), "burst-s")
			b.ReportMetric(cpu.Seconds()/float64(b.N), "cpu-s")
			b.ReportMetric(0, "ns/op")
		})
	}
}
