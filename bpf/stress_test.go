package bpf

import (
	"errors"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/ebpf"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// stressProgram is a program of c/test/bench.h that runs in stress mode on a shield's tables.
type stressProgram struct{ coll *ebpf.Collection }

// loadStressProgram loads a stressProgram. It holds the shield's lock, so that the tables are not replaced meanwhile.
func loadStressProgram(t testing.TB, s *Shield, load func() (*ebpf.CollectionSpec, error), blocked, firstUnblocked int) *stressProgram {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	spec, err := load()
	must(t, err)
	for name := range spec.Programs {
		if name != "mxshield_bench" {
			delete(spec.Programs, name)
		}
	}
	for name, m := range s.tables.gen.maps {
		spec.Maps[name].MaxEntries = m.MaxEntries()
	}
	must(t, errors.Join(
		setPortConstants(spec, s.builder.opts),
		spec.Variables["clock"].Set(s.jiffies.constants()),
		spec.Variables["bench_what"].Set(uint32(4)),
		spec.Variables["bench_size"].Set(uint32(blocked)),
		spec.Variables["bench_innocent"].Set(uint32(firstUnblocked)),
		spec.Variables["bench_run"].Set(rand.Uint32()),
	))
	coll, err := ebpf.NewCollectionWithOptions(spec, ebpf.CollectionOptions{MapReplacements: s.tables.gen.maps})
	must(t, err)
	return &stressProgram{coll}
}

// run processes n packets, half of them from blocked sources. It returns the total numbers of blocked packets that
// passed and of unblocked packets that were dropped.
func (x *stressProgram) run(t testing.TB, n uint32) (missed, falseDrops uint64) {
	t.Helper()
	_, err := x.coll.Programs["mxshield_bench"].Run(&ebpf.RunOptions{Data: frame{src: "192.0.2.1", port: 25}.bytes(), Repeat: n})
	must(t, err)
	must(t, errors.Join(x.coll.Variables["bench_missed"].Get(&missed), x.coll.Variables["bench_hurt"].Get(&falseDrops)))
	return missed, falseDrops
}

// moveToAlternateLine moves an entry to its other line, and reports whether a slot was free.
func (x *exactTable) moveToAlternateLine(key uint64) bool {
	line, slot, ok := x.find(key)
	first, second := x.candidateLines(key)
	other := first + second - line
	if !ok || other == line {
		return false
	}
	empty := x.findFreeSlot(other)
	if empty < 0 {
		return false
	}
	x.move(line, slot, other, empty)
	return true
}

// One CPU processes packets while another inserts, deletes and moves entries, and rebuilds filters and generations.
// Sources that stay blocked must always be dropped, and sources that were never blocked must always pass.
func TestVerdictsStayCorrectDuringWrites(t *testing.T) {
	size := 20_000
	period := time.Second
	if testenv.Long.IsMet() {
		size = 1_000_000
		period = 60 * time.Second
	}
	if missed, falseDrops := runStress(t, loadBench, size, size/10, period); missed > 0 || falseDrops > 0 {
		t.Errorf("%d packets of blocked sources passed, %d of unblocked sources were dropped", missed, falseDrops)
	}
}

// The stress test must fail without the lookup retry, or it would be meaningless. It uses few entries, so that each
// moves often. TestLookupRetryFindsMovingEntry shows the same for a single entry.
func TestStressTestFailsWithoutLookupRetry(t *testing.T) {
	testenv.Require(t, testenv.Long)
	missed, falseDrops := runStress(t, loadBroken, 200, 1_000_000, time.Minute)
	if missed == 0 || falseDrops > 0 {
		t.Errorf("without the retry, %d packets of blocked sources passed, %d of unblocked sources were dropped", missed, falseDrops)
	}
}

// runStress runs until a verdict is wrong or the period has passed. Once per rebuildEvery writes, it may rebuild the
// Bloom filter or the generation.
func runStress(t *testing.T, load func() (*ebpf.CollectionSpec, error), size, rebuildEvery int, period time.Duration) (missed, falseDrops uint64) {
	t.Helper()
	if runtime.NumCPU() < 2 {
		t.Skip("skipped: needs two CPUs")
	}
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	s := openTestShield(t, Options{MaxExact: 4 * size})
	stay, churn := size/2, size // numbers of permanent and of constantly changing entries
	for i := range stay {
		must(t, s.Set(sourcePrefix(uint32(i)), ScopeAll, time.Time{}))
	}
	model := make([]bool, churn)

	stop := make(chan struct{})
	done := make(chan error, 1)
	var writes, rebuilds atomic.Uint64
	go func() {
		done <- func() error {
			for n := 0; ; n++ {
				select {
				case <-stop:
					return nil
				default:
				}
				i := r.IntN(churn)
				p := sourcePrefix(uint32(stay + i))
				var err error
				switch k := r.IntN(100); {
				case k < 50 && !model[i]:
					err = s.Set(p, ScopeAll, time.Time{})
					model[i] = true
				case k < 50:
					err = s.Remove(p)
					model[i] = false
				case k < 95 || n%rebuildEvery != 0:
					s.mu.Lock()
					s.tables.gen.v4.moveToAlternateLine(uint64(benchSource(uint32(r.IntN(stay)))))
					s.mu.Unlock()
				case k < 97:
					s.mu.Lock()
					s.tables.gen.v4.rebuildBloom()
					s.mu.Unlock()
				default:
					err = s.growTable(true, 0)
					rebuilds.Add(1)
				}
				if err != nil {
					return err
				}
				writes.Add(1)
			}
		}()
	}()
	var packets uint64
	for deadline := time.Now().Add(period); missed == 0 && falseDrops == 0 && time.Now().Before(deadline); {
		x := loadStressProgram(t, s, load, stay, stay+churn)
		s.mu.Lock()
		gen := s.tables.gen.number
		s.mu.Unlock()
		for now := gen; now == gen && missed == 0 && falseDrops == 0 && time.Now().Before(deadline); {
			missed, falseDrops = x.run(t, 50_000)
			packets += 50_000
			s.mu.Lock()
			now = s.tables.gen.number
			s.mu.Unlock()
		}
		x.coll.Close()
	}
	close(stop)
	must(t, <-done)
	s.mu.Lock()
	moves := s.tables.gen.state.Moves
	s.mu.Unlock()
	t.Logf("%d packets, %d writes, %d new generations, %d moves in the last", packets, writes.Load(), rebuilds.Load(), moves)
	want := map[uint64]uint32{}
	word := uint32(timeNoExpiry<<timeShift | uint32(ScopeAll))
	for i := range stay {
		want[uint64(benchSource(uint32(i)))] = word
	}
	for i, in := range model {
		if in {
			want[uint64(benchSource(uint32(stay+i)))] = word
		}
	}
	s.tables.gen.v4.check(t, want)
	return missed, falseDrops
}

// packetsPerAllowedMiss bounds the error rate while an entry is moved continuously: one packet in this many may pass. A
// lookup that is interrupted, by other work or by an emulator, can miss the entry four times in a row. Without the
// retry, about one packet in fifty passes. In production, entries move only occasionally.
const packetsPerAllowedMiss = 2000

// One entry is moved back and forth as fast as possible. Packets pass without the lookup retry, and almost none pass
// with it.
func TestLookupRetryFindsMovingEntry(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	if runtime.NumCPU() < 2 {
		t.Skip("skipped: needs two CPUs")
	}
	s := openTestShield(t, Options{})
	key := uint64(benchSource(0))
	must(t, s.Set(sourcePrefix(0), ScopeAll, time.Time{}))
	for !s.tables.gen.v4.moveToAlternateLine(key) {
		must(t, s.growTable(true, 0)) // both lines of the key are the same, so reseed the table
	}
	stop := make(chan struct{})
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			select {
			case <-stop:
				return
			default:
			}
			for range 1000 {
				s.tables.gen.v4.moveToAlternateLine(key)
			}
		}
	}()
	defer func() {
		close(stop)
		<-done
	}()
	broken := loadStressProgram(t, s, loadBroken, 1, 1000)
	defer broken.coll.Close()
	var packets, missed uint64
	for deadline := time.Now().Add(20 * time.Second); missed < 5 && time.Now().Before(deadline); {
		missed, _ = broken.run(t, 100_000)
		packets += 50_000
	}
	if missed == 0 {
		t.Errorf("none of %d packets passed without the retry, so this test detects nothing", packets)
	}
	t.Logf("without the retry, %d of %d packets of a blocked source passed", missed, packets)
	good := loadStressProgram(t, s, loadBench, 1, 1000)
	defer good.coll.Close()
	n := max(packets*4, 2_000_000)
	if testenv.Long.IsMet() {
		n *= 50
	}
	for done := uint64(0); done < n; done += 500_000 {
		if missed, falseDrops := good.run(t, 1_000_000); missed > 500_000/packetsPerAllowedMiss || falseDrops > 0 {
			t.Fatalf("with the retry, %d of %d blocked packets passed, %d unblocked ones were dropped", missed, done+500_000, falseDrops)
		}
	}
}

