package replica

import (
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// These tests measure the cluster's performance in virtual time and bytes, which do not depend on the machine. They run
// at reduced scale by default, and at full scale with MXSHIELD_TEST_LONG=1.

// byScale returns the value for the scale at which the tests run.
func byScale(full, reduced int) int {
	if testenv.Long.IsMet() {
		return full
	}
	return reduced
}

// testPrefix returns the IPv4 address with the index i, counted from 20.0.0.0.
func testPrefix(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{byte(20 + i>>24), byte(i >> 16), byte(i >> 8), byte(i)}), 32)
}

// typicalSummary is the evidence summary of a typical block: ten unknown recipients.
const typicalSummary = block.Grounds("\x00\x02\x0a")

// addBlocks blocks the next n test prefixes that no host of the cluster has blocked this way, starting at index 0.
func (h *simHost) addBlocks(t testing.TB, n int) {
	t.Helper()
	h.addBlocksFrom(t, h.sim.addedBlocks, n)
	h.sim.addedBlocks += n
}

// addBlocksFrom creates n blocks at once, for the test prefixes starting at index from.
func (h *simHost) addBlocksFrom(t testing.TB, from, n int) {
	t.Helper()
	now := h.clock()
	for i := range n {
		e := block.Entry{
			Prefix:  testPrefix(from + i),
			Kind:    block.Block,
			Cause:   block.Dictionary,
			Scope:   block.ScopeMX,
			Until:   now.Add(72 * time.Hour),
			Hits:    10,
			Grounds: typicalSummary,
		}
		if _, err := h.table.Apply(e, now); err != nil {
			t.Fatal(err)
		}
	}
	h.scheduleFlush()
}

// runUntilConverged runs the simulation until all hosts hold n entries, and returns the elapsed virtual time.
func (sim *simCluster) runUntilConverged(t testing.TB, n int, timeout time.Duration) time.Duration {
	t.Helper()
	start := sim.now
	for {
		converged := true
		for _, h := range sim.hosts {
			converged = converged && h.up && h.entryCount() == n
		}
		if converged {
			return sim.now.Sub(start)
		}

		if sim.now.Sub(start) > timeout {
			for _, h := range sim.hosts {
				t.Logf("%s: %d entries; %+v", h.name, h.entryCount(), h.node.Stats())
			}
			t.Fatalf("the hosts have not converged after %s, want %d entries on each", timeout, n)
		}
		sim.run(50 * time.Millisecond)
	}
}

// The test measures the time from a block on one host to its enforcement on each of the others. Like the daemon, the
// simulation batches the entries created within 25 ms. The packet delay of 1 to 3 ms is typical within a data center.
func TestMeasureSingleBlockLatency(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	limits := map[int]time.Duration{50: 100 * time.Millisecond, byScale(200, 100): 250 * time.Millisecond} // by size
	for hosts, limit := range limits {
		sim := newSimCluster(hosts)
		sim.net = networkConditions{lossRate: 0.001, delay: 2 * time.Millisecond}
		sim.startAll()
		sim.run(2 * time.Second)

		var took []time.Duration
		for i := range byScale(100, 20) {
			origin := sim.hosts[i%hosts]
			origin.addBlocks(t, 1)
			createdAt := sim.now
			waiting := map[*simHost]bool{}
			for _, h := range sim.hosts {
				waiting[h] = true
			}
			delete(waiting, origin)

			for len(waiting) > 0 && sim.now.Sub(createdAt) < 10*time.Second {
				sim.run(time.Millisecond)
				for h := range waiting {
					if h.table.Decide(testPrefix(i), h.clock()).Drop {
						took = append(took, sim.now.Sub(createdAt))
						delete(waiting, h)
					}
				}
			}
			if len(waiting) > 0 {
				t.Fatalf("%d hosts never received block %d", len(waiting), i)
			}
		}

		slices.Sort(took)
		p50 := took[len(took)/2]
		p99 := took[len(took)*99/100]
		t.Logf("one block, %d hosts: p50 %s, p99 %s, max %s", hosts, p50, p99, took[len(took)-1])
		if p99 > limit {
			t.Errorf("p99 is %s, want at most %s", p99, limit)
		}
	}
}

