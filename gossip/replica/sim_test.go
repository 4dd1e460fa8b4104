package replica

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// The simulator runs random histories of a small cluster. It checks invariants after each step and after all faults
// have healed. MXSHIELD_SIM=N runs N histories, and MXSHIELD_SIM_SEED=S starts at seed S. Each history uses one seed.

var simPrefixes, simAddrs = func() (p []netip.Prefix, a []netip.Addr) {
	for i := range 8 {
		a = append(a, netip.AddrFrom4([4]byte{198, 51, 100, byte(i + 1)}))
	}
	for i := range 3 {
		a = append(a, netip.MustParseAddr(fmt.Sprintf("2001:db8:1:%d::25", i+1)))
	}
	a = append(a, netip.MustParseAddr("203.0.113.9"), netip.MustParseAddr("192.0.2.25"), netip.MustParseAddr("192.0.2.77"))
	for _, x := range a {
		bits := 32
		if x.Is6() {
			bits = 64
		}
		q, _ := x.Prefix(bits)
		p = append(p, q)
	}
	return p, a
}()

var simWidePrefixes = []netip.Prefix{
	netip.MustParsePrefix("198.51.100.0/24"), netip.MustParsePrefix("198.51.100.0/30"), netip.MustParsePrefix("198.51.0.0/16"),
	netip.MustParsePrefix("2001:db8:1::/48"), netip.MustParsePrefix("2001:db8:1:1::25/128"),
}

var simNeverBlock = []block.Never{
	{Prefix: netip.MustParsePrefix("192.0.2.25/32"), Rule: "own address"},
	{Prefix: netip.MustParsePrefix("192.0.2.64/26"), Rule: "allow in config line 1", Config: true},
}

// createdEntry is an entry that a host created during a history.
type createdEntry struct {
	block.Entry
	hostIndex, incarnation int
	lost                   bool // true if every copy of the entry was destroyed
}

type history struct {
	*simCluster
	seed           uint64
	created        []createdEntry
	malicious      *simHost
	maliciousCount uint64
	canRepair      bool // the hosts compare checksums
	violations     []string
	trace          []string
}

func (h *history) fail(f string, a ...any) {
	if len(h.violations) < 10 {
		h.violations = append(h.violations, fmt.Sprintf("%s: ", h.now.Sub(simStart))+fmt.Sprintf(f, a...))
	}
}

func (h *history) tracef(f string, a ...any) {
	h.trace = append(h.trace, fmt.Sprintf("%8.2fs ", h.now.Sub(simStart).Seconds())+fmt.Sprintf(f, a...))
}

func pick[T any](r *rand.Rand, list []T) T { return list[r.IntN(len(list))] }

func (h *history) randomLiveHost() *simHost {
	for range 20 {
		if x := pick(h.rng, h.hosts); x.up {
			return x
		}
	}
	for _, x := range h.hosts {
		if x.up {
			return x
		}
	}
	x := pick(h.rng, h.hosts)
	x.start()
	return x
}

// injectedFault violates one rule, to verify that the simulator detects it. The zero value violates none.
type injectedFault struct {
	model       func(*referenceModel) // modifies the reference model before the final check
	disk        func(*block.Entry)    // modifies each entry that a host loads at startup
	noChecksums bool                  // the hosts do not compare checksums, although their disks may lose entries
}

