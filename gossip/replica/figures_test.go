package replica

import (
	"fmt"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
)

// The figures of the cluster: virtual time and bytes do not depend on the machine. Small ones run always, whole ones
// with MXSHIELD_TEST_LONG=1.

func long() bool { return os.Getenv("MXSHIELD_TEST_LONG") != "" }

func scale(whole, small int) int {
	if long() {
		return whole
	}
	return small
}

func addr(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{byte(20 + i>>24), byte(i >> 16), byte(i >> 8), byte(i)}), 32)
}

// guessed10 are the grounds of a usual block: ten unknown recipients.
const guessed10 = block.Grounds("\x00\x02\x0a")

// many makes entries as fast as a host can.
func (h *simHost) many(t testing.TB, from, n int) {
	t.Helper()
	now := h.clock()
	for i := range n {
		if _, err := h.table.Apply(block.Entry{Prefix: addr(from + i), Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: now.Add(72 * time.Hour), Hits: 10, Grounds: guessed10}, now); err != nil {
			t.Fatal(err)
		}
	}
	h.soon()
}

// until runs the world until all hosts hold n entries, and says how long that took.
func (w *world) until(t testing.TB, n int, most time.Duration) time.Duration {
	t.Helper()
	start := w.now
	for {
		all := true
		for _, h := range w.hosts {
			all = all && h.up && h.table.Count(h.clock()).Entries == n
		}
		if all {
			return w.now.Sub(start)
		}
		if w.now.Sub(start) > most {
			for _, h := range w.hosts {
				t.Logf("%s: %d entries; %+v", h.name, h.table.Count(h.clock()).Entries, h.node.Stats())
			}
			t.Fatalf("not equal after %s", most)
		}
		w.run(50 * time.Millisecond)
	}
}

// TestFigureSingle: from the block on one host to the decision of each other one. The pace is the daemon's, which packs what
// is said within 25 ms; so is a delay of 1 to 3 ms a packet, as between the halls of a data centre.
func TestFigureSingle(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	for hosts, most := range map[int]time.Duration{50: 100 * time.Millisecond, scale(200, 100): 250 * time.Millisecond} {
		w := newWorld(1, hosts)
		w.net = network{loss: 0.001, delay: 2 * time.Millisecond}
		w.startAll()
		w.run(2 * time.Second)
		var took []time.Duration
		for i := range scale(100, 20) {
			from := w.hosts[i%hosts]
			from.many(t, i, 1)
			said, left := w.now, map[*simHost]bool{}
			for _, h := range w.hosts {
				left[h] = h != from
			}
			delete(left, from)
			for len(left) > 0 && w.now.Sub(said) < 10*time.Second {
				w.run(time.Millisecond)
				for h := range left {
					if h.table.Decide(addr(i), h.clock()).Drop {
						took = append(took, w.now.Sub(said))
						delete(left, h)
					}
				}
			}
			if len(left) > 0 {
				t.Fatalf("%d hosts never had block %d", len(left), i)
			}
		}
		slices.Sort(took)
		p50, p99 := took[len(took)/2], took[len(took)*99/100]
		t.Logf("one block, %d hosts: p50 %s, p99 %s, the last %s", hosts, p50, p99, took[len(took)-1])
		if p99 > most {
			t.Errorf("p99 is %s, %s are promised", p99, most)
		}
	}
}

