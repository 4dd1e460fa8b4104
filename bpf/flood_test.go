package bpf

import (
	"encoding/binary"
	"errors"
	"math"
	"math/rand/v2"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/seeds"
)

// strangersModel is the reference for the share of strangers that is let in. Its luck is a draw of its own for each source
// and second, made of the same numbers.
type strangersModel struct {
	doors   map[uint8]doorModel // by scope
	secret  uint64
	known   map[netip.Prefix]bool
	unlucky map[netip.Prefix]uint64   // until when
	waits   map[netip.Prefix][]uint64 // when each of those who wait tried
}

type doorModel struct {
	until uint64
	share uint32
	queue uint32
}

func (m *strangersModel) wait(source netip.Prefix, scope uint8, now, hz uint64) bool {
	door := m.doors[scope]
	if now >= door.until {
		return false
	}
	if now < m.unlucky[source] || now < m.unlucky[networkModel(source)] {
		return !m.known[source]
	}
	tries := m.waits[source]
	if n := len(tries); n > 0 && now-tries[n-1] > tries[n-1]-tries[0]+2*hz {
		tries = nil
	}
	waited := uint64(1)
	if len(tries) > 0 && door.queue > 0 {
		waited = min(1+(now-tries[0])/hz, 255)
	}
	if uint64(m.luck(source, now/hz)) < uint64(door.share)*waited*waited {
		if door.queue > 0 {
			delete(m.waits, source)
		}
		return false
	}
	if m.known[source] || door.queue == 0 {
		return !m.known[source]
	}
	if m.waits == nil {
		m.waits = map[netip.Prefix][]uint64{}
	}
	m.waits[source] = append(tries, now)
	return true
}