// simulate runs the history that the seed determines.
func simulate(seed uint64, broken injectedFault) *history {
	r := rand.New(rand.NewPCG(seed, 99))
	h := &history{simCluster: newSimCluster(seed, 3+r.IntN(3)), seed: seed}
	h.corruptEntry = broken.disk
	h.budget = block.Budget{Minute: 6, Live: 12}
	h.simCluster.neverBlock = simNeverBlock
	h.net = networkConditions{
		lossRate:          pick(r, []float64{0, 0.05, 0.3}),
		duplicateRate:     0.05,
		slowRate:          pick(r, []float64{0, 0.1}),
		streamFailureRate: 0.02,
		delay:             50 * time.Millisecond,
	}
	h.legitimate[simPrefixes[11]] = true
	for i := range 4 {
		h.legitimate[simPrefixes[i]] = r.IntN(3) == 0
	}
	// Without checksums, the hosts must still converge as long as no disk loses what was written to it.
	h.canRepair = r.IntN(2) == 0
	for _, x := range h.hosts {
		if !h.canRepair && r.IntN(4) > 0 || broken.noChecksums {
			x.wire = 3
		}
		x.rejectingDNSBLs = []uint16{uint16(1 + r.IntN(3)), uint16(1 + r.IntN(3))}
	}
	h.startAll()
	if r.IntN(3) == 0 {
		h.malicious = pick(r, h.hosts)
	}
	h.run(time.Second)
	for range 20 + h.rng.IntN(30) {
		h.randomStep()
		h.run(time.Duration(h.rng.Int64N(int64(1500 * time.Millisecond))))
		h.checkInvariants()
	}
	h.heal()
	h.checkConvergence(broken.model)
	return h
}

// apply creates an entry on a host, as its scorer or mxshieldctl would.
func (h *history) apply(x *simHost, e block.Entry) {
	now := x.clock()
	res, err := x.table.Apply(e, now)
	if err != nil || res.Entry.Stamp == 0 {
		return
	}
	h.tracef("%s creates %s %s %s until %s (stamp %s)", x.name, e.Kind, e.Prefix, e.Cause, res.Entry.Until.Format(time.RFC3339), res.Entry.Stamp.Time().Format(time.RFC3339Nano))
	if !res.Entry.Automatic() {
		x.commitManual(res.Entry)
	}
	for i, o := range h.hosts {
		if o == x {
			h.created = append(h.created, createdEntry{Entry: res.Entry, hostIndex: i, incarnation: x.incarnation})
		}
	}
	x.scheduleFlush()
}

