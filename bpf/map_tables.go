package bpf

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// Scopes say which ports an entry closes. Each closes the ports of those before it, too. Scope 0 is a hole: the addresses
// pass although a wider prefix is blocked.
const (
	ScopeMX         uint8 = 1 // the mx ports
	ScopeSubmission uint8 = 2 // the submission ports
	ScopeAll        uint8 = 3 // the mailbox ports, and so all
)

// ErrFull is returned by Set when the table has no room.
var ErrFull = errors.New("table is full")

// Rule is an entry as the kernel has it.
type Rule struct {
	Prefix netip.Prefix
	Scope  uint8     // 0 is a hole
	Until  time.Time // zero: no end
	Drops  uint64    // packets dropped because of it
}

// tables is the writer of the block tables, with the bookkeeping that it needs. Its methods are called with the lock of
// the Shield held.
//
// Blocks of an IPv4 /32 or an IPv6 /64 are nearly all there are. They are in the exact tables. All other blocks, and
// all holes, are in the CIDR tables, which are tries. The programs ask the exact table first, and it would hide longer
// prefixes inside a /64. So a /64 with something longer inside is in the trie, for as long as that is there.
//
// When an entry moves from one table to the other, it is written at the new place before it is deleted at the old one.
// So a blocked source stays blocked. The number of drops is read and written with it, and drops in the microseconds
// between are not counted. The same is true when Set changes a CIDR.
type tables struct {
	log      *slog.Logger
	jiffies  *jiffyClock
	maxExact int // entries that an exact table may grow to

	gen       *generation             // changed only with attachMu held, too
	cidrs     cidrSet                 // what the tries hold
	carried   map[netip.Prefix]uint64 // drops of exact entries that their counters no longer hold
	collected time.Time               // when the counters were last emptied into carried
	clock     int64                   // wall time minus jiffies, in ns, with which the entries were written
	roomy     [2]time.Time            // since when exact_v4 and exact_v6 are mostly empty; zero: they are not
}

func newTables(o Options, jiffies *jiffyClock) tables {
	return tables{
		log: o.Log, jiffies: jiffies, maxExact: o.MaxExact,
		cidrs: newCIDRSet(), carried: map[netip.Prefix]uint64{}, collected: time.Now(),
	}
}

// entry is what a table says about a prefix.
type entry struct {
	word  uint32 // end and scope, see c/maps.h
	drops uint64
}

func (e entry) scope() uint8 { return uint8(e.word) & ScopeAll }

// errNoRoom says that the exact table must be rebuilt before the entry fits in.
var errNoRoom = errors.New("no room in the exact table")

func checkEntry(p netip.Prefix, scope uint8) error {
	if scope&^ScopeAll != 0 {
		return fmt.Errorf("unknown scope bits %#x", scope)
	}
	return checkPrefix(p)
}

// word packs the end and the scope of an entry, see c/maps.h.
func (t *tables) word(scope uint8, until time.Time) uint32 {
	return t.jiffies.toUnits(until, t.clock)<<timeShift | uint32(scope)
}

// rule is what people see of an entry that was written with this clock. It needs no lock.
func (t *tables) rule(p netip.Prefix, e entry, clock int64) Rule {
	return Rule{Prefix: p, Scope: e.scope(), Until: t.jiffies.toWall(e.word>>timeShift, clock), Drops: e.drops}
}

// set writes an entry into the table where it belongs.
func (t *tables) set(p netip.Prefix, word uint32) error {
	e := entry{word: word}
	inCIDRs := t.cidrs.has(p)
	if inCIDRs {
		old, _, err := t.getCIDR(p)
		if err != nil {
			return err
		}
		e.drops = old.drops
	}
	if !isExactSize(p) {
		if isLonger(p) && !inCIDRs {
			return t.setInside64(p, e)
		}
		return t.putCIDR(p, e)
	}

	if e.scope() == 0 || t.cidrs.longer[p] > 0 {
		old, inExact := t.getExact(p)
		e.drops += old.drops
		if err := t.putCIDR(p, e); err != nil {
			return err
		}
		if inExact {
			t.deleteExact(p)
		}
		return nil
	}
	if err := t.putExact(p, e); err != nil {
		return err
	}
	if inCIDRs {
		t.announceMove()
		return t.deleteCIDR(p)
	}
	return nil
}

// setInside64 adds a prefix longer than /64. If its /64 is in the exact table, the /64 moves to the trie first.
func (t *tables) setInside64(p netip.Prefix, e entry) error {
	around := net64(p)
	old, inExact := t.getExact(around)
	if inExact {
		if err := t.putCIDR(around, old); err != nil {
			return err
		}
	}
	if err := t.putCIDR(p, e); err != nil {
		if inExact { // go back: the exact entry is still there and decides
			return errors.Join(err, t.deleteCIDR(around))
		}
		return err
	}
	if inExact {
		t.deleteExact(around)
	}
	return nil
}

func (t *tables) remove(p netip.Prefix) error {
	if isExactSize(p) {
		t.deleteExact(p)
	}
	if t.cidrs.has(p) {
		if err := t.deleteCIDR(p); err != nil {
			return err
		}
	}
	if isLonger(p) && t.cidrs.longer[net64(p)] == 0 {
		return t.moveBack(net64(p))
	}
	return nil
}