// cpuTime returns the CPU time used by this process.
func cpuTime() time.Duration {
	var u unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func TestMeasureConvergenceUnderSustainedLoad(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	seconds := byScale(60, 3)
	rate := byScale(5000, 2000)
	hosts := byScale(20, 8)
	sim := newSimCluster(hosts)
	sim.net = networkConditions{lossRate: 0.05, delay: 5 * time.Millisecond}
	sim.startAll()
	sim.run(2 * time.Second)

	// In each step, the hosts share the new blocks as evenly as possible.
	const stepsPerSecond = 20
	blocksPerStep := rate / stepsPerSecond
	sim.sentBytes = 0
	made := 0
	for range seconds * stepsPerSecond {
		for i, h := range sim.hosts {
			n := blocksPerStep / hosts
			if i < blocksPerStep%hosts {
				n++
			}
			h.addBlocks(t, n)
			made += n
		}
		sim.run(time.Second / stepsPerSecond)
	}

	took := sim.runUntilConverged(t, made, 20*time.Second)
	bytesEach := float64(sim.sentBytes) / float64(made) / float64(hosts-1)
	t.Logf("%d blocks/s for %d s, %d hosts, 5%% loss: converged %s after the end; %.1f bytes per block and host",
		rate, seconds, hosts, took, bytesEach)

	// Among the 380 pairs of 20 hosts, one can lose three requests in a row. The timeouts then add up to 3.5 seconds.
	if limit := time.Duration(byScale(6, 3)) * time.Second; took > limit {
		t.Errorf("converged after %s, want at most %s", took, limit)
	}
}

func TestMeasureConvergenceAfterBurst(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	for hosts, limit := range map[int]time.Duration{5: 2 * time.Second, 20: 5 * time.Second} {
		n := byScale(100_000, 10_000)
		sim := newSimCluster(hosts)
		sim.net = networkConditions{lossRate: 0.01, delay: 2 * time.Millisecond}
		sim.startAll()
		sim.run(2 * time.Second)

		sim.sentBytes = 0
		sim.hosts[0].addBlocks(t, n)
		took := sim.runUntilConverged(t, n, 20*time.Second)

		bytesEach := float64(sim.sentBytes) / float64(n) / float64(hosts-1)
		t.Logf("burst of %d at one of %d hosts: %s; %.1f bytes per block and host", n, hosts, took, bytesEach)
		if took > limit {
			t.Errorf("took %s, want at most %s", took, limit)
		}
	}
}

func TestMeasureConvergenceAfterPartition(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	n := byScale(100_000, 5000)
	sim := newSimCluster(6)
	sim.net = networkConditions{lossRate: 0.01, delay: 5 * time.Millisecond}
	sim.startAll()
	sim.run(2 * time.Second)

	// The cluster is split in half for an hour. Each side creates n blocks, a tenth every six minutes.
	for i, h := range sim.hosts {
		h.partition = i % 2
	}
	for i := range 10 {
		sim.hosts[0].addBlocksFrom(t, i*n/10, n/10)
		sim.hosts[1].addBlocksFrom(t, n+i*n/10, n/10)
		sim.fastForwardInSteps(6*time.Minute, 6)
	}

	for _, h := range sim.hosts {
		h.partition = 0
	}
	took := sim.runUntilConverged(t, 2*n, time.Minute)
	t.Logf("one-hour partition, %d blocks on each side: converged %s after it", n, took)
	if took > 15*time.Second {
		t.Errorf("took %s, want at most 15 s", took)
	}
}

func TestMeasureJoinTimeAndIdleTraffic(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	n := byScale(1_000_000, 50_000)
	sim := newSimCluster(6)
	sim.net = networkConditions{lossRate: 0.01, delay: 2 * time.Millisecond}
	fresh := sim.hosts[5]

	// Fill the tables of five hosts while the sixth is down.
	sim.startAll()
	sim.run(2 * time.Second)
	fresh.crashAndLoseDisk()
	const creators, batches = 5, 10
	for _, h := range sim.hosts[:creators] {
		for range batches {
			h.addBlocks(t, n/creators/batches)
			sim.run(100 * time.Millisecond)
		}
	}

	fresh.up = false
	sim.hosts = sim.hosts[:creators]
	sim.runUntilConverged(t, n, time.Minute)
	sim.run(10 * time.Second)

	// Measure the idle cluster.
	const idleSeconds = 20
	runtime.GC()
	sim.sentBytes = 0
	cpu := cpuTime()
	sim.run(idleSeconds * time.Second)
	cpu = cpuTime() - cpu
	idle := float64(sim.sentBytes) / idleSeconds / creators
	cpuPercent := 100 * cpu.Seconds() / idleSeconds / creators
	t.Logf("idle at %d entries: %.0f bytes/s and %.2f%% of a core per host", n, idle, cpuPercent)
	if idle > 3000 {
		t.Errorf("%.0f bytes/s, want at most 3000", idle)
	}

	// Measure the join of the sixth host.
	sim.hosts = append(sim.hosts, fresh)
	sim.sentBytes = 0
	cpu = cpuTime()
	fresh.start()
	took := sim.runUntilConverged(t, n, time.Minute)
	cpu = cpuTime() - cpu
	bytesEach := float64(sim.sentBytes) / float64(n)
	t.Logf("join of %d entries: %s, %.1f MB, %.1f bytes per entry, %s of CPU time on both sides",
		n, took, float64(sim.sentBytes)/1e6, bytesEach, cpu.Round(10*time.Millisecond))
	if took > 10*time.Second {
		t.Errorf("the join took %s, want at most 10 s", took)
	}
	if bytesEach > 25 {
		t.Errorf("the join took %.1f bytes per entry, want at most 25", bytesEach)
	}
}

// The test compares the memory per entry of a table with sequence numbers to that of a table without them.
func TestMeasureMemoryPerEntry(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	n := byScale(1_000_000, 100_000)
	heap := func() uint64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}

	// build fills a table with n entries of five origins, and returns it with its bytes per entry.
	build := func(numbered bool) (*block.Table, float64) {
		before := heap()
		table := block.New(block.Options{Origin: "me"})
		for i := range n {
			e := block.Entry{
				Origin: fmt.Sprintf("mx%d", i%5),
				Epoch:  5,
				Prefix: testPrefix(i),
				Kind:   block.Block,
				Cause:  block.Dictionary,
				Scope:  block.ScopeMX,
				Since:  simStart,
				Until:  simStart.Add(72 * time.Hour),
				Stamp:  block.StampAt(simStart.Add(time.Duration(i) * time.Millisecond)),
			}
			if numbered {
				e.Seq = uint64(i/5 + 1)
			}
			if _, err := table.Merge(e, simStart.Add(time.Hour)); err != nil {
				t.Fatal(err)
			}
			if i%1000 == 0 {
				// Discard the changes that wait to be saved, as the agent does by saving them.
				table.Drain()
			}
		}
		table.Drain()
		return table, float64(heap()-before) / float64(n)
	}

	plain, without := build(false)
	numbered, with := build(true)
	t.Logf("%d entries of 5 origins: %.0f bytes each, of which the log is %.0f", n, with, with-without)
	if with-without > 100 {
		t.Errorf("the log costs %.0f bytes per entry, want at most 100", with-without)
	}
	runtime.KeepAlive(plain)
	runtime.KeepAlive(numbered)
}