func (h *history) randomStep() {
	x := h.randomLiveHost()
	now := x.clock()
	i := h.rng.IntN(len(simPrefixes))
	p := simPrefixes[i]
	if h.rng.IntN(6) == 0 {
		p = pick(h.rng, simWidePrefixes)
	}
	hours := func(list ...int) time.Time { return now.Add(time.Duration(pick(h.rng, list)) * time.Hour) }
	switch n := h.rng.IntN(112); {
	case n < 2:
		x.rejectingDNSBLs = pick(h.rng, [][]uint16{{1}, {2}, {1, 2}, {1, 2, 3}})
		h.tracef("the mail server of %s rejects by the DNSBLs %v", x.name, x.rejectingDNSBLs)
		x.table.SetRejectingLists(x.rejectingDNSBLs, now)
	case n < 24:
		c := pick(h.rng, []block.Cause{block.Dictionary, block.AuthBrute, block.DNSBL})
		h.apply(x, block.Entry{
			Prefix:  p,
			Kind:    block.Block,
			Cause:   c,
			Scope:   c.Scope(),
			Until:   hours(1, 20, 72, 168),
			Hits:    uint32(h.rng.IntN(100)),
			Grounds: pick(h.rng, []block.Grounds{"", "a", "b"}),
		})
	case n < 32: // a block based on a single DNSBL
		if list := uint16(1 + h.rng.IntN(3)); slices.Contains(x.rejectingDNSBLs, list) {
			h.apply(x, block.Entry{Prefix: p, Kind: block.Block, Cause: block.DNSBL, Scope: block.ScopeMX, Until: hours(1, 3), List: list})
		}
	case n < 34: // a burst of blocks
		for j, q := range simPrefixes {
			if j != i {
				h.apply(x, block.Entry{Prefix: q, Kind: block.Block, Cause: block.Trap, Scope: block.ScopeMX, Until: hours(72), Hits: 1})
			}
		}
	case n < 48:
		e := block.Entry{
			Prefix: p,
			Kind:   block.Clear,
			Until:  now.Add(time.Duration(pick(h.rng, []int{1, 24, 24 * 12, 24 * 30})) * time.Hour),
		}
		if h.rng.IntN(8) == 0 {
			e.Until = time.Time{}
		}
		h.apply(x, e)
	case n < 54:
		e := block.Entry{Prefix: p, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}
		if h.rng.IntN(2) == 0 {
			e.Until = hours(1, 50)
		}
		h.apply(x, e)
	case n < 58:
		h.apply(x, block.Entry{Prefix: p, Kind: block.Allow, Cause: block.Manual})
	case n < 61:
		h.apply(x, block.Entry{Prefix: p, Kind: block.Disallow})
	case n < 63:
		target := pick(h.rng, h.hosts)
		if e, err := x.table.ClearOrigin(target.name, now); err == nil {
			h.tracef("%s clears origin %s", x.name, target.name)
			x.commitManual(e)
			x.scheduleFlush()
		}
	case n < 66:
		if o := pick(h.rng, h.hosts); o != x {
			h.tracef("%s suspends %s", x.name, o.name)
			x.node.Suspend(o.name)
		}
	case n < 68:
		for _, o := range x.table.Suspended() {
			h.tracef("%s resumes %s", x.name, o)
			x.node.Resume(o)
		}
	case n < 74:
		for _, o := range h.hosts {
			o.partition = h.rng.IntN(2)
		}
		h.tracef("partition: %s", h.formatPartition())
	case n < 78:
		for _, o := range h.hosts {
			o.partition = 0
		}
		h.tracef("no partition")
	case n < 84:
		wipe := h.rng.IntN(3) == 0
		h.tracef("%s dies, disk lost: %v", x.name, wipe)
		x.crash(wipe)
		h.markLostEntries()
		h.after(time.Duration(h.rng.Int64N(int64(20*time.Second))), func() {
			if !x.up {
				h.tracef("%s starts", x.name)
				x.start()
			}
		})
	case n < 89:
		x.skew = time.Duration(h.rng.Int64N(int64(20*time.Minute))) - 10*time.Minute
		if h.rng.IntN(3) == 0 {
			x.skew /= 40
		}
		h.tracef("the clock of %s is off by %s", x.name, x.skew)
	case n < 92:
		for _, o := range h.hosts {
			o.skew = 0
		}
		h.tracef("clocks are right")
	case n < 95:
		d := time.Duration(pick(h.rng, []int{1, 12, 24 * 6, 24 * 8, 24 * 11})) * time.Hour
		h.tracef("%s pass", d)
		h.fastForward(d, 6)
	case n < 103:
		x.diskFull = !x.diskFull || h.rng.IntN(2) == 0
		h.tracef("the disk of %s is full: %v", x.name, x.diskFull)
	case n < 107:
		x.crash(false)
		if h.canRepair && h.rng.IntN(2) == 0 {
			h.damageDisk(x)
		}
		h.markLostEntries()
		h.tracef("%s restarts", x.name)
		x.start()
	default:
		if h.malicious != nil && h.malicious.up {
			h.sendMaliciousMessage()
		}
	}
}

// damageDisk removes some entries from the disk of x, as the recovery of a corrupt state file may.
func (h *history) damageDisk(x *simHost) {
	for _, k := range sortedKeys(x.disk) {
		if h.rng.IntN(3) == 0 {
			h.tracef("%s loses %s", x.name, k)
			delete(x.disk, k)
		}
	}
}

func (h *history) formatPartition() string {
	var b strings.Builder
	for _, o := range h.hosts {
		b.WriteByte('0' + byte(o.partition))
	}
	return b.String()
}

// markLostEntries marks the created entries that no host has any longer, in memory or on disk.
func (h *history) markLostEntries() {
	have := map[string]bool{}
	key := func(e *block.Entry) string { return fmt.Sprint(e.Origin, e.Prefix, e.Kind, e.Stamp) }
	for _, x := range h.hosts {
		for _, e := range x.disk {
			have[key(&e)] = true
		}
		if x.up {
			for _, e := range entriesOf(x.table) {
				have[key(&e)] = true
			}
		}
	}
	for i := range h.created {
		s := &h.created[i]
		s.lost = s.lost || !have[key(&s.Entry)]
	}
}

