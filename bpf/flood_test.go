package bpf

import (
	"encoding/binary"
	"errors"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// floodModel is the reference model for admission control. It computes the hash for each source and second
// independently, from the same inputs as the BPF program.
type floodModel struct {
	groups     map[uint8]*portGroupModel // settings by scope
	secret     uint64
	known      map[netip.Prefix]bool
	priorities map[netip.Prefix]shieldPriorityValue
	attempts   map[netip.Prefix][]uint64 // seconds in which each waiting client sent a SYN
}

type portGroupModel struct {
	until   uint64
	limits  [Priorities]AdmissionLimit
	favored int
}

func (m *floodModel) shouldDrop(source netip.Prefix, scope uint8, now, hz uint64) bool {
	group := m.groups[scope]
	if group == nil || now >= group.until || m.known[source] {
		return false
	}

	priority := PriorityNormal
	for _, p := range []netip.Prefix{networkPrefix(source), source} {
		if v := m.priorities[p]; now < v.Until {
			priority = Priority(v.Priority)
		}
	}

	limit := group.limits[priority]
	isRepeated := slices.Contains(m.attempts[source], now/hz)
	weight := m.recordAttempt(source, now/hz)
	mayPassAtOnce := !isRepeated || limit.Queue > 0
	if priority < PriorityNormal && mayPassAtOnce {
		weight = max(weight, 1)
	}

	drawn := float64(m.admissionHash(source, now/hz)) / (1 << 32)
	switch {
	case weight == 0 || limit.Retries == 0:
		return drawn >= min(limit.Share, group.limits[PriorityNormal].Share)
	case drawn < limit.Share*weight && group.favored < limit.Retries:
		group.favored++
		return false
	}
	return true
}

// recordAttempt returns the weight of a SYN: the sum of the weights of the seconds since the previous one.
func (m *floodModel) recordAttempt(source netip.Prefix, second uint64) (weight float64) {
	tries := m.attempts[source]
	if n := len(tries); n > 0 && second-tries[n-1] <= min(tries[n-1]-tries[0]+7, 128) {
		for waited := tries[n-1] - tries[0] + 1; waited <= second-tries[0]; waited++ {
			if waited <= 15 {
				weight += float64(2*waited + 1)
			} else {
				weight += 8
			}
		}
	} else {
		tries = nil
	}

	if m.attempts == nil {
		m.attempts = map[netip.Prefix][]uint64{}
	}
	m.attempts[source] = append(tries, second)
	return weight
}

func (m *floodModel) admissionHash(source netip.Prefix, second uint64) uint32 {
	b := append(source.Addr().AsSlice(), make([]byte, 8)...)
	number := binary.LittleEndian.Uint64(b)
	family := uint64(0)
	if source.Addr().Is6() {
		family = 1
	}
	return uint32(splitMix(splitMix(number^m.secret)+2*second+family) >> 32)
}

func splitMix(x uint64) uint64 {
	for _, step := range []struct{ shift, factor uint64 }{{30, 0xbf58476d1ce4e5b9}, {27, 0x94d049bb133111eb}, {31, 1}} {
		x ^= x >> step.shift
		x *= step.factor
	}
	return x
}

// admitMX enables admission control for the MX ports, in both the shield and the model.
func (f *admissionFixture) admitMX(t testing.TB, share float64, d time.Duration) {
	t.Helper()
	must(t, f.shield.Admit(ScopeMX, share, 1, time.Now().Add(d))) // the queue limit is never reached
	limit := AdmissionLimit{Share: share, Queue: 1, Retries: math.MaxInt}
	f.syncFloodModel(ScopeMX, [Priorities]AdmissionLimit{limit, limit, limit})
}

// admitByPriority sets the limits of a port group, in both the shield and the model.
func (f *admissionFixture) admitByPriority(
	t testing.TB, scope uint8, limits [Priorities]AdmissionLimit, d time.Duration,
) {
	t.Helper()
	must(t, f.shield.AdmitByPriority(scope, limits, time.Now().Add(d)))
	f.syncFloodModel(scope, limits)
}

// admitSubmission enables admission control for the submission ports, in both the shield and the model.
func (f *admissionFixture) admitSubmission(t testing.TB, share float64, d time.Duration) {
	t.Helper()
	must(t, f.shield.Admit(ScopeSubmission, share, 0, time.Now().Add(d)))
	limit := AdmissionLimit{Share: share}
	f.syncFloodModel(ScopeSubmission, [Priorities]AdmissionLimit{limit, limit, limit})
}

func (f *admissionFixture) syncFloodModel(scope uint8, limits [Priorities]AdmissionLimit) {
	control := &f.shield.tables.gen.state.Strangers
	model := &f.model.flood
	if secret := atomic.LoadUint64(&control.Secret); secret != model.secret {
		model.secret = secret
		model.attempts = nil
	}

	until := &control.Mx.Until
	if scope == ScopeSubmission {
		until = &control.Submission.Until
	}
	if model.groups == nil {
		model.groups = map[uint8]*portGroupModel{}
	}
	model.groups[scope] = &portGroupModel{until: atomic.LoadUint64(until), limits: limits}
}

func (f *admissionFixture) setKnownSenders(t testing.TB, list ...string) {
	t.Helper()
	var addrs []netip.Addr
	f.model.flood.known = map[netip.Prefix]bool{}
	for _, s := range list {
		a := netip.MustParseAddr(s)
		addrs = append(addrs, a)
		f.model.flood.known[clientPrefix(a)] = true
	}
	must(t, f.shield.SetKnownSenders(addrs))
}

func networkPrefix(source netip.Prefix) netip.Prefix {
	return netip.PrefixFrom(source.Addr(), source.Bits()*3/4).Masked()
}

// penalize penalizes a source or a network, in both the shield and the model.
func (f *admissionFixture) penalize(t testing.TB, p netip.Prefix, d time.Duration) {
	t.Helper()
	must(t, f.shield.Penalize(p, time.Now().Add(d)))
	f.syncPriority(t, p, PriorityLow)
}

func (f *admissionFixture) setPriority(t testing.TB, p netip.Prefix, priority Priority, d time.Duration) {
	t.Helper()
	must(t, f.shield.SetPriority(p, priority, time.Now().Add(d)))
	f.syncPriority(t, p, priority)
}

func (f *admissionFixture) syncPriority(t testing.TB, p netip.Prefix, priority Priority) {
	t.Helper()
	key, err := priorityKey(p)
	must(t, err)
	var v shieldPriorityValue
	must(t, f.shield.admission.maps[shieldMapPriorities].Lookup(&key, &v))

	m := &f.model.flood
	if m.priorities == nil {
		m.priorities = map[netip.Prefix]shieldPriorityValue{}
	}
	m.priorities[p] = shieldPriorityValue{Until: v.Until, Priority: uint32(priority)}
}

// A penalized source is dropped during a flood even if all others are admitted, until its penalty expires or is
// removed.
func TestPenalizedSourceIsNotAdmitted(t *testing.T) {
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	const almostAll = 1 - 1e-9
	prefix := netip.MustParsePrefix
	filter.penalize(t, prefix("192.0.2.1/32"), time.Minute)
	filter.penalize(t, prefix("2001:db8:1::/64"), time.Hour)
	filter.penalize(t, prefix("198.51.100.0/24"), time.Hour)
	filter.penalize(t, prefix("2001:db8:2::/48"), time.Hour)
	filter.expect(t, PassNotBlocked, synPacket("192.0.2.1"))

	filter.admitMX(t, almostAll, 5*time.Second)
	for source, want := range map[string]Reason{
		"192.0.2.1": DropStranger, "192.0.2.2": PassNotBlocked,
		"198.51.100.7": DropStranger, "198.51.101.7": PassNotBlocked,
		"2001:db8:1::ff": DropStranger, "2001:db8:1:1::1": PassNotBlocked,
		"2001:db8:2:ffff::1": DropStranger, "2001:db8:3::1": PassNotBlocked,
	} {
		filter.expect(t, want, synPacket(source))
	}

	// A known sender is admitted despite its penalty.
	filter.setKnownSenders(t, "192.0.2.1")
	filter.expect(t, PassNotBlocked, synPacket("192.0.2.1"))
	filter.setKnownSenders(t)

	// The shortest penalty expires.
	filter.advanceClock(61 * filter.model.hz)
	filter.admitMX(t, almostAll, 5*time.Second)
	filter.expect(t, PassNotBlocked, synPacket("192.0.2.1"))
	filter.expect(t, DropStranger, synPacket("2001:db8:1::1"))

	must(t, filter.shield.RemovePenalties(prefixes("2001:db8:1::/64", "198.51.100.0/24", "192.0.2.3/32")))
	filter.model.flood.priorities = nil
	filter.expect(t, PassNotBlocked, synPacket("2001:db8:1::1"))
	filter.expect(t, PassNotBlocked, synPacket("198.51.100.7"))
}

// With a share of 0, exactly the SYNs of unknown clients are dropped.
func TestZeroAdmissionRateDropsOnlyUnknownClients(t *testing.T) {
	for _, name := range []string{"xdp", "tc", "ip"} {
		t.Run(name, func(t *testing.T) {
			filter := newAdmissionFixture(t, Options{Flood: true}, testRules).onlyProgram(name)
			filter.expect(t, PassNotBlocked, synPacket("192.0.2.1"))

			filter.setKnownSenders(t, "192.0.2.7", "2001:db8:7::1")
			filter.setAllowlist(t, "203.0.113.0/24")
			filter.admitMX(t, 0, 5*time.Second)
			const unknownClient = "192.0.2.1"
			filter.expect(t, DropStranger, synPacket(unknownClient))
			filter.expect(t, DropStranger, synPacket("2001:db8:8::1"))
			filter.expect(t, PassNotBlocked, synPacket("192.0.2.7"))
			filter.expect(t, PassNotBlocked, synPacket("2001:db8:7::ff")) // same /64 as a known sender
			filter.expect(t, PassNotBlocked, synPacket("203.0.113.9"))
			filter.expect(t, PassNotBlocked, frame{src: unknownClient, port: 587}.bytes())
			filter.expect(t, PassOtherPort, frame{src: unknownClient, port: 443}.bytes())
			filter.expect(t, PassNotBlocked, frame{src: unknownClient, port: 25, flags: tcpACK}.bytes()) // open session
			filter.expect(t, DropExact, synPacket("198.18.0.2"))

			filter.setKnownSenders(t, unknownClient)
			filter.expect(t, PassNotBlocked, synPacket(unknownClient))
			filter.expect(t, DropStranger, synPacket("192.0.2.7"))

			filter.admitMX(t, 1, 0)
			filter.admitSubmission(t, 0, 5*time.Second)
			filter.expect(t, PassNotBlocked, synPacket("192.0.2.7"))
			filter.expect(t, DropStranger, frame{src: "192.0.2.7", port: 587}.bytes())
			filter.expect(t, PassNotBlocked, frame{src: unknownClient, port: 587}.bytes()) // now a known sender
			filter.admitSubmission(t, 1, 0)
			filter.expect(t, PassNotBlocked, frame{src: "192.0.2.7", port: 587}.bytes())
		})
	}
}

// The configured share of sources is admitted each second. The probability grows with each retransmission.
func TestAdmissionProbabilityGrowsWithRetries(t *testing.T) {
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	const sources, share0 = 2000, 1. / 100
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	waiting := make([]string, sources)
	for i := range waiting {
		waiting[i] = netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}).String()
		if i%2 == 0 {
			addr := [16]byte{0x20, 1, 0xd, 0xb8, 5: byte(i >> 8), 7: byte(i), 15: byte(r.Uint32())}
			waiting[i] = netip.AddrFrom16(addr).String()
		}
	}

	for i, after := range []uint64{0, 1, 2, 4, 8} { // retransmissions after 1, 3, 7 and 15 seconds
		share := min(share0*[]float64{1, 3, 12, 48, 192}[i], 1)
		filter.advanceClock(after * filter.model.hz)
		filter.admitMX(t, share0, 5*time.Second)
		var still []string
		for _, a := range waiting {
			if filter.check(t, synPacket(a)) == DropStranger {
				still = append(still, a)
			}
		}

		n := float64(len(waiting))
		passed := n - float64(len(still))
		sigma := math.Sqrt(n * share * (1 - share))
		if math.Abs(passed-n*share) > 5*sigma {
			t.Errorf("after %d s more %.0f of %.0f passed, want a share of %g", after, passed, n, share)
		}
		waiting = still
	}
}

