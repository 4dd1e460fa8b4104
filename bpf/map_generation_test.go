package bpf

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// checkSingleGeneration checks that exactly one generation is pinned, with no leftovers of older or incomplete ones.
func checkSingleGeneration(t *testing.T, pins string) {
	t.Helper()
	entries, err := os.ReadDir(pins)
	must(t, err)
	gens := 0
	for _, e := range entries {
		if _, ok := parseGenerationDirName(e.Name()); ok {
			gens++
		} else if !strings.HasPrefix(e.Name(), linkPinPrefix) && e.Name() != cidrHashPin {
			t.Errorf("unexpected pin %s", e.Name())
		}
	}
	if gens != 1 {
		t.Errorf("%d generations are pinned", gens)
	}
}

// In every attach mode, growing the tables preserves blocks, CIDRs, drop counts and totals.
func TestTableGrowthPreservesBlocksAndCounters(t *testing.T) {
	for _, mode := range []Mode{Native, TCX, Clsact} {
		t.Run(string(mode), func(t *testing.T) {
			if mode == TCX {
				requireTCX(t)
			}
			w := newVethPair(t)
			opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}, Attach: mode, MaxExact: 1000}
			s := openTestShield(t, opts)
			blockAttacker(t, s)
			must(t, s.Set(netip.MustParsePrefix("198.18.7.0/24"), ScopeMX, time.Time{}))
			must(t, s.Attach())
			if w.passes(t, attackerIP) {
				t.Fatal("a packet of the blocked source passed")
			}
			first := singleAttachment(t, s)
			s.tables.maxExactEntries = 4000
			n := 1
			for _, v6 := range []bool{false, true} {
				for i := range 3900 {
					p := sourcePrefix(uint32(i))
					if v6 {
						p = exactV6Prefix(uint64(benchSource(uint32(i)))<<32 | 0x20)
					}
					must(t, s.Set(p, ScopeMX, futureTime))
					n++
					if i%1000 == 500 && w.passes(t, attackerIP) {
						t.Fatalf("with %d entries a packet of the blocked source passed", n)
					}
				}
			}
			if s.tables.gen.number < 3 { // each exact table must have grown at least once
				t.Errorf("only %d generations", s.tables.gen.number)
			}
			checkSingleGeneration(t, opts.Pins)
			if at := singleAttachment(t, s); at.LinkID != first.LinkID || at.ProgramID == first.ProgramID {
				t.Errorf("link %d program %d became %d, %d", first.LinkID, first.ProgramID, at.LinkID, at.ProgramID)
			}
			if w.passes(t, attackerIP) || w.passes(t, "198.18.7.9") {
				t.Error("a packet of a blocked source passed")
			}
			c, err := s.Counters()
			must(t, err)
			r, _, err := s.Lookup(netip.MustParsePrefix(attackerIP + "/32"))
			must(t, err)
			if r.Drops != c[DropExact] || r.Drops < 8 {
				t.Errorf("the entry counts %d drops, the total is %d", r.Drops, c[DropExact])
			}
			before := collectRules(t, s)
			if len(before) != n+1 {
				t.Errorf("%d rules, want %d", len(before), n+1)
			}
			s.Close()

			// Off and On must find the current generation.
			_, err = Off(opts.Pins, false)
			must(t, err)
			if _, err := On(opts.Pins, []Attachment{{Interface: hostDev, Mode: mode}}); err != nil {
				t.Fatal(err)
			}
			if w.passes(t, attackerIP) {
				t.Error("after On, a packet of the blocked source passed")
			}
			again := openTestShield(t, opts)
			after := collectRules(t, again)
			for p, r := range before {
				if got := after[p]; got.Scope != r.Scope || !got.Until.Equal(r.Until) || got.Drops < r.Drops {
					t.Fatalf("after a restart %+v, was %+v", got, r)
				}
			}
			checkSingleGeneration(t, opts.Pins)
		})
	}
}

