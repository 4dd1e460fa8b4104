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

	"github.com/cilium/ebpf"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// startPacketFlood makes the next packet try the short path of c/fast_drop.h.
func startPacketFlood(s *Shield) {
	atomic.StoreUint32(&s.admission.kernelState.PacketFloodUntil, math.MaxUint32)
	atomic.StoreUint32(&s.admission.kernelState.UseFastDrop, 1)
}

func stopAdmissionClock(t *testing.T, s *Shield) {
	now, err := s.admission.nowJiffies()
	must(t, err)
	s.admission.kernelState.Frozen = now
}

// addrWithDenseHash inverts the hash of c/dense_set.h. In a small set, the upper half of a hash selects the word.
func addrWithDenseHash(hash uint32) netip.Addr {
	const inverse = 0x0e8b2f51 // of the multiplier, modulo 2^32
	return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, hash*inverse)))
}

// In a flood, the short path follows the majority of the drops. It ends with the flood.
func TestShortPathFollowsTraffic(t *testing.T) {
	t.Parallel()
	const blocked = "198.18.0.1"
	s := openTestShield(t, Options{})
	setPermanent(t, s, blocked+"/32", ScopeMX)
	setPermanent(t, s, "198.19.0.0/24", ScopeMX)
	setPermanent(t, s, "2001:db8:1::/48", ScopeMX)
	pinToOneCPU(t) // the samples are then evenly spaced
	state := s.admission.kernelState
	state.PacketFloodUntil = math.MaxUint32 // an emulator may be too slow for a real flood

	send := func(packet []byte, samples uint32) {
		state.SampleCount = 0 // the programs would otherwise set the end of the flood
		_, err := xdpProgram(s).Run(&ebpf.RunOptions{Data: packet, Repeat: samples * SampleEvery})
		must(t, err)
	}
	wantShortPath := func(want bool, after string) {
		t.Helper()
		if got := state.UseFastDrop == 1; got != want {
			t.Errorf("after %s, the short path is on: %t, want %t", after, got, want)
		}
	}

	for name, packet := range map[string][]byte{
		"an unblocked IPv4 source": synPacket("192.0.2.1"),
		"an unblocked IPv6 source": synPacket("2001:db8::1"),
		"another mail port":        frame{src: blocked, port: 587, flags: tcpSYN}.bytes(),
		"a blocked IPv4 network":   synPacket("198.19.0.1"),
		"a blocked IPv6 network":   synPacket("2001:db8:1::1"),
	} {
		send(synPacket(blocked), 12)
		send(packet, 4)
		wantShortPath(true, "some packets of "+name)
	}

	send(synPacket("198.19.0.1"), 12)
	send(synPacket(blocked), 4)
	wantShortPath(false, "a flood that is mostly from a network")

	send(synPacket(blocked), 12)
	state.PacketFloodUntil = 0
	newXDPFixture(t, s).wantSYNVerdict(t, PassNotBlocked, "192.0.2.1")
	wantShortPath(false, "the flood")
}

// The SMTP responder examines only a limited share of a flood, and its connections continue.
func TestResponderKeepsShortPath(t *testing.T) {
	t.Parallel()
	const packets = 3 * trialCheckBurst
	peer := netip.AddrPortFrom(netip.MustParseAddr("198.18.0.2"), trialPort)
	s := openTestShield(t, Options{Answers: true})
	setPermanent(t, s, "198.18.0.1/32", ScopeMX)
	setPermanent(t, s, "198.18.0.2/32", ScopeMX)
	stopAdmissionClock(t, s)
	must(t, errors.Join(s.Answering(time.Now().Add(time.Minute)), s.Prolong(peer, time.Minute, time.Hour)))

	startPacketFlood(s)
	_, err := xdpProgram(s).Run(&ebpf.RunOptions{Data: synPacket("198.18.0.1"), Repeat: packets})
	must(t, err)

	var perCPU []uint32
	must(t, s.tables.gen.maps[shieldMapFloodDrops].Lookup(uint32(0), &perCPU))
	var plainDrops uint32
	for _, n := range perCPU {
		plainDrops += n
	}
	if plainDrops > trialCheckBurst+1 {
		t.Errorf("%d of %d packets took the plain path, want at most %d", plainDrops, packets, trialCheckBurst+1)
	}
	if got := newXDPFixture(t, s).runProgram(t, "xdp", ackPacket(peer, 25)); got != PassAnswered {
		t.Errorf("the connection to the responder gets %s, want %s", got, PassAnswered)
	}
}

// ackPacket returns a segment of the connection from peer to a local port.
func ackPacket(peer netip.AddrPort, port uint16) []byte {
	packet := frame{src: peer.Addr().String(), port: port, flags: tcpACK}.bytes()
	binary.BigEndian.PutUint16(packet[len(packet)-tcpHeaderLen:], peer.Port())
	return packet
}

// The set drops a member without the table, in each generation and after each renewal. It drops no similar address.
func TestDenseSetHoldsExactlyItsMembers(t *testing.T) {
	t.Parallel()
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
	trialPort     = 40001 // the source port of trial connections, and of those to the SMTP responder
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
		name = pick(h.r, "block", "block", "block", "block", "remove", "exception", "maintain", "wait",
			"trial", "reject message", "heartbeat")
	}
	switch name {
	case "block":
		prefix := pick(h.r, client, client, client, network)
		err = s.Set(prefix, pick(h.r, ScopeMX, ScopeSubmission, ScopeAll), pick(h.r, until, noExpiry))
	case "remove":
		err = s.Remove(pick(h.r, client, address, network))
	case "exception":
		err = s.Set(address, scopeException, noExpiry)
	case "trial":
		err = s.AdmitTrial(peer, 25, pick(h.r, 0, 0, time.Hour))
	case "reject message":
		err = s.Prolong(peer, pick(h.r, 0, time.Hour), time.Hour)
	case "heartbeat":
		err = s.Answering(time.Now().Add(pick(h.r, 0, time.Minute, time.Minute)))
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
	state := h.filter.shield.admission.kernelState
	for _, source := range h.sources {
		program := pick(h.r, "xdp", "tc")
		port := pick[uint16](h.r, 25, 25, 25, 587, 143)
		packet := ackPacket(netip.AddrPortFrom(source, pick[uint16](h.r, trialPort, 40002, 40003)), port)

		startPacketFlood(h.filter.shield)
		state.NextTrialCheck = math.MaxUint64 // the flood has used up the checks of unmarked packets
		got := h.filter.runProgram(h.t, program, packet)
		if got != DropCIDR && state.UseFastDrop != 1 { // networks may have the majority
			h.t.Fatalf("after %q, the short path is off after %s for %s, want on", change, got, source)
		}

		state.UseFastDrop = 0
		state.NextTrialCheck = 0
		state.TrialChecks = 0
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
	t.Parallel()
	seed := seeds.ForTest(t)
	h := &floodHistory{t: t, r: rand.New(rand.NewPCG(seed, 0))}
	h.filter = newVerdictFixtureWith(t, Options{Trials: true, Answers: true}, nil)
	s := h.filter.shield
	stopAdmissionClock(t, s) // no heartbeat ends between two packets
	must(t, errors.Join(s.ActivateTrials(true), s.SuspendTrials()))

	for tag := range uint32(6) {
		h.sources = append(h.sources, addrWithDenseHash(contestedWord|tag))
	}
	for _, text := range []string{"0.0.0.0", "198.18.0.1", "::1", "2001:db8::1", "2001:db8:0:80::1"} {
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
	t.Parallel()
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