func (m *strangersModel) luck(source netip.Prefix, second uint64) uint32 {
	b := append(source.Addr().AsSlice(), make([]byte, 8)...)
	number, family := binary.LittleEndian.Uint64(b), uint64(0)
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

// letIn keeps strangers waiting, in the shield and in the model.
func (l *admitLab) letIn(t testing.TB, share float64, d time.Duration) {
	t.Helper()
	must(t, l.shield.LetInAt(ScopeMX, share, 1, time.Now().Add(d))) // nobody waits here
	l.readStrangers()
}

// letInUsers does the same at the submission ports.
func (l *admitLab) letInUsers(t testing.TB, share float64, d time.Duration) {
	t.Helper()
	must(t, l.shield.LetInAt(ScopeSubmission, share, 0, time.Now().Add(d)))
	l.readStrangers()
}

func (l *admitLab) readStrangers() {
	st, m := &l.shield.tables.gen.state.Strangers, &l.model.strangers
	m.secret = atomic.LoadUint64(&st.Secret)
	m.doors = map[uint8]doorModel{
		ScopeMX:         {atomic.LoadUint64(&st.Mx.Until), atomic.LoadUint32(&st.Mx.Share), atomic.LoadUint32(&st.Mx.Queue)},
		ScopeSubmission: {atomic.LoadUint64(&st.Submission.Until), atomic.LoadUint32(&st.Submission.Share), 0},
	}
}

func (l *admitLab) know(t testing.TB, list ...string) {
	t.Helper()
	var addrs []netip.Addr
	l.model.strangers.known = map[netip.Prefix]bool{}
	for _, s := range list {
		a := netip.MustParseAddr(s)
		addrs = append(addrs, a)
		l.model.strangers.known[sourceModel(a)] = true
	}
	must(t, l.shield.SetKnownSenders(addrs))
}

func networkModel(source netip.Prefix) netip.Prefix {
	return netip.PrefixFrom(source.Addr(), source.Bits()*3/4).Masked()
}

// takeLuck lets a source or a network wait, whatever the share.
func (l *admitLab) takeLuck(t testing.TB, p netip.Prefix, d time.Duration) {
	t.Helper()
	m := &l.model.strangers
	must(t, l.shield.Penalize(p, time.Now().Add(d)))
	if m.unlucky == nil {
		m.unlucky = map[netip.Prefix]uint64{}
	}
	key, err := unluckyKey(p)
	must(t, err)
	var until uint64
	must(t, l.shield.admission.maps[shieldMapUnlucky].Lookup(&key, &until))
	m.unlucky[p] = until
}

// Who has no luck waits also when all others are let in, until his time is over, he gets his luck back, or the flood ends.
func TestNoLuck(t *testing.T) {
	l := newAdmitLab(t, Options{Flood: true}, nil).only("xdp")
	const almostAll = 1 - 1e-9
	prefix := netip.MustParsePrefix
	l.takeLuck(t, prefix("192.0.2.1/32"), time.Minute)
	l.takeLuck(t, prefix("2001:db8:1::/64"), time.Hour)
	l.takeLuck(t, prefix("198.51.100.0/24"), time.Hour)
	l.takeLuck(t, prefix("2001:db8:2::/48"), time.Hour)
	l.expect(t, PassNotBlocked, syn("192.0.2.1"))
	l.letIn(t, almostAll, 5*time.Second)
	for source, want := range map[string]Reason{
		"192.0.2.1": DropStranger, "192.0.2.2": PassNotBlocked, "198.51.100.7": DropStranger, "198.51.101.7": PassNotBlocked,
		"2001:db8:1::ff": DropStranger, "2001:db8:1:1::1": PassNotBlocked, "2001:db8:2:ffff::1": DropStranger, "2001:db8:3::1": PassNotBlocked,
	} {
		l.expect(t, want, syn(source))
	}
	l.know(t, "192.0.2.1")
	l.expect(t, PassNotBlocked, syn("192.0.2.1"))
	l.know(t)
	l.sleep(61 * l.model.hz)
	l.letIn(t, almostAll, 5*time.Second)
	l.expect(t, PassNotBlocked, syn("192.0.2.1"))
	l.expect(t, DropStranger, syn("2001:db8:1::1"))
	must(t, l.shield.Forgive([]netip.Prefix{prefix("2001:db8:1::/64"), prefix("198.51.100.0/24"), prefix("192.0.2.3/32")}))
	l.model.strangers.unlucky = nil
	l.expect(t, PassNotBlocked, syn("2001:db8:1::1"))
	l.expect(t, PassNotBlocked, syn("198.51.100.7"))
}

// With a share of 0 all strangers wait, and nobody else does.
func TestOnlyStrangersWait(t *testing.T) {
	for _, name := range []string{"xdp", "tc", "ip"} {
		t.Run(name, func(t *testing.T) {
			l := newAdmitLab(t, Options{Flood: true}, labRules).only(name)
			l.expect(t, PassNotBlocked, syn("192.0.2.1"))
			l.know(t, "192.0.2.7", "2001:db8:7::1")
			l.allow(t, "203.0.113.0/24")
			l.letIn(t, 0, 5*time.Second)
			const stranger = "192.0.2.1"
			l.expect(t, DropStranger, syn(stranger))
			l.expect(t, DropStranger, syn("2001:db8:8::1"))
			l.expect(t, PassNotBlocked, syn("192.0.2.7"))
			l.expect(t, PassNotBlocked, syn("2001:db8:7::ff")) // the same /64
			l.expect(t, PassNotBlocked, syn("203.0.113.9"))
			l.expect(t, PassNotBlocked, frame{src: stranger, port: 587}.bytes())
			l.expect(t, PassOtherPort, frame{src: stranger, port: 443}.bytes())
			l.expect(t, PassNotBlocked, frame{src: stranger, port: 25, flags: tcpACK}.bytes()) // its open session
			l.expect(t, DropExact, syn("198.18.0.2"))
			l.know(t, stranger)
			l.expect(t, PassNotBlocked, syn(stranger))
			l.expect(t, DropStranger, syn("192.0.2.7"))

			l.letIn(t, 1, 0)
			l.letInUsers(t, 0, 5*time.Second)
			l.expect(t, PassNotBlocked, syn("192.0.2.7"))
			l.expect(t, DropStranger, frame{src: "192.0.2.7", port: 587}.bytes())
			l.expect(t, PassNotBlocked, frame{src: stranger, port: 587}.bytes()) // is known
			l.letInUsers(t, 1, 0)
			l.expect(t, PassNotBlocked, frame{src: "192.0.2.7", port: 587}.bytes())
		})
	}
}

// In each second the share of all sources passes. Who waits now has more luck with each SYN that TCP sends again, and after 7 s nobody waits.
func TestLuckIsFair(t *testing.T) {
	l := newAdmitLab(t, Options{Flood: true}, nil).only("xdp")
	const sources, share0 = 2000, 1. / 50
	r := rand.New(rand.NewPCG(seeds.Of(t), 0))
	waiting := make([]string, sources)
	for i := range waiting {
		waiting[i] = netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}).String()
		if i%2 == 0 {
			waiting[i] = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 5: byte(i >> 8), 7: byte(i), 15: byte(r.Uint32())}).String()
		}
	}
	waited := uint64(0)
	for _, after := range []uint64{0, 1, 2, 4} { // after 1, 3 and 7 seconds
		waited += after
		share := min(share0*float64((1+waited)*(1+waited)), 1)
		l.sleep(after * l.model.hz)
		l.letIn(t, share0, 5*time.Second)
		var still []string
		for _, a := range waiting {
			if l.check(t, syn(a)) == DropStranger {
				still = append(still, a)
			}
		}
		n := float64(len(waiting))
		if in, sigma := n-float64(len(still)), math.Sqrt(n*share*(1-share)); math.Abs(in-n*share) > 5*sigma {
			t.Errorf("after %d s more %.0f of %.0f passed, want a share of %g", after, in, n, share)
		}
		waiting = still
	}
}