// Random packets at random times must match the reference model, with admission control, rate limits and delay
// combined.
func TestFloodAdmissionMatchesModel(t *testing.T) {
	opts := Options{Flood: true, SYNPerSource: 2, Hold: true, HoldBudget: 1, Exempt: testExempt}
	filter := newAdmissionFixture(t, opts, testRules)
	filter.setAllowlist(t, "192.0.2.1/32", "2001:db8:1::/48")
	filter.setKnownSenders(t, "192.0.2.2", "2001:db8:2::1")

	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	seen := map[Reason]int{}
	n := 4000
	if testenv.Long.IsMet() {
		n = 200_000
	}
	for i := 0; i < n && !t.Failed(); i++ {
		switch r.IntN(20) {
		case 0:
			filter.advanceClock(r.Uint64N(3 * filter.model.hz))
		case 1:
			filter.admitMX(t, float64(r.IntN(5))/4, time.Duration(r.IntN(5))*time.Second)
		case 2:
			filter.admitSubmission(t, float64(r.IntN(5))/4, time.Duration(r.IntN(5))*time.Second)
		case 3:
			p := clientPrefix(netip.MustParseAddr(testSources[r.IntN(len(testSources))]))
			if r.IntN(2) == 0 {
				p = networkPrefix(p)
			}
			filter.setPriority(t, p, Priority(r.IntN(Priorities)), time.Duration(r.IntN(5))*time.Second)
		case 4:
			var limits [Priorities]AdmissionLimit
			for p := range limits {
				limits[p] = AdmissionLimit{Share: []float64{0, 1. / 64, 1. / 8, 1}[r.IntN(4)], Retries: r.IntN(3)}
			}
			filter.admitByPriority(t, ScopeMX, limits, time.Duration(r.IntN(10))*time.Second)
		}
		seen[filter.check(t, randomMailPacket(r))]++
	}

	t.Logf("%d packets: %v", n, seen)
	for _, reason := range []Reason{DropStranger, PassNotBlocked, DropExact} {
		if seen[reason] == 0 {
			t.Errorf("no packet had the reason %s", reason)
		}
	}
}

