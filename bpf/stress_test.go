package bpf

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/cilium/ebpf"

	"github.com/mxshield/mxshield/bpf/internal/bench"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A specLoader returns an object that has the program mxshield_bench.
type specLoader func() (*ebpf.CollectionSpec, error)

// stressProgram is a program of c/test/bench.h that runs in stress mode on a shield's tables.
type stressProgram struct{ coll *ebpf.Collection }

// loadStressProgram loads a stressProgram. It holds the shield's lock, so that the tables are not replaced meanwhile.
// The program takes the generated sources below blocked to be blocked, and those from firstUnblocked on not to be.
func loadStressProgram(t testing.TB, s *Shield, load specLoader, blocked, firstUnblocked int) *stressProgram {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()

	spec, err := load()
	must(t, err)
	spec.Programs = map[string]*ebpf.ProgramSpec{"mxshield_bench": spec.Programs["mxshield_bench"]}
	for name, m := range s.tables.gen.maps {
		spec.Maps[name].MaxEntries = m.MaxEntries()
	}

	must(t, errors.Join(
		setPortConstants(spec, s.builder.opts),
		spec.Variables["clock"].Set(s.jiffies.constants()),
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
func (p *stressProgram) run(t testing.TB, n uint32) (missed, falseDrops uint64) {
	t.Helper()
	_, err := p.coll.Programs["mxshield_bench"].Run(&ebpf.RunOptions{Data: synPacket("192.0.2.1"), Repeat: n})
	must(t, err)

	must(t, p.coll.Variables["bench_missed"].Get(&missed))
	must(t, p.coll.Variables["bench_hurt"].Get(&falseDrops))
	return missed, falseDrops
}

// moveToAlternateLine moves an entry to its other line, and reports whether a slot was free.
func (t *exactTable) moveToAlternateLine(key uint64) bool {
	line, slot, ok := t.find(key)
	first, second := t.candidateLines(key)
	other := first + second - line
	if !ok || other == line {
		return false
	}

	empty := t.findFreeSlot(other)
	if empty < 0 {
		return false
	}
	t.move(line, slot, other, empty)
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
	opts := stressOptions{size: size, rebuildEvery: size / 10, period: period}

	missed, falseDrops := runStress(t, bench.LoadBench, opts)
	if missed > 0 || falseDrops > 0 {
		t.Errorf("%d packets of blocked sources passed and %d of unblocked sources were dropped, want none",
			missed, falseDrops)
	}
}

// The stress test must fail without the lookup retry, or it would be meaningless. It uses few entries, so that each
// moves often. TestLookupRetryFindsMovingEntry shows the same for a single entry.
func TestStressTestFailsWithoutLookupRetry(t *testing.T) {
	testenv.Require(t, testenv.Long)
	opts := stressOptions{size: 200, rebuildEvery: 1_000_000, period: time.Minute}
	missed, falseDrops := runStress(t, bench.LoadBroken, opts)
	if missed == 0 || falseDrops > 0 {
		t.Errorf("without the retry, %d packets of blocked sources passed and %d of unblocked sources were dropped; "+
			"want some and none", missed, falseDrops)
	}
}

type stressOptions struct {
	size         int // number of entries that change
	rebuildEvery int // once in this many writes, the Bloom filter or the generation may be rebuilt
	period       time.Duration
}

// runStress runs until a verdict is wrong or the period has passed.
func runStress(t *testing.T, load specLoader, opts stressOptions) (missed, falseDrops uint64) {
	t.Helper()
	size, rebuildEvery, period := opts.size, opts.rebuildEvery, opts.period
	if runtime.NumCPU() < 2 {
		t.Skip("skipped: needs two CPUs")
	}

	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	s := openTestShield(t, Options{MaxExact: 4 * size})
	stay, churn := size/2, size // numbers of permanent and of constantly changing entries
	for i := range stay {
		must(t, s.Set(generatedPrefix(uint32(i)), ScopeAll, noExpiry))
	}
	isSet := make([]bool, churn)

	// Half of the writes add or remove an entry. Nearly all others move a permanent entry to its other line.
	var writes, rebuilds int
	stop := repeatInBackground(func() (err error) {
		i := r.IntN(churn)
		p := generatedPrefix(uint32(stay + i))

		switch percent := r.IntN(100); {
		case percent < 50 && !isSet[i]:
			err = s.Set(p, ScopeAll, noExpiry)
			isSet[i] = true
		case percent < 50:
			err = s.Remove(p)
			isSet[i] = false
		case percent < 95 || writes%rebuildEvery != 0:
			s.mu.Lock()
			s.tables.gen.exact[familyV4].moveToAlternateLine(generatedKey(r.IntN(stay)))
			s.mu.Unlock()
		case percent < 97:
			s.mu.Lock()
			s.tables.gen.exact[familyV4].rebuildBloom()
			s.mu.Unlock()
		default:
			err = s.growTable(familyV4, 0)
			rebuilds++
		}

		writes++
		return err
	})

	// Each generation needs a program of its own.
	generation := func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.tables.gen.number
	}
	deadline := time.Now().Add(period)
	isDone := func() bool { return missed > 0 || falseDrops > 0 || time.Now().After(deadline) }
	packets := 0
	for !isDone() {
		prog := loadStressProgram(t, s, load, stay, stay+churn)
		const batch = 50_000
		gen := generation()
		for generation() == gen && !isDone() {
			startPacketFlood(s) // half of the packets try the short path
			missed, falseDrops = prog.run(t, batch)
			packets += batch
		}
		prog.coll.Close()
	}
	must(t, stop())

	t.Logf("%d packets, %d writes, %d new generations, %d moves in the last",
		packets, writes, rebuilds, s.tables.gen.state.Moves)

	// The table must hold exactly the entries that were set.
	want := map[uint64]uint32{}
	for i := range stay {
		want[generatedKey(i)] = permanentBlock
	}
	for i := range churn {
		if isSet[i] {
			want[generatedKey(stay+i)] = permanentBlock
		}
	}
	s.tables.gen.exact[familyV4].wantContents(t, want)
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
	key := generatedKey(0)
	must(t, s.Set(generatedPrefix(0), ScopeAll, noExpiry))
	for !s.tables.gen.exact[familyV4].moveToAlternateLine(key) {
		forceNewGeneration(t, s) // both lines of the key are the same, so reseed the table
	}

	stop := repeatInBackground(func() error {
		for range 1000 {
			s.tables.gen.exact[familyV4].moveToAlternateLine(key)
		}
		return nil
	})
	defer func() { _ = stop() }()

	// Without the retry, run until a few packets have passed.
	const blockedSources, firstUnblocked = 1, 1000
	broken := loadStressProgram(t, s, bench.LoadBroken, blockedSources, firstUnblocked)
	defer broken.coll.Close()
	var packets, missed uint64
	for deadline := time.Now().Add(20 * time.Second); missed < 5 && time.Now().Before(deadline); {
		missed, _ = broken.run(t, 100_000)
		packets += 50_000 // half of the packets come from the blocked source
	}
	if missed == 0 {
		t.Errorf("none of %d packets passed without the retry, so this test detects nothing", packets)
	}
	t.Logf("without the retry, %d of %d packets of a blocked source passed", missed, packets)

	// With the retry, send at least four times as many.
	good := loadStressProgram(t, s, bench.LoadBench, blockedSources, firstUnblocked)
	defer good.coll.Close()
	n := max(packets*4, 2_000_000)
	if testenv.Long.IsMet() {
		n *= 50
	}
	const batch = 500_000 // packets of the blocked source
	for done := uint64(0); done < n; done += batch {
		missed, falseDrops := good.run(t, 2*batch) // the totals of all batches
		if missed > (done+batch)/packetsPerAllowedMiss || falseDrops > 0 {
			t.Fatalf("with the retry, %d of %d blocked packets passed, %d unblocked ones were dropped",
				missed, done+batch, falseDrops)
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
	must(t, s.Set(p, ScopeAll, noExpiry))
	_, key := s.tables.gen.exactTable(p)

	r := rand.New(rand.NewPCG(1, 2))
	stop := repeatInBackground(func() error {
		// The neighbors have a narrower scope than p, so a read that mixes up two slots changes the verdict.
		other := netip.MustParsePrefix(fmt.Sprintf("2001:db8:100:%x::/64", r.IntN(11)))
		err := errors.Join(
			s.Set(other, ScopeMX, time.Now().Add(time.Hour)),
			s.Set(p, ScopeAll, time.Now().Add(time.Duration(1+r.IntN(100))*time.Hour)),
			s.Remove(other))

		s.mu.Lock()
		defer s.mu.Unlock()
		for range 10 {
			s.tables.gen.exact[familyV6].moveToAlternateLine(key)
		}
		return err
	})
	defer func() { _ = stop() }() // stops the writer before a failing test unmaps the table

	blocked := frame{src: "2001:db8:0:1::1", port: 587}.bytes()
	unblocked := frame{src: "2001:db8:100:3::1", port: 587}.bytes()
	const rounds, repeat = 30, 50_000
	run := func(pkt []byte) (packets, drops uint64) {
		before := mustCounters(t, s)
		_, err := xdpProgram(s).Run(&ebpf.RunOptions{Data: pkt, Repeat: repeat})
		must(t, err)
		after := mustCounters(t, s)
		return after.Packets() - before.Packets(), after.Drops() - before.Drops()
	}

	for range rounds {
		if packets, drops := run(blocked); packets < repeat || packets-drops > packets/packetsPerAllowedMiss {
			t.Fatalf("%d of %d packets of the blocked /64 passed, want at most one in %d",
				packets-drops, packets, packetsPerAllowedMiss)
		}
		if _, drops := run(unblocked); drops > 0 {
			t.Fatalf("%d packets to a port that was not blocked were dropped, want none", drops)
		}
	}

	must(t, stop())
	t.Logf("%d packets, %d moves", 2*rounds*repeat, s.tables.gen.state.Moves)
}