// An IPv6 slot is written in two steps. A /64 must stay blocked while it is moved and rewritten, and while its
// neighbors are added and removed.
func TestIPv6VerdictsStayCorrectDuringWrites(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	if runtime.NumCPU() < 2 {
		t.Skip("skipped: needs two CPUs")
	}
	s := openTestShield(t, Options{MaxExact: 12}) // only 16 lines, so entries often share a line
	p := netip.MustParsePrefix("2001:db8:0:1::/64")
	must(t, s.Set(p, ScopeAll, time.Time{}))
	_, key := s.tables.gen.exactTable(p)
	stop := make(chan struct{})
	done := make(chan error, 1)
	go func() {
		done <- func() error {
			r := rand.New(rand.NewPCG(1, 2))
			for {
				select {
				case <-stop:
					return nil
				default:
				}
				other := netip.PrefixFrom(netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 1, 0, 0, byte(r.IntN(11))}), 64)
				// The neighbors have a narrower scope than p, so a read that mixes up two slots changes the verdict.
				err := errors.Join(
					s.Set(other, ScopeMX, time.Now().Add(time.Hour)),
					s.Set(p, ScopeAll, time.Now().Add(time.Duration(1+r.IntN(100))*time.Hour)),
					s.Remove(other))
				s.mu.Lock()
				for range 10 {
					s.tables.gen.v6.moveToAlternateLine(key)
				}
				s.mu.Unlock()
				if err != nil {
					return err
				}
			}
		}()
	}()
	end := sync.OnceValue(func() error {
		close(stop)
		return <-done
	})
	defer func() { _ = end() }() // stops the writer before a failing test unmaps the table
	blocked := frame{src: "2001:db8:0:1::1", port: 587}.bytes()
	unblocked := frame{src: "2001:db8:100:3::1", port: 587}.bytes()
	var want uint64
	for range 30 {
		before, err := s.Counters()
		must(t, err)
		_, err = xdpProgram(s).Run(&ebpf.RunOptions{Data: blocked, Repeat: 50_000})
		must(t, err)
		c, err := s.Counters()
		must(t, err)
		want += 50_000
		if d, n := c.Drops()-before.Drops(), c.Packets()-before.Packets(); n-d > n/packetsPerAllowedMiss || n < 50_000 {
			t.Fatalf("%d of %d packets of the blocked /64 passed", n-d, n)
		}
		_, err = xdpProgram(s).Run(&ebpf.RunOptions{Data: unblocked, Repeat: 50_000})
		must(t, err)
		after, err := s.Counters()
		must(t, err)
		if d := after.Drops() - c.Drops(); d > 0 {
			t.Fatalf("%d packets to a port that was not blocked were dropped", d)
		}
	}
	must(t, end())
	s.mu.Lock()
	t.Logf("%d packets, %d moves", 2*want, s.tables.gen.state.Moves)
	s.mu.Unlock()
}