// spent is the processor time of this process.
func spent() time.Duration {
	var u unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func TestFigureStorm(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	seconds, rate, hosts := scale(60, 3), scale(5000, 2000), scale(20, 8)
	w := newWorld(1, hosts)
	w.net = network{loss: 0.05, delay: 5 * time.Millisecond}
	w.startAll()
	w.run(2 * time.Second)
	w.bytes = 0
	made := 0
	for range seconds * 20 {
		for i, h := range w.hosts {
			n := rate / 20 / hosts
			if i < rate/20%hosts {
				n++
			}
			h.many(t, made, n)
			made += n
		}
		w.run(50 * time.Millisecond)
	}
	took := w.until(t, made, 20*time.Second)
	t.Logf("%d blocks/s for %d s, %d hosts, 5%% loss: equal %s after the end; %.1f bytes a block and host", rate, seconds, hosts, took, float64(w.bytes)/float64(made)/float64(hosts-1))
	if took > 3*time.Second {
		t.Errorf("equal after %s, 3 s are promised", took)
	}
}

func TestFigureBurst(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	for hosts, most := range map[int]time.Duration{5: 2 * time.Second, 20: 5 * time.Second} {
		n := scale(100_000, 10_000)
		w := newWorld(1, hosts)
		w.net = network{loss: 0.01, delay: 2 * time.Millisecond}
		w.startAll()
		w.run(2 * time.Second)
		w.bytes = 0
		w.hosts[0].many(t, 0, n)
		took := w.until(t, n, 20*time.Second)
		t.Logf("burst of %d at one of %d hosts: %s; %.1f bytes a block and host", n, hosts, took, float64(w.bytes)/float64(n)/float64(hosts-1))
		if took > most {
			t.Errorf("took %s, %s are promised", took, most)
		}
	}
}

func TestFigurePartition(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	n := scale(100_000, 5000)
	w := newWorld(1, 6)
	w.net = network{loss: 0.01, delay: 5 * time.Millisecond}
	w.startAll()
	w.run(2 * time.Second)
	for i, h := range w.hosts {
		h.side = i % 2
	}
	for i := range 10 {
		w.hosts[0].many(t, i*n/10, n/10)
		w.hosts[1].many(t, n+i*n/10, n/10)
		w.leap(6*time.Minute, 6)
	}
	for _, h := range w.hosts {
		h.side = 0
	}
	took := w.until(t, 2*n, time.Minute)
	t.Logf("partition of an hour, %d blocks on each side: equal %s after it", n, took)
	if took > 15*time.Second {
		t.Errorf("took %s, 15 s are promised", took)
	}
}

func TestFigureJoinAndIdle(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	n := scale(1_000_000, 50_000)
	w := newWorld(1, 6)
	w.net = network{loss: 0.01, delay: 2 * time.Millisecond}
	fresh := w.hosts[5]
	w.startAll()
	w.run(2 * time.Second)
	fresh.crash(true)
	for i, h := range w.hosts[:5] {
		for j := range 10 {
			h.many(t, i*n/5+j*n/50, n/50)
			w.run(100 * time.Millisecond)
		}
	}
	w.hosts[5].up = false
	w.hosts = w.hosts[:5]
	w.until(t, n, time.Minute)
	w.run(10 * time.Second)
	runtime.GC()
	w.bytes = 0
	cpu := spent()
	w.run(20 * time.Second)
	cpu = spent() - cpu
	idle := float64(w.bytes) / 20 / 5
	t.Logf("idle at %d entries: %.0f bytes/s and %.2f%% of a core a host", n, idle, 100*cpu.Seconds()/20/5)
	if idle > 3000 {
		t.Errorf("%.0f bytes/s, 3000 are promised", idle)
	}
	w.hosts = append(w.hosts, fresh)
	w.bytes = 0
	cpu = spent()
	fresh.start()
	took := w.until(t, n, time.Minute)
	t.Logf("join of %d entries: %s, %.1f MB, %.1f bytes an entry, %s of processor time on both sides", n, took, float64(w.bytes)/1e6, float64(w.bytes)/float64(n), (spent() - cpu).Round(10*time.Millisecond))
	if took > 10*time.Second || float64(w.bytes)/float64(n) > 25 {
		t.Errorf("join took %s and %d bytes", took, w.bytes)
	}
}

// TestFigureMemory: what a replicated entry costs, beside the table without numbers.
func TestFigureMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: measures memory")
	}
	n := scale(1_000_000, 100_000)
	heap := func() uint64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	build := func(numbered bool) (*block.Table, float64) {
		before := heap()
		tab := block.New(block.Options{Origin: "me"})
		for i := range n {
			e := block.Entry{Origin: fmt.Sprintf("mx%d", i%5), Epoch: 5, Prefix: addr(i), Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Since: epoch0, Until: epoch0.Add(72 * time.Hour), Stamp: block.StampAt(epoch0.Add(time.Duration(i) * time.Millisecond))}
			if numbered {
				e.Seq = uint64(i/5 + 1)
			}
			if _, err := tab.Merge(e, epoch0.Add(time.Hour)); err != nil {
				t.Fatal(err)
			}
			if i%1000 == 0 {
				tab.Drain()
			}
		}
		tab.Drain()
		return tab, float64(heap()-before) / float64(n)
	}
	plain, without := build(false)
	numbered, with := build(true)
	t.Logf("%d entries of 5 origins: %.0f bytes each, of which the log is %.0f", n, with, with-without)
	if with-without > 100 {
		t.Errorf("the log costs %.0f bytes an entry", with-without)
	}
	runtime.KeepAlive(plain)
	runtime.KeepAlive(numbered)
}