// A table shrinks after it has been mostly empty for a while, and no packet of a blocked source passes during the
// change.
func TestMostlyEmptyTableShrinks(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	w := newVethPair(t)
	opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}, Attach: Native, MaxExact: 1_000_000}
	s := openTestShield(t, opts)
	blockAttacker(t, s)
	must(t, s.Attach())
	const wave, left = 300_000, 20_000
	blockSources(t, s, wave, sourcePrefix)
	blockSources(t, s, 1000, sourcePrefixV6)
	large := s.tables.gen.v4.capacity()
	six := s.tables.gen.v6.capacity()
	link := singleAttachment(t, s).LinkID

	start := time.Now()
	checkShrink := func(after time.Duration, want int) {
		t.Helper()
		gen := s.tables.gen.number
		s.shrinkTables(start.Add(after))
		if c := s.tables.gen.v4.capacity(); c < want || c > want+100 || s.tables.gen.v6.capacity() != six {
			t.Fatalf("after %s the capacities are %d and %d, want %d and %d", after, c, s.tables.gen.v6.capacity(), want, six)
		}
		if changed := want != large; changed != (s.tables.gen.number != gen) {
			t.Fatalf("after %s generation %d became %d", after, gen, s.tables.gen.number)
		}
	}
	checkShrink(0, large)
	checkShrink(time.Hour, large) // the table is still full
	for i := left; i < wave; i++ {
		must(t, s.Remove(sourcePrefix(uint32(i))))
	}
	checkShrink(2*time.Hour, large)
	checkShrink(2*time.Hour+shrinkDelay-1, large)
	// Refilling the table restarts the delay.
	blockSources(t, s, wave/2, sourcePrefix)
	checkShrink(3*time.Hour, large)
	for i := left; i < wave/2; i++ {
		must(t, s.Remove(sourcePrefix(uint32(i))))
	}
	checkShrink(3*time.Hour+shrinkDelay, large)

	// Send packets from another goroutine while the table is replaced.
	stop := make(chan struct{})
	sent := make(chan error, 1)
	go func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				sent <- nil
				return
			default:
			}
			if err := w.send(attackerIP, 0); err != nil {
				sent <- err
				return
			}
		}
	}()
	checkShrink(3*time.Hour+2*shrinkDelay, initialCapacity)
	close(stop)
	must(t, <-sent)
	// Read all packets up to a marker from a legitimate source.
	const mark = 1 << 30
	for deadline, through := time.Now().Add(30*time.Second), false; !through; {
		must(t, w.send(legitimateIP, mark))
		for {
			src, seq, ok := w.receive(200 * time.Millisecond)
			if ok && src.String() == attackerIP {
				t.Fatal("a packet of a blocked source passed during the change")
			}
			through = ok && src.String() == legitimateIP && seq == mark
			if through || !ok {
				break
			}
		}
		if time.Now().After(deadline) {
			t.Fatal("packets of the legitimate source do not arrive")
		}
	}
	if at := singleAttachment(t, s); at.LinkID != link {
		t.Errorf("link %d became %d", link, at.LinkID)
	}
	checkSingleGeneration(t, opts.Pins)
	if n := len(collectRules(t, s)); n != left+1+1000 {
		t.Errorf("%d rules are left, want %d", n, left+1+1000)
	}
	r, _, err := s.Lookup(netip.MustParsePrefix(attackerIP + "/32"))
	must(t, err)
	c, err := s.Counters()
	must(t, err)
	if r.Drops == 0 || r.Drops > c[DropExact] {
		t.Errorf("the entry counts %d drops, the total is %d", r.Drops, c[DropExact])
	}
	// The table does not shrink below its initial size, and can grow again.
	gen := s.tables.gen.number
	s.shrinkTables(start.Add(5 * time.Hour))
	s.shrinkTables(start.Add(6 * time.Hour))
	if s.tables.gen.number != gen {
		t.Error("the table shrank again")
	}
	blockSources(t, s, wave, sourcePrefix)
	s.Close()
	if n := len(collectRules(t, openTestShield(t, opts))); n != wave+1+1000 {
		t.Errorf("after a restart %d rules, want %d", n, wave+1+1000)
	}
}

