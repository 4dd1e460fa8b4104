package bpf

import (
	"encoding/binary"
	"errors"
	"math"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// startPacketFlood makes the next packet try the short path of c/fast_drop.h.
func startPacketFlood(s *Shield) {
	atomic.StoreUint32(&s.admission.kernelState.PacketFloodUntil, math.MaxUint32)
	atomic.StoreUint32(&s.admission.kernelState.UseFastDrop, 1)
}

// addrWithDenseHash inverts the hash of c/dense_set.h. In a small set, the upper half of a hash selects the word.
func addrWithDenseHash(hash uint32) netip.Addr {
	const inverse = 0x0e8b2f51 // of the multiplier, modulo 2^32
	return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, hash*inverse)))
}

// The programs turn the short path on in a flood, and off for an unblocked source and when the flood ends.
func TestShortPathFollowsTraffic(t *testing.T) {
	hot, _ := newDropCounters(t, dropCountKinds["IPv4 address"])
	state := hot.shield.admission.kernelState
	flood := func() {
		eventually(t, "the short path is on", func() bool {
			state.SampleCount = floodDrops/SampleEvery - 2 // an emulator may be too slow for a whole flood
			hot.send(4 * SampleEvery)
			return state.UseFastDrop == 1
		})
	}

	flood()
	newXDPFixture(t, hot.shield).wantSYNVerdict(t, PassNotBlocked, "192.0.2.1")
	if state.UseFastDrop != 0 {
		t.Error("the short path is on after a packet that passed, want off")
	}

	flood()
	skipClockUnits(hot.shield, 2)
	hot.send(1)
	if state.UseFastDrop != 0 {
		t.Error("the short path is on after the flood, want off")
	}
}

// The set drops a member without the table, in each generation and after each renewal. It drops no similar address.
func TestDenseSetHoldsExactlyItsMembers(t *testing.T) {
	const hash = 0x12340100 // one of the similar hashes has the value of an empty lane
	member := clientPrefix(addrWithDenseHash(hash))
	s := openTestShield(t, Options{MaxExact: 1 << 18})
	must(t, s.Set(member, ScopeMX, noExpiry))
	pinToOneCPU(t) // none of its first drops is counted for the entry

	for _, step := range []struct {
		name string
		run  func()
	}{
		{"start", func() {}},
		{"larger set", func() { must(t, s.growTable(familyV4, 1<<18)) }},
		{"new CIDR index", func() { must(t, s.replaceCIDRIndexLocked()) }},
		{"restart", func() {
			s.Close()
			s = openTestShield(t, s.builder.opts)
		}},
		{"a year later", func() {
			skipClockUnits(s, 365*24*3600*2)
			runMaintenance(s)
		}},
	} {
		step.run()
		table, key := s.tables.gen.exactTable(member)
		line, slot, _ := table.find(key)
		stored := atomic.SwapUint64(&table.v4[line].Slot[slot], 0)

		filter := newXDPFixture(t, s)
		filter.isFlooded = true
		if got := filter.runProgram(t, "xdp", synPacket(member.Addr().String())); got != DropExact {
			t.Errorf("%s: the member gets %s, want %s", step.name, got, DropExact)
		}
		for bit := range 32 {
			filter.wantSYNVerdict(t, PassNotBlocked, addrWithDenseHash(hash^1<<bit).String())
		}
		table.v4[line].Slot[slot] = stored
	}
}

// A floodHistory applies random changes to a few sources, whose IPv4 addresses compete for one word of the dense set.
type floodHistory struct {
	t       *testing.T
	r       *rand.Rand
	filter  *verdictFixture
	offline *Pinned
	sources []netip.Addr
}

const (
	contestedWord = 0xabcd << 16
	trialPort     = 40001 // the source port of trial connections
)

// change applies one change, as the agent, mxshieldctl or time would, and returns its description.
func (h *floodHistory) change(isAgentAlive bool) string {
	s := h.filter.shield
	source := pick(h.r, h.sources...)
	client := clientPrefix(source)
	address := netip.PrefixFrom(source, source.BitLen())
	network := netip.PrefixFrom(source, client.Bits()-16).Masked()
	peer := netip.AddrPortFrom(source, trialPort)

	// The real clock must not end a block between two packets, so a block ends in the middle of a step of the skew.
	const step = 1000
	now, err := s.jiffies.currentUnit(s.tables.gen.state)
	must(h.t, err)
	until := s.jiffies.toWallTime(now+step/2+step*h.r.Uint32N(3), s.tables.clockOffset)

	name := pick(h.r, "end offline", "pass offline")
	if isAgentAlive {
		name = pick(h.r, "block", "block", "block", "block", "remove", "exception", "trial", "maintain", "wait")
	}
	switch name {
	case "block":
		prefix := pick(h.r, client, client, client, network)
		err = s.Set(prefix, pick(h.r, ScopeMX, ScopeSubmission), pick(h.r, until, noExpiry))
	case "remove":
		err = s.Remove(pick(h.r, client, address, network))
	case "exception":
		err = s.Set(address, scopeException, noExpiry)
	case "trial":
		err = s.AdmitTrial(peer, 25, pick(h.r, 0, 0, time.Hour))
	case "maintain":
		runMaintenance(s)
	case "wait":
		skipClockUnits(s, step)
	case "end offline":
		err = h.offline.End(client)
	case "pass offline":
		err = h.offline.Pass(address, noExpiry)
	}
	must(h.t, err)
	return name + " " + source.String()
}