// Admission control lasts until the given time, for at most ten seconds, and survives a new generation. It does not
// survive a restart of the agent.
func TestAdmissionControlExpires(t *testing.T) {
	pins := testPins(t)
	filter := newAdmissionFixture(t, Options{Flood: true, Pins: pins}, nil).onlyProgram("xdp")
	hz := filter.model.hz
	const unknownClient = "192.0.2.1"

	filter.admitMX(t, 0, time.Hour)
	if ahead := filter.model.flood.groups[ScopeMX].until - filter.model.now; ahead < 9*hz || ahead > 10*hz+1 {
		t.Errorf("admission control lasts %d jiffies at HZ %d, want ten seconds", ahead, hz)
	}

	filter.admitMX(t, 0, 5*time.Second)
	filter.expect(t, DropStranger, synPacket(unknownClient))
	must(t, filter.shield.growTable(true, 0))
	filter.progs["xdp"] = xdpProgram(filter.shield)
	filter.expect(t, DropStranger, synPacket(unknownClient))

	filter.advanceClock(5*hz + 2) // lets the setting expire
	filter.expect(t, PassNotBlocked, synPacket(unknownClient))

	// A share of 1, or a time in the past, ends it at once.
	for _, end := range []func(){
		func() { filter.admitMX(t, 1, 5*time.Second) },
		func() { filter.admitMX(t, 0, -time.Second) },
	} {
		filter.admitMX(t, 0, 5*time.Second)
		filter.expect(t, DropStranger, synPacket(unknownClient))
		end()
		filter.expect(t, PassNotBlocked, synPacket(unknownClient))
	}

	filter.admitMX(t, 0, 5*time.Second)
	filter.shield.Close()
	for _, opts := range []Options{{Flood: true, Pins: pins}, {Pins: pins}} {
		s := openTestShield(t, opts)
		s.admission.freeze(filter.model.now)
		if got, _ := fixtureFor(t, s).run(t, "xdp", synPacket(unknownClient)); got != PassNotBlocked {
			t.Errorf("SYN after a restart: got %s, want %s", got, PassNotBlocked)
		}
		s.Close()
	}
}