// Large 32-bit drop counts are drained into a 64-bit total, so they do not wrap.
func TestDropCountExceeds32Bits(t *testing.T) {
	s := openTestShield(t, Options{})
	p := netip.MustParsePrefix("198.18.0.1/32")
	must(t, s.Set(p, ScopeMX, time.Time{}))
	want := uint64(0)
	for range 5 {
		line, slot, _ := s.tables.gen.v4.find(exactKey(p))
		*s.tables.gen.v4.dropCounter(line, slot) += 5 << 28
		want += 5 << 28
		s.tables.dropsCollectedAt = time.Time{}
		s.ClockStepped()
		if r, _, err := s.Lookup(p); err != nil || r.Drops != want {
			t.Fatalf("%d drops, want %d: %v", r.Drops, want, err)
		}
		if r := collectRules(t, s)[p]; r.Drops != want {
			t.Fatalf("Each reports %d drops, want %d", r.Drops, want)
		}
	}
	// The drop count survives a move to the trie and back.
	must(t, errors.Join(s.Set(p, 0, time.Time{}), s.Set(p, ScopeMX, time.Time{})))
	if r, _, err := s.Lookup(p); err != nil || r.Drops != want {
		t.Errorf("after a move %d drops, want %d: %v", r.Drops, want, err)
	}
	must(t, errors.Join(s.Remove(p), s.Set(p, ScopeMX, time.Time{})))
	if r, _, err := s.Lookup(p); err != nil || r.Drops != 0 {
		t.Errorf("a new entry begins with %d drops: %v", r.Drops, err)
	}
}

// runKillVictim is the child process that TestTableRebuildSurvivesProcessKill kills. It keeps adding blocks and
// switching generations, and prints its progress. If MXSHIELD_TEST_AT is set, it prints HALT and stops at that step.
func runKillVictim(t *testing.T, pins string) {
	s, err := Open(Options{
		Pins:       pins,
		Interfaces: killTestDevs,
		Attach:     Mode(os.Getenv("MXSHIELD_TEST_MODE")),
		MaxExact:   1 << 16,
		Log:        slog.New(slog.DiscardHandler),
	})
	must(t, err)
	fmt.Println("OPEN")
	must(t, s.Attach())
	from, err := strconv.Atoi(os.Getenv("MXSHIELD_TEST_FROM"))
	must(t, err)
	if at, err := strconv.Atoi(os.Getenv("MXSHIELD_TEST_AT")); err == nil {
		testHookStep = func() {
			at--
			if at == 0 {
				fmt.Println("HALT")
				select {}
			}
		}
	}
	for i := from; ; i++ {
		must(t, s.Set(sourcePrefix(uint32(i)), ScopeMX, time.Time{}))
		fmt.Println("SET", i)
		if i%8 == 0 {
			must(t, s.growTable(true, 0))
		}
	}
}

const otherDev, otherPeer = "mx1", "mx1peer"

var killTestDevs = []string{hostDev, otherDev}

// After a SIGKILL at any point of a generation switch, blocked sources are still dropped, the next start finds every
// block, and no stale pin remains. The kill points are chosen to leave different states. With MXSHIELD_TEST_LONG=1
// there are 200 kills per attach mode, half at a random step and half at a random time.
func TestTableRebuildSurvivesProcessKill(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	if pins := os.Getenv("MXSHIELD_TEST_KILL"); pins != "" {
		runKillVictim(t, pins)
	}
	for _, mode := range []Mode{Native, TCX, Clsact} {
		t.Run(string(mode), func(t *testing.T) {
			if mode == TCX {
				requireTCX(t)
			}
			runKillRounds(t, mode)
		})
	}
}

