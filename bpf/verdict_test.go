package bpf

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// referenceFilter is a slow, simple model of the expected verdict, written from the design rather than from the C code.
type referenceFilter struct {
	ports  map[uint16]uint8
	exempt []netip.Prefix
	rules  []Rule
	now    time.Time
	admit  *admissionModel // nil if new connections are not checked
}

const (
	protoHopByHop = 0
	protoICMP     = 1
	protoTCP      = 6
	protoUDP      = 17
	protoRouting  = 43
	protoFragment = 44
	protoESP      = 50
	protoAH       = 51
	protoDestOpts = 60
)

func (r referenceFilter) verdict(pkt []byte) Reason {
	if len(pkt) < 14 {
		return PassTruncated
	}
	ethertype := binary.BigEndian.Uint16(pkt[12:])
	rest := pkt[14:]
	for range 2 {
		if isVLANTag(ethertype) {
			if len(rest) < 4 {
				return PassTruncated
			}
			ethertype = binary.BigEndian.Uint16(rest[2:])
			rest = rest[4:]
		}
	}
	switch ethertype {
	case 0x0800:
		return r.ipv4Verdict(rest)
	case 0x86dd:
		return r.ipv6Verdict(rest)
	}
	return PassNotIP
}

func isVLANTag(ethertype uint16) bool {
	return ethertype == 0x8100 || ethertype == 0x88a8 || ethertype == 0x9100
}

func (r referenceFilter) ipv4Verdict(b []byte) Reason {
	if len(b) < 20 {
		return PassTruncated
	}
	ihl := int(b[0]&15) * 4
	switch {
	case b[0]>>4 != 4 || ihl < 20:
		return PassMalformed
	case b[9] != protoTCP:
		return PassNotTCP
	case binary.BigEndian.Uint16(b[6:])&0x1fff != 0:
		return PassFragment
	case len(b) < ihl+4:
		return PassTruncated
	}
	src := netip.AddrFrom4([4]byte(b[12:16]))
	return r.tcpVerdict(src, netip.AddrFrom4([4]byte(b[16:20])), b[ihl:])
}

func (r referenceFilter) ipv6Verdict(b []byte) Reason {
	if len(b) < 40 {
		return PassTruncated
	}
	if b[0]>>4 != 6 {
		return PassMalformed
	}
	src := netip.AddrFrom16([16]byte(b[8:24]))
	dst := netip.AddrFrom16([16]byte(b[24:40]))
	hidden := func() Reason {
		if r.isExempt(dst) {
			return PassExempt
		}
		if r.lookupBlocklist(src, ScopeMX).Drop() {
			return DropExtHeaders
		}
		return r.admit.admit(src, ScopeMX, PassExtHeaders)
	}
	next := b[6]
	rest := b[40:]
	for headers := 0; ; headers++ {
		size := 0
		switch next {
		case protoTCP:
			if len(rest) < 4 && headers == 0 {
				return PassTruncated
			} else if len(rest) < 4 {
				return hidden()
			}
			return r.tcpVerdict(src, dst, rest)
		case protoHopByHop, protoRouting, protoDestOpts, protoFragment, protoAH:
			if headers == 6 || len(rest) < 8 {
				return hidden()
			}
			size = 8 + 8*int(rest[1])
			if next == protoAH {
				size = 8 + 4*int(rest[1])
			}
			if next == protoFragment {
				if binary.BigEndian.Uint16(rest[2:])>>3 != 0 {
					return PassFragment
				}
				size = 8
			}
		default:
			return PassNotTCP
		}
		next = rest[0]
		rest = rest[min(size, len(rest)):]
	}
}

func (r referenceFilter) tcpVerdict(src, dst netip.Addr, tcp []byte) Reason {
	scope := r.ports[binary.BigEndian.Uint16(tcp[2:])]
	if scope == 0 {
		return PassOtherPort
	}
	if r.isExempt(dst) {
		return PassExempt
	}
	reason := r.lookupBlocklist(src, scope)
	if reason.Drop() || len(tcp) >= 14 && tcp[13]&0x12 != 0x02 {
		return reason
	}
	return r.admit.admit(src, scope, reason)
}