// comparePaths sends the same packets in a flood and outside one. It returns the number of exact drops.
func (h *floodHistory) comparePaths(change string) (drops int) {
	for _, source := range h.sources {
		program := pick(h.r, "xdp", "tc")
		port := pick[uint16](h.r, 25, 25, 587)
		packet := frame{src: source.String(), port: port, flags: tcpACK}.bytes()
		tcp := ethHeaderLen + ipv4HeaderLen
		if source.Is6() {
			tcp = ethHeaderLen + ipv6HeaderLen
		}
		binary.BigEndian.PutUint16(packet[tcp:], pick[uint16](h.r, trialPort, 40002, 40003))

		startPacketFlood(h.filter.shield)
		got := h.filter.runProgram(h.t, program, packet)
		atomic.StoreUint32(&h.filter.shield.admission.kernelState.UseFastDrop, 0)
		want := h.filter.runProgram(h.t, program, packet)
		if got != want {
			h.t.Fatalf("after %q, %s gives %s to port %d %s in a flood, want %s", change, program, source, port, got, want)
		}
		if got == DropExact {
			drops++
		}
	}
	return drops
}

// After any history, the short path gives the verdicts of the plain one. Another writer changes the same word of the
// dense set meanwhile.
func TestShortPathMatchesPlainPath(t *testing.T) {
	seed := seeds.ForTest(t)
	h := &floodHistory{t: t, r: rand.New(rand.NewPCG(seed, 0))}
	h.filter = newVerdictFixtureWith(t, Options{Trials: true}, nil)
	s := h.filter.shield
	must(t, errors.Join(s.ActivateTrials(true), s.SuspendTrials()))

	for tag := range uint32(6) {
		h.sources = append(h.sources, addrWithDenseHash(contestedWord|tag))
	}
	for _, text := range []string{"0.0.0.0", "::1", "2001:db8::1", "2001:db8:0:80::1"} {
		h.sources = append(h.sources, netip.MustParseAddr(text))
	}

	neighbor := clientPrefix(addrWithDenseHash(contestedWord | 0xffff))
	stop := repeatInBackground(func() error {
		runtime.Gosched() // on one CPU, the test would otherwise wait a time slice for each lock
		return errors.Join(s.Set(neighbor, ScopeAll, noExpiry), s.Remove(neighbor))
	})
	defer func() { must(t, stop()) }()

	changes := 400
	if testenv.Long.IsMet() {
		changes = 10_000
	}
	drops := 0
	for range changes {
		drops += h.comparePaths(h.change(true))
	}
	if drops < changes {
		t.Errorf("%d packets were dropped by exact entries, want at least %d", drops, changes)
	}

	// The agent dies with a full set and a new lease.
	must(t, stop())
	runMaintenance(s)
	for _, source := range h.sources {
		must(t, s.Set(clientPrefix(source), ScopeMX, noExpiry))
	}
	var err error
	h.offline, err = OpenPinned(s.builder.opts.Pins)
	must(t, err)
	defer h.offline.Close()
	for range 20 {
		h.comparePaths(h.change(false))
	}
}

// With the agent dead, a block ends in its clock unit, whether that is before, at or after the end of the lease.
func TestBlockExpiresOnTimeInPacketFlood(t *testing.T) {
	s := openTestShield(t, Options{})
	filter := newXDPFixture(t, s)
	filter.isFlooded = true
	state := s.tables.gen.state
	lease := uint32(state.Strangers.DenseLease)

	for _, expiry := range []uint32{lease - 100, lease - 1, lease, lease + 1, lease + 100} {
		state.Skew = 0
		setPermanent(t, s, "198.18.0.1/32", ScopeMX)
		must(t, s.tables.set(netip.MustParsePrefix("198.18.0.1/32"), expiry<<timeShift|uint32(ScopeMX)))
		filter.wantSYNVerdict(t, DropExact, "198.18.0.1")

		now, err := s.jiffies.currentUnit(state)
		must(t, err)
		skipClockUnits(s, uint64(expiry-now))
		filter.wantSYNVerdict(t, PassExpired, "198.18.0.1")
	}
}