func runKillRounds(t *testing.T, mode Mode) {
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	w := newVethPair(t)
	// Use two interfaces, whose links are switched one after the other.
	must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: otherDev}, PeerName: otherPeer}))
	opts := Options{Pins: testPins(t), Interfaces: killTestDevs, Attach: mode, MaxExact: 1 << 16}
	s := openTestShield(t, opts)
	blockAttacker(t, s)
	must(t, s.Attach())
	// Count the steps of one generation switch.
	steps := 0
	testHookStep = func() { steps++ }
	must(t, s.growTable(true, 0))
	testHookStep = func() {}
	s.Close()
	// The first half of the steps pins the new generation, two steps switch the links, and the rest remove the old
	// generation.
	at := []int{steps / 4, steps / 2, steps/2 + 1, steps/2 + 3}
	if mode != Native {
		at = at[2:3] // the modes differ only in how links are switched
	}
	if testenv.Long.IsMet() {
		at = make([]int, 200)
		for i := 0; i < len(at); i += 2 {
			at[i] = 1 + r.IntN(2*steps)
		}
	}
	set, gens := 0, 0
	var half, two, split, removing int // number of kills that left each kind of state
	for round, at := range at {        // step 0 means a kill at a random time
		cmd := exec.Command("/proc/self/exe", "-test.run=^TestTableRebuildSurvivesProcessKill$")
		cmd.Env = append(os.Environ(), "MXSHIELD_TEST_KILL="+opts.Pins, "MXSHIELD_TEST_MODE="+string(mode), "MXSHIELD_TEST_FROM="+strconv.Itoa(set))
		if at > 0 {
			cmd.Env = append(cmd.Env, "MXSHIELD_TEST_AT="+strconv.Itoa(at))
		}
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		out, err := cmd.StdoutPipe()
		must(t, err)
		must(t, cmd.Start())
		lines := bufio.NewScanner(out)
		opened := lines.Scan() && lines.Text() == "OPEN"
		if !opened {
			rest, _ := io.ReadAll(out)
			t.Fatalf("%s\n%s", lines.Text(), rest)
		}
		pid := cmd.Process
		if at == 0 {
			time.AfterFunc(time.Duration(r.IntN(300_000))*time.Microsecond, func() { _ = pid.Kill() })
		}
		for lines.Scan() {
			if lines.Text() == "HALT" && at > 0 {
				must(t, pid.Kill())
				continue
			}
			n, err := strconv.Atoi(strings.TrimPrefix(lines.Text(), "SET "))
			if err != nil {
				rest, _ := io.ReadAll(out)
				t.Fatalf("the child process failed before the kill: %s\n%s", lines.Text(), rest)
			}
			set = n + 1
		}
		_ = cmd.Wait()

		all, err := listGenerations(opts.Pins)
		must(t, err)
		tempGens, err := filepath.Glob(filepath.Join(opts.Pins, tempPinPrefix+generationDirPrefix+"*"))
		must(t, err)
		links, err := countHooksByMap(opts.Pins)
		must(t, err)
		state := func(n int) ebpf.MapID { return stateMapID(filepath.Join(opts.Pins, generationDirName(n))) }
		switch {
		case len(tempGens) > 0:
			half++
		case len(all) < 2:
		case state(all[0]) == 0:
			removing++
		case links[state(all[0])] == 1:
			split++
		default:
			two++
		}
		if w.passes(t, attackerIP) {
			t.Fatalf("round %d: after the kill, a packet of the blocked source passed", round)
		}
		s := openTestShield(t, opts)
		if w.passes(t, attackerIP) {
			t.Fatalf("round %d: after Open, a packet of the blocked source passed", round)
		}
		checkSingleGeneration(t, opts.Pins)
		for i := range set {
			if _, ok, err := s.Lookup(sourcePrefix(uint32(i))); !ok || err != nil {
				t.Fatalf("round %d: block %d of %d is lost: %v", round, i, set, err)
			}
		}
		if n := len(collectRules(t, s)); n < set+1 || n > set+2 { // one more block may have been set but not yet printed
			t.Fatalf("round %d: %d rules, want %d", round, n, set+1)
		}
		if links, err = countHooksByMap(opts.Pins); err != nil || links[stateMapID(s.tables.gen.dir)] != 2 {
			t.Fatalf("round %d: of the two links %d run on the generation: %v", round, links[stateMapID(s.tables.gen.dir)], err)
		}
		must(t, s.Attach())
		if at, err := s.Attachments(); err != nil || len(at) != 2 {
			t.Fatalf("round %d: attached: %+v: %v", round, at, err)
		}
		gens = s.tables.gen.number
		s.Close()
		if t.Failed() {
			t.FailNow()
		}
	}
	t.Logf("%s: %d rounds, %d blocks, %d generations of %d steps; kills left a half made generation %d times, two whole ones %d times, "+
		"the links on one each %d times, a half removed one %d times", mode, len(at), set, gens, steps, half, two, split, removing)
	if split == 0 || len(at) > 1 && (half == 0 || two == 0 || removing == 0) {
		t.Error("the kills did not cover all intermediate states")
	}
}