// lookupBlocklist applies the longest matching prefix. Expired exact entries are ignored, but expired CIDRs still
// match.
func (r referenceFilter) lookupBlocklist(src netip.Addr, scope uint8) Reason {
	var best Rule
	found, sawEnded := false, false
	for _, rule := range r.rules {
		if !rule.Prefix.Contains(src) {
			continue
		}
		if r.isExact(rule) && r.isExpired(rule) {
			sawEnded = true
			continue
		}
		if !found || rule.Prefix.Bits() > best.Prefix.Bits() {
			best = rule
			found = true
		}
	}
	switch {
	case !found && sawEnded:
		return PassExpired
	case !found:
		return PassNotBlocked
	case best.Scope == 0:
		return PassHole
	case r.isExpired(best):
		return PassExpired
	case best.Scope < scope:
		return PassOutOfScope
	case r.isExact(best):
		return DropExact
	}
	return DropCIDR
}

func (r referenceFilter) isExempt(dst netip.Addr) bool {
	return slices.ContainsFunc(r.exempt, func(p netip.Prefix) bool { return p.Contains(dst) })
}

func (r referenceFilter) isExpired(rule Rule) bool {
	return !rule.Until.IsZero() && !r.now.Before(rule.Until)
}

// isExact reports whether a rule belongs in the exact table: it is a /32 or /64 block that contains no longer prefix.
func (r referenceFilter) isExact(rule Rule) bool {
	if rule.Scope == 0 {
		return false
	}
	if rule.Prefix.Addr().Is4() {
		return rule.Prefix.Bits() == 32
	}
	for _, other := range r.rules {
		if other.Prefix.Bits() > 64 && rule.Prefix.Contains(other.Prefix.Addr()) {
			return false
		}
	}
	return rule.Prefix.Bits() == 64
}

// verdictFixture holds a shield with rules, its programs, and the reference model to compare them with.
type verdictFixture struct {
	shield       *Shield
	ref          referenceFilter
	progs        map[string]*ebpf.Program
	lastCounters Counters
	firstBuffer  *uint32 // if set, the number of bytes in the first buffer of an XDP packet
}

var testPorts = map[uint16]uint8{25: ScopeMX, 465: ScopeSubmission, 587: ScopeSubmission, 143: ScopeAll}

func newVerdictFixture(t testing.TB, rules []Rule) *verdictFixture {
	t.Helper()
	return newVerdictFixtureWith(t, Options{}, rules)
}

func newVerdictFixtureWith(t testing.TB, opts Options, rules []Rule) *verdictFixture {
	t.Helper()
	opts.MailboxPorts = []uint16{143}
	s := openTestShield(t, opts)
	for _, r := range rules {
		if err := s.Set(r.Prefix, r.Scope, r.Until); err != nil {
			t.Fatal(err)
		}
	}
	l := &verdictFixture{
		shield: s,
		ref:    referenceFilter{ports: testPorts, exempt: opts.Exempt, rules: rules, now: time.Now()},
		progs:  map[string]*ebpf.Program{"xdp": xdpProgram(s)},
	}
	for name, pin := range map[string]string{"tc": tcProgramPin, "ip": rawIPProgramPin} {
		prog, err := s.program(pin)
		if err != nil {
			t.Fatal(err)
		}
		l.progs[name] = prog
	}
	var err error
	if l.lastCounters, err = s.Counters(); err != nil {
		t.Fatal(err)
	}
	return l
}

// tooShortForTC reports whether BPF_PROG_TEST_RUN cannot build an skb from pkt, because it has no payload after the
// Ethernet header or an incomplete IP header. XDP test runs accept such packets.
func tooShortForTC(pkt []byte) bool {
	switch len(pkt) - 14 {
	case 0:
		return true
	default:
		switch binary.BigEndian.Uint16(pkt[12:]) {
		case 0x0800:
			return len(pkt)-14 < 20
		case 0x86dd:
			return len(pkt)-14 < 40
		}
	}
	return false
}