// blocksOf returns the messages in which node name tells of n new blocks, from number first on.
func blocksOf(b *testing.B, name string, first, n int) [][]byte {
	now := epoch0
	from, c := lone(b, name, &now, Options{})
	c.peers = []string{"mx2"}
	for i := range n {
		now = now.Add(time.Millisecond / 2)
		if _, err := from.table.Apply(block.Entry{Prefix: addr(first + i), Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: now.Add(time.Hour)}, now); err != nil {
			b.Fatal(err)
		}
		if i%1000 == 999 {
			from.Flush(now)
		}
	}
	from.Flush(now)
	return c.msgs
}

// member returns the node mx2 with n entries of other nodes, which listens as the agent does.
func member(b *testing.B, now *time.Time, sink block.Sink, n int) *Node {
	to, _ := lone(b, "mx2", now, Options{
		Table:    block.New(block.Options{Origin: "mx2", Sink: sink}),
		Accepted: func(netip.Prefix) Standing { return NoMail }, News: func([]block.Entry) {},
	})
	for i := range n {
		e := block.Entry{
			Origin: fmt.Sprintf("old%d", i%5), Epoch: 5, Seq: uint64(i/5 + 1), Prefix: addr(1<<24 + i), Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX,
			Since: epoch0, Until: epoch0.Add(72 * time.Hour), Stamp: block.StampAt(epoch0.Add(time.Duration(i-n) * time.Millisecond)),
		}
		if _, err := to.table.Merge(e, epoch0); err != nil {
			b.Fatal(err)
		}
		if i%1000 == 0 {
			to.table.Drain()
		}
	}
	to.table.Drain()
	return to
}

// kernelStub is a Sink that accepts everything.
type kernelStub struct{}

func (kernelStub) Set(netip.Prefix, uint8, time.Time) error { return nil }
func (kernelStub) Remove(netip.Prefix) error                { return nil }

// BenchmarkReceive merges 100,000 blocks from datagrams into a table with few or many entries, and then the same once more.
func BenchmarkReceive(b *testing.B) {
	const burst = 100_000
	msgs := blocksOf(b, "mx1", 0, burst)
	now := epoch0.Add(time.Minute)
	for _, have := range []int{0, 1_000_000} {
		b.Run(fmt.Sprintf("have=%d", have), func(b *testing.B) {
			var first, again time.Duration
			var bytes uint64
			for b.Loop() {
				b.StopTimer()
				to := member(b, &now, kernelStub{}, have)
				receive := func() time.Duration {
					began := spent()
					for i, m := range msgs {
						to.Receive("mx1", m)
						if i%250 == 0 {
							to.table.Drain()
						}
					}
					return spent() - began
				}
				var before, after runtime.MemStats
				runtime.GC()
				runtime.ReadMemStats(&before)
				b.StartTimer()
				first += receive()
				again += receive()
				b.StopTimer()
				runtime.ReadMemStats(&after)
				bytes += after.TotalAlloc - before.TotalAlloc
				if n := to.table.Count(now).Blocks; n != have+burst {
					b.Fatalf("%d blocks", n)
				}
				b.StartTimer()
			}
			each := float64(b.N) * burst
			b.ReportMetric(float64(first.Nanoseconds())/each, "ns/new")
			b.ReportMetric(float64(again.Nanoseconds())/each, "ns/known")
			b.ReportMetric(float64(bytes)/each, "B/new")
			b.ReportMetric(0, "ns/op")
		})
	}
}