// A new mailbox port is protected from the next packet on, and the other ports stay protected.
func TestPortChangesTakeEffectImmediately(t *testing.T) {
	s := openTestShield(t, Options{})
	must(t, s.Set(netip.MustParsePrefix("198.18.0.1/32"), ScopeAll, time.Time{}))
	verdict := func(port uint16) Reason {
		t.Helper()
		l := &verdictFixture{shield: s, progs: map[string]*ebpf.Program{"xdp": xdpProgram(s)}}
		var err error
		if l.lastCounters, err = s.Counters(); err != nil {
			t.Fatal(err)
		}
		r, _ := l.run(t, "xdp", frame{src: "198.18.0.1", port: port}.bytes())
		return r
	}
	if r := verdict(143); r != PassOtherPort {
		t.Errorf("port 143: %s", r)
	}
	for _, ports := range [][]uint16{{143, 993}, {143, 993}, {993}} {
		must(t, s.SetMailboxPorts(ports))
		for port, want := range map[uint16]bool{25: true, 587: true, 143: slices.Contains(ports, 143), 993: true} {
			if r := verdict(port); r.Drop() != want {
				t.Errorf("%v: port %d: %s", ports, port, r)
			}
		}
	}
	if err := s.SetMailboxPorts([]uint16{25}); err == nil || s.builder.opts.MailboxPorts[0] != 993 {
		t.Errorf("port 25 in two groups: %v, %v", err, s.builder.opts.MailboxPorts)
	}
	for _, unfiltered := range [][]uint16{{25}, {25, 465, 587, 993}, {587, 2525}, nil} {
		must(t, s.SetUnfilteredPorts(unfiltered))
		for _, port := range []uint16{25, 587, 993} {
			if got, want := verdict(port).Drop(), !slices.Contains(unfiltered, port); got != want {
				t.Errorf("unfiltered ports %v: port %d: drop = %v, want %v", unfiltered, port, got, want)
			}
		}
	}
}

func TestRemoveGenerationUnpinsStateFirst(t *testing.T) {
	dir := filepath.Join(t.TempDir(), generationDirName(1))
	must(t, os.Mkdir(dir, 0o700))
	for _, name := range slices.Concat(mapNames, slices.Collect(maps.Keys(programNames))) {
		if isPinned(name) {
			must(t, os.WriteFile(filepath.Join(dir, pinName(name)), nil, 0o600))
		}
	}
	defer func(hook func()) { testHookStep = hook }(testHookStep)
	testHookStep = func() {
		if _, err := os.Lstat(filepath.Join(dir, pinName(stateMap))); err == nil {
			t.Error("another pin was removed before state")
		}
	}
	must(t, removeGeneration(dir))
	if _, err := os.Lstat(dir); err == nil {
		t.Error("the directory remains")
	}
}