// run passes a packet through one program and returns the reason under which it was counted. It returns false if the
// program cannot be run with this packet.
func (l *verdictFixture) run(t testing.TB, name string, pkt []byte) (Reason, bool) {
	t.Helper()
	if name == "ip" && len(pkt) >= 14 && isVLANTag(binary.BigEndian.Uint16(pkt[12:])) {
		return 0, false // interfaces without an Ethernet header have no VLAN tags
	}
	options := &ebpf.RunOptions{Data: pkt}
	if name == "xdp" && l.firstBuffer != nil {
		options.Context = [6]uint32{1: min(*l.firstBuffer, uint32(len(pkt)))} // data_end in struct xdp_md
	}
	ret, err := l.progs[name].Run(options)
	if name != "xdp" && errors.Is(err, unix.EINVAL) && tooShortForTC(pkt) {
		return 0, false
	}
	if err != nil {
		t.Fatalf("%s: test run with %d bytes: %v", name, len(pkt), err)
	}
	now, err := l.shield.Counters()
	if err != nil {
		t.Fatal(err)
	}
	reason := Reason(0)
	n := uint64(0)
	for i := range now {
		if d := now[i] - l.lastCounters[i]; d > 0 {
			reason = Reason(i)
			n = n + d
		}
	}
	l.lastCounters = now
	if n != 1 {
		t.Fatalf("%s: packet was counted %d times: %x", name, n, pkt)
	}
	drop := uint32(1)
	pass := uint32(2)
	if name != "xdp" {
		drop = 2
		pass = ^uint32(0)
	}
	if reason.Drop() && ret != drop || !reason.Drop() && ret != pass {
		t.Fatalf("%s: verdict %d for reason %s: %x", name, int32(ret), reason, pkt)
	}
	return reason, true
}

// check compares each program's verdict with the reference model and returns the reason.
func (l *verdictFixture) check(t testing.TB, pkt []byte) Reason {
	t.Helper()
	var want Reason
	for name := range l.progs {
		got, ok := l.run(t, name, pkt)
		if !ok && l.ref.admit != nil {
			continue // the program did not run, so the model must not consume a token
		}
		want = l.ref.verdict(pkt)
		if ok && got != want {
			t.Errorf("%s: got %s, want %s: %x", name, got, want, pkt)
		}
	}
	return want
}

func (l *verdictFixture) expect(t testing.TB, want Reason, pkt []byte) {
	t.Helper()
	if got := l.check(t, pkt); got != want {
		t.Errorf("the reference model returns %s, want %s: %x", got, want, pkt)
	}
}

var pastTime, futureTime = time.Now().Add(-2 * time.Second), time.Now().Add(time.Hour)

func rule(prefix string, scope uint8, until time.Time) Rule {
	return Rule{Prefix: netip.MustParsePrefix(prefix), Scope: scope, Until: until}
}

var testRules = []Rule{
	rule("198.18.0.1/32", ScopeMX, futureTime),
	rule("198.18.0.2/32", ScopeAll, time.Time{}),
	rule("198.18.0.3/32", ScopeAll, pastTime),
	rule("198.18.0.4/32", ScopeSubmission, futureTime),
	rule("198.18.1.0/24", ScopeAll, futureTime),
	rule("198.18.1.7/32", 0, time.Time{}),        // exception to the /24
	rule("198.18.1.9/32", ScopeAll, pastTime),    // expired, so the /24 applies
	rule("198.18.1.10/32", ScopeMX, futureTime),  // narrower scope than its /24, and the longest match
	rule("198.18.1.128/25", ScopeMX, futureTime), // CIDR nested in another CIDR
	rule("198.18.2.0/24", ScopeMX, pastTime),
	rule("198.18.3.0/24", 0, time.Time{}),
	rule("2001:db8:0:1::/64", ScopeMX, futureTime),
	rule("2001:db8:0:2::/64", ScopeAll, time.Time{}),
	rule("2001:db8:0:3::/64", ScopeAll, pastTime),
	rule("2001:db8:0:4::/64", ScopeAll, futureTime), // contains longer prefixes, so it is in the trie
	rule("2001:db8:0:4::7/128", 0, time.Time{}),
	rule("2001:db8:0:4:8000::/65", ScopeMX, futureTime),
	rule("2001:db8:1::/48", ScopeAll, futureTime),
	rule("2001:db8:1:1::/64", 0, time.Time{}),
	rule("2001:db8:1:2::/64", ScopeAll, pastTime),
	rule("2001:db8:2::/48", ScopeAll, pastTime),
}