func TestAdmissionControlRejectsInvalidArguments(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	s := openTestShield(t, Options{Flood: true})
	for _, share := range []float64{-0.1, 1.1, math.NaN()} {
		if s.AdmitMX(share, time.Now().Add(time.Second)) == nil {
			t.Errorf("AdmitMX(%g) succeeded, want an error", share)
		}
	}

	many := make([]netip.Addr, KnownSenders+1)
	for i := range many {
		many[i] = netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, 10<<24+uint32(i))))
	}
	err := s.SetKnownSenders(many)
	if !errors.Is(err, ErrFull) {
		t.Errorf("SetKnownSenders with too many addresses: %v, want ErrFull", err)
	}
	if hinted, ok := errors.AsType[*HintError](err); !ok || strings.Contains(hinted.Hint, "block") {
		t.Errorf("got %v with %+v, want a hint that is not about blocks", err, hinted)
	}
	must(t, s.SetKnownSenders(many[:10]))

	if s.Admit(ScopeAll, 0.5, 0, time.Now().Add(time.Second)) == nil {
		t.Error("Admit succeeded with ScopeAll, want an error")
	}
	if s.Admit(ScopeMX, 0.5, -1, time.Now().Add(time.Second)) == nil {
		t.Error("Admit succeeded with a negative queue limit, want an error")
	}

	if s.Penalize(netip.PrefixFrom(many[0], 25), time.Now()) == nil {
		t.Error("Penalize succeeded with a /25, want an error")
	}
	for i := range maxPriorities + 1 {
		err := s.Penalize(netip.PrefixFrom(many[i], 32), time.Now().Add(time.Hour))
		if errors.Is(err, ErrFull) != (i == maxPriorities) {
			t.Fatalf("Penalize number %d: %v, want ErrFull only for number %d", i, err, maxPriorities)
		}
	}

	off := openTestShield(t, Options{})
	for method, err := range map[string]error{
		"AdmitMX":         off.AdmitMX(0.5, time.Now().Add(time.Second)),
		"SetKnownSenders": off.SetKnownSenders(nil),
		"Penalize":        off.Penalize(netip.PrefixFrom(many[0], 32), time.Now()),
	} {
		if err == nil {
			t.Errorf("%s succeeded without Options.Flood, want an error", method)
		}
	}
}