// sendMaliciousMessage makes the malicious host send a message that no correct node would send.
func (h *history) sendMaliciousMessage() {
	x := h.malicious
	now := x.clock()
	// Use a separate epoch, because nodes without cryptographic identities cannot detect two records with the same
	// sequence number.
	h.maliciousCount++
	e := block.Entry{
		Origin: x.name,
		Epoch:  block.NewEpoch(simStart.Add(-time.Hour), 1),
		Seq:    h.maliciousCount * 100,
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Prefix: pick(h.rng, simPrefixes),
		Until:  now.Add(time.Hour),
		Since:  now,
		Stamp:  block.StampAt(now),
	}
	var list []block.Entry
	switch n := h.rng.IntN(9); n {
	case 0: // a future timestamp
		e.Stamp = block.StampAt(now.Add(time.Duration(1+h.rng.IntN(9)) * time.Minute))
	case 1: // an expiry in the distant future
		e.Until = now.Add(10000 * time.Hour)
	case 2: // an excessively wide prefix
		e.Prefix = pick(h.rng, []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24"), netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("198.0.0.0/8"), netip.MustParsePrefix("2001:db8:1::/48")})
	case 3: // a sequence number jump
		e.Seq += 1 << 24
	case 4: // an unblock of half the IPv4 address space
		e.Kind = block.Clear
		e.Cause = block.NoCause
		e.Scope = 0
		e.Prefix = netip.MustParsePrefix("0.0.0.0/1")
	case 5: // a flood of blocks
		for i := range 60 {
			f := e
			f.Seq = e.Seq + uint64(i)
			f.Prefix = netip.PrefixFrom(netip.AddrFrom4([4]byte{203, 0, 113, byte(i)}), 32)
			f.Stamp += block.Stamp(i)
			list = append(list, f)
		}
	case 6: // an epoch that starts tomorrow
		e.Epoch = block.NewEpoch(now.Add(24*time.Hour), 1)
	case 7: // random bytes
		msg := make([]byte, h.rng.IntN(200))
		for i := range msg {
			msg[i] = byte(h.rng.Uint32())
		}
		if len(msg) > 2 {
			msg[0], msg[1], msg[2] = WireVersion, byte(h.rng.IntN(kindRepair+2)), 0
		}
		for _, to := range x.Peers() {
			x.Send(to, msg)
		}
		return
	case 8: // a digest with sequence numbers that were never assigned
		b := binary.AppendUvarint(append(appendHeader(nil, kindDigest), 0), unixMillis(now))
		o := pick(h.rng, h.hosts)
		b, _ = appendDigest(b, []digestEntry{{o.name, o.node.ownLogs[0].epoch, rangeSet{{1, uint64(1000 + h.rng.IntN(1<<20))}}}}, 1000)
		for _, to := range x.Peers() {
			x.Send(to, b)
		}
		return
	}
	if list == nil {
		list = []block.Entry{e}
	}
	for _, l := range list {
		h.created = append(h.created, createdEntry{Entry: l, lost: true})
	}
	h.tracef("%s forges: %s", x.name, strings.TrimSpace(formatEntries(list[:1])))
	b := binary.BigEndian.AppendUint64(appendString(appendHeader(nil, kindRecords), x.name), list[0].Epoch)
	b = binary.AppendUvarint(binary.AppendUvarint(b, unixMillis(now)), list[len(list)-1].Seq)
	w := recordWriter{buf: b}
	w.start(list[0].Seq-1, list[0].Stamp)
	for i := range list {
		if !w.add(&list[i], MaxDatagram) {
			break
		}
	}
	for _, to := range x.Peers() {
		if h.rng.IntN(2) == 0 {
			x.Send(to, w.buf)
		}
	}
}

// requiredUnblocks returns the newest unblock records that must be in effect on x. These are the ones that x created
// or, if all is set, that any host created.
func (h *history) requiredUnblocks(x *simHost, all bool) (list []block.Entry) {
	newest := map[string]block.Entry{}
	for _, s := range h.created {
		if s.Kind != block.Clear || s.lost || !all && (h.hosts[s.hostIndex] != x || s.incarnation != x.incarnation) {
			continue
		}
		k := fmt.Sprint(s.Origin, s.Prefix)
		if old, ok := newest[k]; !ok || old.Stamp < s.Stamp {
			newest[k] = s.Entry
		}
	}
	for _, k := range sortedKeys(newest) {
		list = append(list, newest[k])
	}
	return list
}

func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// checkInvariants checks the properties that must hold at all times.
func (h *history) checkInvariants() {
	for _, x := range h.hosts {
		if x.up {
			x.table.Expire(x.clock()) // Expire makes the table notice a clock change
			h.checkHostInvariants(x, h.requiredUnblocks(x, false))
		}
	}
}

func (h *history) checkHostInvariants(x *simHost, clears []block.Entry) {
	now := x.clock()
	suspended := x.table.Suspended()
	v := referenceModel{self: x.name, suspended: suspended, now: now}
	v.entries = append(v.entries, x.table.OriginClears()...)
	for _, a := range simAddrs {
		d := x.table.Decide(hostPrefix(a), now)
		if !d.Drop {
			continue
		}
		for _, n := range simNeverBlock {
			if n.Prefix.Contains(a) {
				h.fail("%s drops %s, which is never blocked", x.name, a)
			}
		}
		if d.By == nil {
			h.fail("%s drops %s without a block", x.name, a)
			continue
		}
		b := d.By
		if b.Automatic() && now.After(b.Stamp.Time().Add(block.MaxAutomatic+time.Second)) {
			h.fail("%s drops %s by a block of %s, which exceeds the maximum duration", x.name, a, b.Stamp.Time())
		}
		for _, s := range suspended {
			if b.Origin == s {
				h.fail("%s drops %s by a block of %s, which is suspended", x.name, a, s)
			}
		}
		for i := range clears {
			c := &clears[i]
			forgotten := !b.Automatic() && now.After(c.Until.Add(block.MaxAutomatic+time.Minute))
			if c.Prefix.Contains(a) && cancelsBlock(c, b) && !forgotten && !v.isFuture(c) && !v.mayBeVoid(c) && !contains(suspended, c.Origin) {
				h.fail("%s drops %s by %s although %s cleared it: %s", x.name, a, strings.TrimSpace(formatEntries([]block.Entry{*b})), c.Origin, strings.TrimSpace(formatEntries([]block.Entry{*c})))
			}
		}
	}
	enforced := map[string]int{}
	list, _ := x.table.List(block.Query{All: true}, now)
	for _, e := range list {
		if e.Effective && e.Automatic() && e.Origin != x.name {
			enforced[e.Origin]++
		}
	}
	for _, o := range sortedKeys(enforced) {
		if enforced[o] > h.budget.Live {
			h.fail("%s enforces %d blocks of %s", x.name, enforced[o], o)
		}
	}
}

func contains(list []string, s string) bool {
	for _, t := range list {
		if t == s {
			return true
		}
	}
	return false
}

// heal removes all faults and waits until no messages can be in flight.
func (h *history) heal() {
	h.tracef("everything heals")
	h.net.lossRate, h.net.slowRate, h.net.streamFailureRate = 0.02, 0, 0
	for _, x := range h.hosts {
		x.partition = 0
		x.skew = 0
		x.diskFull = false
		if !x.up {
			x.start()
		}
	}
	h.run(30 * time.Second)
	h.fastForward(71*time.Minute, 71) // outlasts future timestamps and the hour in which a table distrusts its clock
	h.run(30 * time.Second)
}

// checkConvergence compares all hosts with each other, with the reference model and with the created entries. If
// corrupt is not nil, it modifies the model first.
func (h *history) checkConvergence(corrupt func(*referenceModel)) {
	for _, x := range h.hosts {
		for range 3 {
			x.table.Expire(x.clock().Add(2 * time.Minute))
		}
	}
	h.now = h.now.Add(2 * time.Minute)
	all := h.requiredUnblocks(nil, true)
	first := formatEntries(h.withoutSuperseded(entriesOf(h.hosts[0].table)))
	for _, x := range h.hosts {
		if s := x.node.Stats(); s.Muted != "" {
			h.fail("%s is still muted: %s", x.name, s.Muted)
		} else if len(s.Unmatched) > 0 {
			h.fail("%s is not in sync with %v", x.name, s.Unmatched)
		}
		entries := entriesOf(x.table)
		if got := formatEntries(h.withoutSuperseded(entries)); got != first {
			h.fail("%s differs from %s:\n%s", x.name, h.hosts[0].name, diffLines(first, got))
		}
		h.checkHostInvariants(x, all)
		v := referenceModel{
			self:            x.name,
			entries:         entries,
			neverBlock:      simNeverBlock,
			suspended:       x.table.Suspended(),
			rejectingDNSBLs: x.rejectingDNSBLs,
			budget:          h.budget,
			now:             x.clock(),
		}
		if corrupt != nil {
			corrupt(&v)
		}
		visible := v.effectiveEntries()
		for _, a := range simAddrs {
			if got, want := x.table.Decide(hostPrefix(a), x.clock()).Scope, v.decide(visible, a); got != want {
				h.fail("%s decides %s for %s, the model %s", x.name, got, a, want)
			}
		}
	}
	// Check that no entry was lost.
	have := map[string]block.Stamp{}
	for _, e := range entriesOf(h.hosts[0].table) {
		k := fmt.Sprint(e.Origin, e.Prefix, e.Kind, e.Automatic(), e.List)
		have[k] = max(have[k], e.Stamp)
	}
	newest := map[string]block.Stamp{}
	for _, s := range h.created {
		k := fmt.Sprint(s.Origin, s.Prefix, s.Kind, s.Automatic(), s.List)
		newest[k] = max(newest[k], s.Stamp)
	}
	for _, s := range h.created {
		replaced := newest[fmt.Sprint(s.Origin, s.Prefix, s.Kind, s.Automatic(), s.List)] > s.Stamp
		ended := s.Kind != block.Clear && !s.Until.IsZero() && !s.Until.After(h.now)
		if s.lost || replaced || ended || h.hosts[s.hostIndex] == h.malicious { // forged entries may supersede the malicious host's real ones
			continue
		}
		if have[fmt.Sprint(s.Origin, s.Prefix, s.Kind, s.Automatic(), s.List)] < s.Stamp {
			h.fail("lost: %s", strings.TrimSpace(formatEntries([]block.Entry{s.Entry})))
		}
	}
}

// withoutSuperseded removes automatic blocks that their origin replaced with shorter ones that have since expired. Only
// a host that was offline can still hold them. This requires a lost disk, a malicious entry, or an intervening unblock,
// which cancels them on that host too. Such blocks expire within 7 days.
func (h *history) withoutSuperseded(list []block.Entry) []block.Entry {
	return slices.DeleteFunc(slices.Clone(list), func(e block.Entry) bool {
		if !e.Automatic() || e.Stamp.Time().Add(block.MaxAutomatic+time.Second).Before(h.now) {
			return false
		}
		return slices.ContainsFunc(h.created, func(s createdEntry) bool {
			return s.Origin == e.Origin && s.Prefix == e.Prefix && s.Automatic() && s.List == e.List && s.Stamp > e.Stamp && s.Until.Before(e.Until) && s.Until.Before(h.now)
		})
	})
}

func diffLines(a, b string) string {
	var out strings.Builder
	x := strings.Split(a, "\n")
	y := strings.Split(b, "\n")
	for _, s := range x {
		if !contains(y, s) {
			out.WriteString("- " + s + "\n")
		}
	}
	for _, s := range y {
		if !contains(x, s) {
			out.WriteString("+ " + s + "\n")
		}
	}
	return out.String()
}

func simSeed(t *testing.T) uint64 {
	if s := os.Getenv("MXSHIELD_SIM_SEED"); s != "" {
		n, err := strconv.ParseUint(s, 10, 64)
		if err != nil {
			t.Fatalf("MXSHIELD_SIM_SEED: %v", err)
		}
		return n
	}
	return seeds.ForTest(t)
}

func TestHistoriesKeepInvariantsAndConverge(t *testing.T) {
	t.Parallel()
	count := 200
	if !testenv.Slow.IsMet() {
		count = 10
	}
	if s := os.Getenv("MXSHIELD_SIM"); s != "" {
		var err error
		if count, err = strconv.Atoi(s); err != nil {
			t.Fatalf("MXSHIELD_SIM: %v", err)
		}
	}
	seed := simSeed(t)
	t.Logf("%d histories starting at seed %d", count, seed)
	for i := range uint64(count) {
		h := simulate(seed+i, injectedFault{})
		if len(h.violations) > 0 {
			t.Fatalf("MXSHIELD_SIM=1 MXSHIELD_SIM_SEED=%d:\n%s\n\n%s", h.seed, strings.Join(h.violations, "\n"), strings.Join(h.trace, "\n"))
		}
	}
}

// A simulator that never fails proves nothing. This test breaks one rule in the reference model and expects the
// simulator to notice that the model and the tables disagree. A disk that corrupts entries must be detected too.
func TestSimulatorFindsInjectedFaults(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	seed := simSeed(t)
	for name, f := range map[string]injectedFault{
		"clears forgotten at stamp + 7 d": {model: expireUnblocksEarly},
		"no hold":                         {model: dropGracePeriods},
		"last writer's until":             {model: useLastWriterExpiry},
		"budgets for the newest":          {model: func(v *referenceModel) { v.newestFirst = true }},
		"a restart ends the holds":        {disk: dropGracePeriod},
		"no checksums":                    {noChecksums: true},
		"all hosts reject by all lists":   {model: func(v *referenceModel) { v.rejectingDNSBLs = []uint16{1, 2, 3} }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for i := range uint64(1000) {
				if h := simulate(seed+i, f); len(h.violations) > 0 {
					t.Logf("found in history %d (seed %d): %s", i+1, h.seed, h.violations[0])
					return
				}
			}
			t.Errorf("not found in 1000 histories starting at seed %d", seed)
		})
	}
}