var testSources = []string{
	"198.18.0.1", "198.18.0.2", "198.18.0.3", "198.18.0.4", "198.18.0.5", "198.18.1.1", "198.18.1.7", "198.18.1.9",
	"198.18.1.10", "198.18.1.200", "198.18.2.1", "198.18.3.1", "192.0.2.1",
	"2001:db8:0:1::1", "2001:db8:0:1:ffff::1", "2001:db8:0:2::1", "2001:db8:0:3::1", "2001:db8:0:4::1", "2001:db8:0:4::7",
	"2001:db8:0:4:8000::1", "2001:db8:1::1", "2001:db8:1:1::1", "2001:db8:1:2::1", "2001:db8:2::1", "2001:db8:ffff::1",
}

var testExempt = prefixes("198.18.255.7/32", "198.18.240.0/22", "2001:db8:25::7/128", "2001:db8:26::/47", "2001:db8:99:8000::/49")

// frame describes a well-formed test packet.
type frame struct {
	src   string
	dst   string // destination; defaults to an address of the mail host
	port  uint16
	tags  []uint16    // EtherTypes of the VLAN tags
	ihl   int         // IPv4 header length in words; default 5
	proto byte        // IP protocol; default TCP
	frag  uint16      // IPv4 flags and fragment offset
	flags byte        // TCP flags; default SYN
	exts  []extHeader // IPv6 extension headers
}

type extHeader struct {
	typ  byte
	size int // header size in bytes
	frag uint16
}

func (f frame) bytes() []byte {
	be := binary.BigEndian
	src := netip.MustParseAddr(f.src)
	if f.proto == 0 {
		f.proto = protoTCP
	}
	if f.dst == "" {
		f.dst = "198.18.255.1"
		if src.Is6() {
			f.dst = "2001:db8:ffff::25"
		}
	}
	dst := netip.MustParseAddr(f.dst)
	b := []byte{2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 2}
	for _, tag := range f.tags {
		b = be.AppendUint16(b, tag)
		b = be.AppendUint16(b, 42)
	}
	l4 := make([]byte, 20)
	be.PutUint16(l4, 40000)
	be.PutUint16(l4[2:], f.port)
	l4[12], l4[13] = 5<<4, f.flags
	if f.flags == 0 {
		l4[13] = tcpSYN
	}
	if src.Is4() {
		ihl := max(f.ihl, 5)
		ip := make([]byte, ihl*4)
		ip[0] = 4<<4 | byte(ihl)
		be.PutUint16(ip[2:], uint16(len(ip)+len(l4)))
		be.PutUint16(ip[6:], f.frag)
		ip[8], ip[9] = 64, f.proto
		copy(ip[12:], src.AsSlice())
		copy(ip[16:], dst.AsSlice())
		for i := 20; i < len(ip); i++ {
			ip[i] = 1 // the NOP option
		}
		var sum uint32
		for i := 0; i < len(ip); i += 2 {
			sum += uint32(be.Uint16(ip[i:]))
		}
		for sum > 0xffff {
			sum = sum>>16 + sum&0xffff
		}
		be.PutUint16(ip[10:], ^uint16(sum))
		return append(append(be.AppendUint16(b, 0x0800), ip...), l4...)
	}
	var chain []byte
	next := f.proto
	for i := len(f.exts) - 1; i >= 0; i-- {
		e := f.exts[i]
		h := make([]byte, max(e.size, 8))
		h[0] = next
		switch e.typ {
		case protoFragment:
			be.PutUint16(h[2:], e.frag)
		case protoAH:
			h[1] = byte(len(h)/4 - 2)
		default:
			h[1] = byte(len(h)/8 - 1)
		}
		chain = append(h, chain...)
		next = e.typ
	}
	ip := make([]byte, 40)
	ip[0], ip[6], ip[7] = 6<<4, next, 64
	be.PutUint16(ip[4:], uint16(len(chain)+len(l4)))
	copy(ip[8:], src.AsSlice())
	copy(ip[24:], dst.AsSlice())
	b = append(append(be.AppendUint16(b, 0x86dd), ip...), chain...)
	return append(b, l4...)
}