// Known senders can be added and removed individually, and a full map is replaced by a larger one.
func TestKnownSenderMapGrows(t *testing.T) {
	filter := newAdmissionFixture(t, Options{Flood: true}, nil).onlyProgram("xdp")
	s := filter.shield
	if err := s.ChangeKnownSenders(nil, nil); !errors.Is(err, ErrFull) {
		t.Errorf("ChangeKnownSenders before SetKnownSenders: %v, want ErrFull", err)
	}

	filter.admitMX(t, 0, 5*time.Second)
	filter.expect(t, DropStranger, synPacket("192.0.2.1"))
	all := []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	must(t, s.SetKnownSenders(all))
	filter.model.flood.known = map[netip.Prefix]bool{clientPrefix(all[0]): true}
	filter.expect(t, PassNotBlocked, synPacket("192.0.2.1"))

	for i := range 3 * minSenderMapSize {
		a := netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, 10<<24+uint32(i))))
		all = append(all, a)
		filter.model.flood.known[clientPrefix(a)] = true
		err := s.ChangeKnownSenders(nil, all[len(all)-1:])
		if errors.Is(err, ErrFull) {
			err = s.SetKnownSenders(all)
		}
		must(t, err)
	}

	for _, i := range []int{0, 1, minSenderMapSize, 3 * minSenderMapSize} {
		filter.expect(t, PassNotBlocked, synPacket(all[i].String()))
	}

	must(t, s.ChangeKnownSenders(all[:2], all[1:2]))
	delete(filter.model.flood.known, clientPrefix(all[0]))
	filter.expect(t, DropStranger, synPacket("192.0.2.1"))
	filter.expect(t, PassNotBlocked, synPacket(all[1].String()))
}