func dropGracePeriods(v *referenceModel) {
	for i := range v.entries {
		dropGracePeriod(&v.entries[i])
	}
}

// dropGracePeriod makes an unblock record cancel older blocks only.
func dropGracePeriod(e *block.Entry) {
	if e.Kind == block.Clear {
		e.Until = e.Stamp.Time().Truncate(time.Second)
	}
}

// expireUnblocksEarly removes unblock records 7 days after their timestamp, although their grace period may last 30
// days.
func expireUnblocksEarly(v *referenceModel) {
	v.entries = slices.DeleteFunc(v.entries, func(e block.Entry) bool {
		return e.Kind == block.Clear && e.Stamp.Time().Add(block.MaxAutomatic).Before(v.now)
	})
}

// useLastWriterExpiry gives all automatic blocks of a prefix, across origins, the timestamp and expiry of the newest
// one.
func useLastWriterExpiry(v *referenceModel) {
	last := map[netip.Prefix]block.Entry{}
	for _, e := range v.entries {
		if e.Automatic() && e.Stamp > last[e.Prefix].Stamp {
			last[e.Prefix] = e
		}
	}
	for i := range v.entries {
		if e := &v.entries[i]; e.Automatic() {
			e.Stamp = last[e.Prefix].Stamp
			e.Until = last[e.Prefix].Until
		}
	}
}