var tagSets = [][]uint16{nil, {0x8100}, {0x88a8}, {0x9100}, {0x88a8, 0x8100}}

// Every combination of source, port and VLAN tags must be counted under the same reason as in the reference model.
func TestVerdictMatchesModelForSourcesPortsAndVLANs(t *testing.T) {
	l := newVerdictFixture(t, testRules)
	seen := map[Reason]bool{}
	for _, src := range testSources {
		for _, port := range []uint16{25, 465, 587, 143, 443} {
			for _, tags := range tagSets {
				seen[l.check(t, frame{src: src, port: port, tags: tags}.bytes())] = true
			}
		}
	}
	for _, r := range []Reason{PassOtherPort, PassNotBlocked, PassExpired, PassOutOfScope, PassHole, DropExact, DropCIDR} {
		if !seen[r] {
			t.Errorf("no packet had the reason %s", r)
		}
	}
}

// The test covers all ports that are false positives of maybe_protected(), and a sample of the others.
func TestVerdictPassesUnprotectedPorts(t *testing.T) {
	l := newVerdictFixture(t, testRules)
	seen := map[Reason]int{}
	for port := range 1 << 16 {
		alike := slices.Contains([]int{25 & 63, 465 & 63, 587 & 63}, port&63)
		if alike || port%97 == 0 {
			seen[l.check(t, frame{src: []string{"198.18.0.2", "2001:db8:0:2::9"}[port>>6&1], port: uint16(port)}.bytes())]++
		}
	}
	if len(seen) != 2 || seen[DropExact] != 3 {
		t.Errorf("reasons %v, want 3 of %s and otherwise %s", seen, DropExact, PassOtherPort)
	}
}