// Random packets at random times against the reference, together with the limits and the hold.
func TestStrangersRandom(t *testing.T) {
	l := newAdmitLab(t, Options{Flood: true, SYNPerSource: 2, Hold: true, HoldBudget: 1, Exempt: labExempt}, labRules)
	l.allow(t, "192.0.2.1/32", "2001:db8:1::/48")
	l.know(t, "192.0.2.2", "2001:db8:2::1")
	r := rand.New(rand.NewPCG(seeds.Of(t), 0))
	seen := map[Reason]int{}
	n := 4000
	if long() {
		n = 200_000
	}
	for i := 0; i < n && !t.Failed(); i++ {
		switch r.IntN(20) {
		case 0:
			l.sleep(r.Uint64N(3 * l.model.hz))
		case 1:
			l.letIn(t, float64(r.IntN(5))/4, time.Duration(r.IntN(5))*time.Second)
		case 2:
			l.letInUsers(t, float64(r.IntN(5))/4, time.Duration(r.IntN(5))*time.Second)
		case 3:
			p := sourceModel(netip.MustParseAddr(labSources[r.IntN(len(labSources))]))
			if r.IntN(2) == 0 {
				p = networkModel(p)
			}
			l.takeLuck(t, p, time.Duration(r.IntN(5))*time.Second)
		}
		pkt := mutant(r)
		if r.IntN(2) == 0 {
			pkt = frame{src: labSources[r.IntN(len(labSources))], port: 25, flags: []byte{tcpSYN, tcpACK}[r.IntN(2)]}.bytes()
		}
		seen[l.check(t, pkt)]++
	}
	t.Logf("%d packets: %v", n, seen)
	for _, reason := range []Reason{DropStranger, PassNotBlocked, DropExact} {
		if seen[reason] == 0 {
			t.Errorf("no packet had the reason %s", reason)
		}
	}
}

// Strangers wait until the time that was said, for ten seconds at most, and in the next tables too. When the agent has ended,
// however it ended, the next one begins without.
func TestWaitingEnds(t *testing.T) {
	pins := testPins(t)
	l := newAdmitLab(t, Options{Flood: true, Pins: pins}, nil).only("xdp")
	hz := l.model.hz
	const stranger = "192.0.2.1"
	l.letIn(t, 0, time.Hour)
	if ahead := l.model.strangers.doors[ScopeMX].until - l.model.now; ahead < 9*hz || ahead > 10*hz+1 {
		t.Errorf("they wait for %d jiffies of %d a second", ahead, hz)
	}
	l.letIn(t, 0, 5*time.Second)
	l.expect(t, DropStranger, syn(stranger))
	must(t, l.shield.grow(true, 0))
	l.progs["xdp"] = xdpOf(l.shield)
	l.expect(t, DropStranger, syn(stranger))
	l.sleep(5*hz + 2) // nobody says so again
	l.expect(t, PassNotBlocked, syn(stranger))
	for _, end := range []func(){
		func() { l.letIn(t, 1, 5*time.Second) },
		func() { l.letIn(t, 0, -time.Second) },
	} {
		l.letIn(t, 0, 5*time.Second)
		l.expect(t, DropStranger, syn(stranger))
		end()
		l.expect(t, PassNotBlocked, syn(stranger))
	}
	l.letIn(t, 0, 5*time.Second)
	l.shield.Close()
	for _, o := range []Options{{Flood: true, Pins: pins}, {Pins: pins}} {
		s := openTest(t, o)
		s.admission.freeze(l.model.now)
		last, err := s.Counters()
		must(t, err)
		next := &lab{shield: s, progs: l.progs, last: last}
		next.progs["xdp"] = xdpOf(s)
		if got, _ := next.run(t, "xdp", syn(stranger)); got != PassNotBlocked {
			t.Errorf("after a restart: %s", got)
		}
		s.Close()
	}
}