// moveBack moves a blocked /64 back to the exact table, after the last longer prefix inside it has gone.
func (t *tables) moveBack(p netip.Prefix) error {
	if !t.cidrs.has(p) {
		return nil
	}
	e, _, err := t.getCIDR(p)
	if err != nil || e.scope() == 0 {
		return err
	}
	if err := t.putExact(p, e); err != nil {
		if errors.Is(err, ErrFull) {
			return nil // the trie is slower, and as right
		}
		return err
	}
	t.announceMove()
	return t.deleteCIDR(p)
}

// announceMove is called when an entry is in both tables and is about to leave the trie. A program may have looked into
// the exact table before the entry came there. The new number makes it look again, see c/decide.h.
func (t *tables) announceMove() { atomic.AddUint64(&t.gen.state.Moves, 1) }

// get returns the entry of exactly p, from whichever table it is in.
func (t *tables) get(p netip.Prefix) (e entry, found bool, err error) {
	if isExactSize(p) {
		e, found = t.getExact(p)
	}
	if !found && t.cidrs.has(p) {
		return t.getCIDR(p)
	}
	return e, found, nil
}

// belongsIntoExact says that p belongs into the exact table, and that the tries hold nothing of it.
func (t *tables) belongsIntoExact(p netip.Prefix, scope uint8) bool {
	return isExactSize(p) && scope != 0 && (len(t.cidrs.all) == 0 || !t.cidrs.has(p) && t.cidrs.longer[p] == 0)
}

// takeOver makes the bookkeeping from the tables of an earlier process. It also mends what is left when that process was
// killed in the middle of a move: the same prefix in both tables.
func (t *tables) takeOver() error {
	if t.clock = t.gen.state.Clock; t.clock == 0 {
		var err error
		if t.clock, err = t.jiffies.wallMinusJiffies(); err != nil {
			return err
		}
		atomic.StoreInt64(&t.gen.state.Clock, t.clock)
	}
	if err := t.readCIDRs(); err != nil {
		return err
	}
	t.refreshNear()
	t.tellCIDRs()

	for p := range t.cidrs.all {
		if isExactSize(p) {
			if err := t.mend(p); err != nil {
				return fmt.Errorf("mend %s: %w", p, err)
			}
		}
	}
	// A longer prefix was set, and its /64 is still in the exact table.
	for p := range t.cidrs.longer {
		e, found := t.getExact(p)
		if !found {
			continue
		}
		if err := t.putCIDR(p, e); err != nil {
			return err
		}
		t.deleteExact(p)
	}
	return nil
}

// readCIDRs notes what the tries hold.
func (t *tables) readCIDRs() error {
	var v shieldCidrValue
	var k4 shieldCidrV4Key
	it := t.gen.maps[shieldMapCidrV4].Iterate()
	for it.Next(&k4, &v) {
		t.cidrs.add(cidrV4Prefix(k4))
	}
	if err := it.Err(); err != nil {
		return fmt.Errorf("read cidr_v4: %w", err)
	}
	var k6 shieldCidrV6Key
	it = t.gen.maps[shieldMapCidrV6].Iterate()
	for it.Next(&k6, &v) {
		t.cidrs.add(cidrV6Prefix(k6))
	}
	if err := it.Err(); err != nil {
		return fmt.Errorf("read cidr_v6: %w", err)
	}
	return nil
}

// mend leaves a prefix of an exact size, which is in a trie, in one table only. Which of two entries is the newer one
// is not known, and the agent sets all entries again after its start. Until then a hole wins, so that nobody is blocked
// by mistake, and a /64 stays in the trie if something longer is inside it.
func (t *tables) mend(p netip.Prefix) error {
	e, _, err := t.getCIDR(p)
	if err != nil {
		return err
	}
	if e.scope() == 0 || t.cidrs.longer[p] > 0 {
		t.deleteExact(p)
		return nil
	}
	if _, both := t.getExact(p); both {
		t.announceMove()
		return t.deleteCIDR(p)
	}
	if err := t.moveBack(p); !errors.Is(err, errNoRoom) {
		return err
	}
	return nil // the trie is as right
}

// exactCopy is an entry of an exact table as it was at one moment.
type exactCopy struct {
	key   uint64
	word  uint32
	drops uint32
}

// contents is a copy of what the tables hold. Entries move about in an exact table, so a walk without the lock would miss
// some. The copy takes 16 bytes for each exact entry.
type contents struct {
	v4, v6  []exactCopy
	carried map[netip.Prefix]uint64
	cidrs   []netip.Prefix
	clock   int64
}

func (t *tables) snapshot() contents {
	entries := func(x *exactTable) []exactCopy {
		all := make([]exactCopy, 0, x.used)
		x.each(func(line, slot int, key uint64, word uint32) {
			all = append(all, exactCopy{key, word, atomic.LoadUint32(x.drops(line, slot))})
		})
		return all
	}
	return contents{
		v4: entries(t.gen.v4), v6: entries(t.gen.v6),
		carried: maps.Clone(t.carried), cidrs: slices.Collect(maps.Keys(t.cidrs.all)), clock: t.clock,
	}
}

// eachExact calls f with the exact entries until f returns false, which it returns then.
func (c *contents) eachExact(f func(p netip.Prefix, e entry) bool) bool {
	for _, e := range c.v4 {
		if p := exactV4Prefix(uint32(e.key)); !f(p, entry{e.word, uint64(e.drops) + c.carried[p]}) {
			return false
		}
	}
	for _, e := range c.v6 {
		if p := exactV6Prefix(e.key); !f(p, entry{e.word, uint64(e.drops) + c.carried[p]}) {
			return false
		}
	}
	return true
}