// The cases are valid and malformed packets. Their expected reasons are explicit, so they also check the reference
// model.
func TestVerdictForValidAndMalformedPackets(t *testing.T) {
	l := newVerdictFixture(t, testRules)
	const v4, v6, nice4, nice6 = "198.18.0.2", "2001:db8:0:2::9", "192.0.2.1", "2001:db8:ffff::1"
	many := func(n int) (e []extHeader) {
		for range n {
			e = append(e, extHeader{typ: protoDestOpts, size: 8})
		}
		return e
	}
	for _, c := range []struct {
		name string
		f    frame
		want Reason
	}{
		{"blocked", frame{src: v4, port: 25}, DropExact},
		{"blocked v6", frame{src: v6, port: 25}, DropExact},
		{"not blocked", frame{src: nice4, port: 25}, PassNotBlocked},
		{"not blocked v6", frame{src: nice6, port: 587}, PassNotBlocked},
		{"other port", frame{src: v4, port: 443}, PassOtherPort},
		{"mx only, mx", frame{src: "198.18.0.1", port: 25}, DropExact},
		{"mx only, submission", frame{src: "198.18.0.1", port: 587}, PassOutOfScope},
		{"mx and submission, mx", frame{src: "198.18.0.4", port: 25}, DropExact},
		{"mx and submission, smtps", frame{src: "198.18.0.4", port: 465}, DropExact},
		{"mx and submission, imap", frame{src: "198.18.0.4", port: 143}, PassOutOfScope},
		{"all, imap", frame{src: "198.18.0.2", port: 143}, DropExact},
		{"ended", frame{src: "198.18.0.3", port: 25}, PassExpired},
		{"ended in a living CIDR", frame{src: "198.18.1.9", port: 25}, DropCIDR},
		{"mx only in a CIDR for all", frame{src: "198.18.1.10", port: 587}, PassOutOfScope},
		{"hole", frame{src: "198.18.1.7", port: 25}, PassHole},
		{"CIDR in CIDR", frame{src: "198.18.1.200", port: 587}, PassOutOfScope},
		{"/64 with something longer", frame{src: "2001:db8:0:4::1", port: 25}, DropCIDR},
		{"hole in a /64", frame{src: "2001:db8:0:4::7", port: 25}, PassHole},
		{"udp", frame{src: v4, port: 25, proto: protoUDP}, PassNotTCP},
		{"icmp", frame{src: v4, port: 25, proto: protoICMP}, PassNotTCP},
		{"udp v6", frame{src: v6, port: 25, proto: protoUDP}, PassNotTCP},
		{"esp", frame{src: v6, port: 25, proto: protoESP}, PassNotTCP},
		{"first fragment", frame{src: v4, port: 25, frag: 0x2000}, DropExact},
		{"do not fragment", frame{src: v4, port: 25, frag: 0x4000}, DropExact},
		{"second fragment", frame{src: v4, port: 25, frag: 0x2001}, PassFragment},
		{"last fragment", frame{src: v4, port: 25, frag: 0x0100}, PassFragment},
		{"three tags", frame{src: v4, port: 25, tags: []uint16{0x88a8, 0x8100, 0x8100}}, PassNotIP},
		{"hop by hop", frame{src: v6, port: 25, exts: []extHeader{{typ: protoHopByHop, size: 8}}}, DropExact},
		{"long header", frame{src: v6, port: 25, exts: []extHeader{{typ: protoDestOpts, size: 512}}}, DropExact},
		{"routing", frame{src: v6, port: 25, exts: []extHeader{{typ: protoRouting, size: 24}}}, DropExact},
		{"auth", frame{src: v6, port: 25, exts: []extHeader{{typ: protoAH, size: 24}}}, DropExact},
		{"auth, not a multiple of 8", frame{src: v6, port: 25, exts: []extHeader{{typ: protoAH, size: 20}}}, DropExact},
		{"first fragment v6", frame{src: v6, port: 25, exts: []extHeader{{typ: protoFragment, frag: 1}}}, DropExact},
		{"second fragment v6", frame{src: v6, port: 25, exts: []extHeader{{typ: protoFragment, frag: 8}}}, PassFragment},
		{"six headers", frame{src: v6, port: 25, exts: many(6)}, DropExact},
		{"six headers, not blocked", frame{src: nice6, port: 25, exts: many(6)}, PassNotBlocked},
		{"six headers, other port", frame{src: v6, port: 443, exts: many(6)}, PassOtherPort},
		{"seven headers", frame{src: v6, port: 25, exts: many(7)}, DropExtHeaders},
		{"seven headers, not blocked", frame{src: nice6, port: 25, exts: many(7)}, PassExtHeaders},
		{"seven headers, other port", frame{src: v6, port: 443, exts: many(7)}, DropExtHeaders},
		{"seven headers, submission only", frame{src: "2001:db8:0:1::1", port: 443, exts: many(7)}, DropExtHeaders},
		{"seven headers, hole", frame{src: "2001:db8:0:4::7", port: 25, exts: many(7)}, PassExtHeaders},
	} {
		t.Run(c.name, func(t *testing.T) { l.expect(t, c.want, c.f.bytes()) })
	}
	for ihl := 5; ihl <= 15; ihl++ {
		l.expect(t, DropExact, frame{src: v4, port: 25, ihl: ihl}.bytes())
		l.expect(t, PassNotBlocked, frame{src: nice4, port: 25, ihl: ihl}.bytes())
		l.expect(t, PassOtherPort, frame{src: v4, port: 443, ihl: ihl}.bytes())
	}

	good := frame{src: v4, port: 25}.bytes()
	good6 := frame{src: v6, port: 25}.bytes()
	for _, c := range []struct {
		name   string
		pkt    []byte
		mutate func(b []byte)
		want   Reason
	}{
		{"ihl 4", good, func(b []byte) { b[14] = 0x44 }, PassMalformed},
		{"ihl 0", good, func(b []byte) { b[14] = 0x40 }, PassMalformed},
		{"version 6 in IPv4", good, func(b []byte) { b[14] = 0x65 }, PassMalformed},
		{"version 4 in IPv6", good6, func(b []byte) { b[14] = 0x40 }, PassMalformed},
		{"arp", good, func(b []byte) { b[12], b[13] = 8, 6 }, PassNotIP},
		{"802.3 length", good, func(b []byte) { b[12], b[13] = 0, 46 }, PassNotIP},
		{"source port 25 is no destination", good, func(b []byte) { b[34], b[35], b[36], b[37] = 0, 25, 200, 0 }, PassOtherPort},
		{"port in the wrong byte order", good, func(b []byte) { b[36], b[37] = 25, 0 }, PassOtherPort},
		{"destination blocked, source not", good, func(b []byte) { copy(b[30:], b[26:30]); b[26] = 10 }, PassNotBlocked},
		{"total length lies", good, func(b []byte) { b[16], b[17] = 0, 0 }, DropExact},
		{"no next header", good6, func(b []byte) { b[20] = 59 }, PassNotTCP},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := bytes.Clone(c.pkt)
			c.mutate(b)
			l.expect(t, c.want, b)
		})
	}
}