func TestLetInErrors(t *testing.T) {
	t.Parallel()
	s := openTest(t, Options{Flood: true})
	for _, share := range []float64{-0.1, 1.1, math.NaN()} {
		if s.LetIn(share, time.Now().Add(time.Second)) == nil {
			t.Errorf("a share of %g is taken", share)
		}
	}
	many := make([]netip.Addr, KnownSenders+1)
	for i := range many {
		many[i] = netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, 10<<24+uint32(i))))
	}
	if err := s.SetKnownSenders(many); !errors.Is(err, ErrFull) {
		t.Errorf("too many known senders: %v", err)
	}
	must(t, s.SetKnownSenders(many[:10]))
	if s.LetInAt(ScopeAll, 0.5, 0, time.Now().Add(time.Second)) == nil || s.LetInAt(ScopeMX, 0.5, -1, time.Now().Add(time.Second)) == nil {
		t.Error("the mailbox ports have a share, or fewer than none may wait")
	}
	if s.Penalize(netip.PrefixFrom(many[0], 25), time.Now()) == nil {
		t.Error("half a network has no luck")
	}
	off := openTest(t, Options{})
	for i := range unluckySources + 1 {
		if err := s.Penalize(netip.PrefixFrom(many[i], 32), time.Now().Add(time.Hour)); errors.Is(err, ErrFull) != (i == unluckySources) {
			t.Fatalf("source %d without luck: %v", i, err)
		}
	}
	if off.LetIn(0.5, time.Now().Add(time.Second)) == nil || off.SetKnownSenders(nil) == nil || off.Penalize(netip.PrefixFrom(many[0], 32), time.Now()) == nil {
		t.Error("a shield without Flood keeps strangers waiting")
	}
}

// Known senders come and go one by one, and a larger table takes the place of a full one while packets come.
func TestKnownSendersGrow(t *testing.T) {
	l := newAdmitLab(t, Options{Flood: true}, nil).only("xdp")
	s := l.shield
	if err := s.ChangeKnownSenders(nil, nil); !errors.Is(err, ErrFull) {
		t.Errorf("without a table: %v", err)
	}
	l.letIn(t, 0, 5*time.Second)
	l.expect(t, DropStranger, syn("192.0.2.1"))
	all := []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	must(t, s.SetKnownSenders(all))
	l.model.strangers.known = map[netip.Prefix]bool{sourceModel(all[0]): true}
	l.expect(t, PassNotBlocked, syn("192.0.2.1"))
	for i := range 3 * leastSenders {
		a := netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, 10<<24+uint32(i))))
		all = append(all, a)
		l.model.strangers.known[sourceModel(a)] = true
		err := s.ChangeKnownSenders(nil, all[len(all)-1:])
		if errors.Is(err, ErrFull) {
			err = s.SetKnownSenders(all)
		}
		must(t, err)
	}
	for _, i := range []int{0, 1, leastSenders, 3 * leastSenders} {
		l.expect(t, PassNotBlocked, syn(all[i].String()))
	}
	must(t, s.ChangeKnownSenders(all[:2], all[1:2]))
	delete(l.model.strangers.known, sourceModel(all[0]))
	l.expect(t, DropStranger, syn("192.0.2.1"))
	l.expect(t, PassNotBlocked, syn(all[1].String()))
}