// Packets are truncated to every length from the Ethernet header to the full packet.
func TestVerdictForTruncatedPackets(t *testing.T) {
	l := newVerdictFixture(t, testRules)
	for _, tags := range tagSets {
		for _, f := range []frame{
			{src: "198.18.0.2", port: 25},
			{src: "198.18.0.2", port: 25, ihl: 9},
			{src: "192.0.2.1", port: 25},
			{src: "2001:db8:0:2::1", port: 25},
			{src: "2001:db8:ffff::1", port: 25},
			{src: "2001:db8:0:2::1", port: 25, exts: []extHeader{{typ: protoHopByHop, size: 16}, {typ: protoFragment, frag: 1}, {typ: protoAH, size: 12}}},
			{src: "2001:db8:ffff::1", port: 25, exts: []extHeader{{typ: protoHopByHop, size: 16}, {typ: protoFragment, frag: 1}, {typ: protoAH, size: 12}}},
		} {
			f.tags = tags
			pkt := f.bytes()
			for n := 14; n <= len(pkt); n++ {
				l.check(t, pkt[:n])
			}
		}
	}
}

// randomPacket returns a random packet, which may be corrupted or truncated.
func randomPacket(r *rand.Rand) []byte {
	extTypes := []byte{protoHopByHop, protoRouting, protoDestOpts, protoFragment, protoAH, protoAH, protoUDP, protoESP}
	f := frame{
		src:  testSources[r.IntN(len(testSources))],
		port: []uint16{25, 465, 587, 143, 443}[r.IntN(5)],
		tags: tagSets[r.IntN(len(tagSets))],
		ihl:  5 + r.IntN(11)*r.IntN(2),
	}
	for range r.IntN(9) * r.IntN(2) {
		e := extHeader{typ: extTypes[r.IntN(len(extTypes))], size: 8 * (1 + r.IntN(6))}
		if e.typ == protoFragment {
			e.size, e.frag = 8, uint16(r.IntN(2))
		}
		f.exts = append(f.exts, e)
	}
	if r.IntN(8) == 0 {
		f.dst = "198.18.255.7"
		if netip.MustParseAddr(f.src).Is6() {
			f.dst = "2001:db8:25::7"
		}
	}
	b := f.bytes()
	for range r.IntN(3) {
		b[12+r.IntN(len(b)-12)] = byte(r.Uint32())
	}
	if r.IntN(4) == 0 {
		b = b[:14+r.IntN(len(b)-13)]
	}
	return b
}

func TestVerdictMatchesModelForRandomPackets(t *testing.T) {
	l := newVerdictFixtureWith(t, Options{Exempt: testExempt}, testRules)
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	seen := map[Reason]int{}
	n := 5000
	if testenv.Long.IsMet() {
		n = 200_000
	}
	for i := 0; i < n && !t.Failed(); i++ {
		seen[l.check(t, randomPacket(r))]++
	}
	t.Logf("%d packets: %v", n, seen)
	for i := range reasonCount {
		if seen[Reason(i)] == 0 && Reason(i) < DropLimitedSource { // TestAdmissionMatchesModel covers later reasons
			t.Errorf("no packet had the reason %s", Reason(i))
		}
	}
}

func FuzzVerdict(f *testing.F) {
	for _, src := range testSources {
		f.Add(frame{src: src, port: 25}.bytes())
	}
	f.Add(frame{src: "198.18.0.2", port: 25, ihl: 15, tags: []uint16{0x88a8, 0x8100}}.bytes())
	f.Add(frame{src: "2001:db8:0:2::1", port: 25, exts: []extHeader{{typ: protoAH, size: 20}, {typ: protoFragment, frag: 1}}}.bytes())
	l := newVerdictFixtureWith(f, Options{Exempt: testExempt}, testRules)
	f.Fuzz(func(t *testing.T, pkt []byte) {
		if len(pkt) < 14 || len(pkt) > 2000 {
			t.Skip("BPF_PROG_TEST_RUN takes 14 bytes to a page")
		}
		l.check(t, pkt)
	})
}

// The verifier accepts all programs, and its work stays well below the limit.
func TestVerifierAcceptsAllPrograms(t *testing.T) {
	t.Run("no features", func(t *testing.T) { checkVerifierWork(t, Options{}) })
	t.Run("all features", func(t *testing.T) {
		checkVerifierWork(t, Options{SYNPerSource: 2, SYNTotal: 64, Hold: true, Flood: true, Answers: true, Trials: true})
	})
}

func checkVerifierWork(t *testing.T, o Options) {
	s := openTestShield(t, o)
	for _, name := range programNames {
		spec, err := s.builder.programSpec(name, s.tables.gen)
		must(t, err)
		coll, err := ebpf.NewCollectionWithOptions(spec, ebpf.CollectionOptions{
			MapReplacements: s.tables.gen.maps,
			Programs:        ebpf.ProgramOptions{LogLevel: ebpf.LogLevelStats},
		})
		if err != nil {
			t.Fatalf("%s: %+v", name, err)
		}
		defer coll.Close()
		prog := coll.Programs[name]
		info, err := prog.Info()
		if err != nil {
			t.Fatal(err)
		}
		verified, _ := info.VerifiedInstructions()
		jited, _ := info.JitedSize()
		insns, err := info.Instructions()
		if err != nil {
			t.Logf("%s: instructions: %v", name, err)
		}
		t.Logf("%s: %d instructions in the object, %d verified, %d loaded, %d bytes of machine code\n%s", name,
			len(spec.Programs[name].Instructions), verified, len(insns), jited, prog.VerifierLog)
		// Kernels since 5.2 verify up to a million instructions. Staying far below that leaves a margin for older
		// verifiers.
		if verified > 100_000 {
			t.Errorf("%s: %d verified instructions", name, verified)
		}
		if bytes.Contains([]byte(prog.VerifierLog), []byte("invalid")) {
			t.Errorf("%s: the verifier log reports an invalid operation", name)
		}
	}
}

func TestReasonNamesMatchCEnum(t *testing.T) {
	seen := map[string]bool{}
	for i := range reasonCount {
		name := Reason(i).String()
		if name == "" || seen[name] {
			t.Errorf("reason %d is called %q", i, name)
		}
		seen[name] = true
		if want := name[:5] == "drop_"; Reason(i).Drop() != want {
			t.Errorf("%s: Drop() = %v", name, !want)
		}
	}
	if got := Reason(reasonCount).String(); got != fmt.Sprintf("reason_%d", reasonCount) {
		t.Errorf("unknown reason is called %q", got)
	}
	// The enum in the ELF object must use the same names.
	spec, err := loadShield()
	if err != nil {
		t.Fatal(err)
	}
	checkReasonEnum(t, spec)
}
