package listfile

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"go4.org/netipx"

	"github.com/mxshield/mxshield/agent/block"
)

// maxPrefixes limits the size of a list. A range on a single line can expand to two hundred prefixes, so a short file
// could otherwise exhaust memory.
const maxPrefixes = 4 << 20

var errTooManyEntries = fmt.Errorf("the list has more than %d entries", maxPrefixes)

// entries collects the entries of a list in the order of the file.
type entries struct {
	wanted action // reject for a blocklist, permit for an allowlist
	line   int    // number of the line being read

	// The entries are stored in chunks, because growing one slice would need several times its size in memory.
	chunks []*[chunkSize]entry
	count  int
}

const chunkSize = 1 << 10

// An entry is a prefix with its details, in a compact form without pointers.
type entry struct {
	addr      [16]byte // IPv4 addresses are mapped to IPv6
	line      int32
	bits      uint8 // prefix length, or noPrefix
	action    action
	ordered   bool // the entry is in a table in which the first match wins
	continued bool // the prefix belongs to the same range as the previous one
}

// noPrefix marks a skipped entry that is not an address.
const noPrefix = 0xff

func (e *entry) prefix() netip.Prefix {
	if e.bits == noPrefix {
		return netip.Prefix{}
	}
	return netip.PrefixFrom(netip.AddrFrom16(e.addr).Unmap(), int(e.bits))
}

// add adds an IP address, a CIDR or a range.
func (e *entries) add(text string, a action) error {
	if !strings.Contains(text, "-") {
		p, err := block.ParsePrefix(text)
		if err != nil {
			return err
		}
		return e.addPrefix(p, entry{action: a})
	}
	r, err := parseAddress(text)
	if err != nil {
		return err
	}
	for i, p := range r.Prefixes() {
		if err := e.addPrefix(p, entry{action: a, continued: i > 0}); err != nil {
			return err
		}
	}
	return nil
}

func (e *entries) addAll(words iter.Seq[string], a action) error {
	for w := range words {
		if err := e.add(w, a); err != nil {
			return err
		}
	}
	return nil
}

// addPrefix adds an entry with the prefix p and the other fields of details. The prefix may be invalid.
func (e *entries) addPrefix(p netip.Prefix, details entry) error {
	if e.count == maxPrefixes {
		return errTooManyEntries
	}
	if e.count%chunkSize == 0 {
		e.chunks = append(e.chunks, new([chunkSize]entry))
	}
	details.addr = p.Addr().As16()
	details.bits = noPrefix
	details.line = int32(e.line)
	if p.IsValid() {
		details.bits = uint8(p.Bits())
	}
	*e.at(e.count) = details
	e.count++
	return nil
}

func (e *entries) len() int { return e.count }

func (e *entries) at(i int) *entry { return &e.chunks[i/chunkSize][i%chunkSize] }

// includes reports whether entries with the action a belong to the result.
func (e *entries) includes(a action) bool { return a == noAction || a == e.wanted }

// combine returns the action of an entry that has two. An action that excludes the entry takes precedence.
func (e *entries) combine(a, b action) action {
	if b == noAction || !e.includes(a) && b != inactive {
		return a
	}
	return b
}

// apply gives an action to the entries with indexes from start up to end.
func (e *entries) apply(start, end int, a action) {
	for i := start; i < end; i++ {
		e.at(i).action = e.combine(e.at(i).action, a)
	}
}

// result returns the wanted entries without the exceptions.
func (e *entries) result() (List, error) {
	var l List
	except := e.exceptions()
	l.Prefixes = slices.Grow(l.Prefixes, e.count-len(except.sorted))
	for i := range e.count {
		d := e.at(i)
		p := d.prefix()
		parts := []netip.Prefix{p}
		if !e.includes(d.action) || except.precedes(p, i) {
			l.countSpared(d)
			continue
		}
		if len(except.sorted) > 0 {
			parts = except.subtractFrom(p)
		}
		for _, p := range parts {
			if IsUnroutable(p) {
				l.LeftOut++
			} else {
				l.Prefixes = append(l.Prefixes, p)
			}
		}
		if len(l.Prefixes) > maxPrefixes {
			return List{}, fmt.Errorf("line %d: %w", d.line, errTooManyEntries)
		}
	}
	return l, nil
}

func (l *List) countSpared(d *entry) {
	if d.continued {
		return
	}
	l.Spared++
	if len(l.SparedLines) < 10 && !slices.Contains(l.SparedLines, int(d.line)) {
		l.SparedLines = append(l.SparedLines, int(d.line))
	}
}

// exceptionSet holds the entries that are exceptions to the wanted ones.
//
// An exception always applies to the networks that contain it. Postfix would not reach one that follows its network in
// a cidr table, but the author's intent is clear. An exception applies to a narrower entry only if it precedes that
// entry in a table in which the first match wins.
type exceptionSet struct {
	sorted     []netip.Prefix
	firstIndex map[netip.Prefix]int // position of each exception that is in an ordered table
	lengths    []int                // distinct prefix lengths in firstIndex
	split      map[netip.Prefix]bool
}

func (e *entries) exceptions() *exceptionSet {
	s := &exceptionSet{firstIndex: map[netip.Prefix]int{}, split: map[netip.Prefix]bool{}}
	for i := range e.count {
		d := e.at(i)
		if e.includes(d.action) || d.action == inactive {
			continue
		}
		p := d.prefix()
		s.sorted = append(s.sorted, p)
		if _, seen := s.firstIndex[p]; d.ordered && !seen {
			s.firstIndex[p] = i
			if !slices.Contains(s.lengths, p.Bits()) {
				s.lengths = append(s.lengths, p.Bits())
			}
		}
	}
	slices.SortFunc(s.sorted, compareByAddress)
	return s
}

// compareByAddress orders prefixes so that each one is followed by those that it contains.
func compareByAddress(a, b netip.Prefix) int {
	if c := a.Addr().Compare(b.Addr()); c != 0 {
		return c
	}
	return a.Bits() - b.Bits()
}

// precedes reports whether an exception in an ordered table contains p and comes before the given index.
func (s *exceptionSet) precedes(p netip.Prefix, index int) bool {
	for _, bits := range s.lengths {
		if bits <= p.Bits() {
			if i, ok := s.firstIndex[netip.PrefixFrom(p.Addr(), bits).Masked()]; ok && i < index {
				return true
			}
		}
	}
	return false
}

// subtractFrom returns the parts of p that remain without the exceptions inside it. It splits each prefix only once and
// returns nothing for a repetition, which would otherwise take quadratic time.
func (s *exceptionSet) subtractFrom(p netip.Prefix) (parts []netip.Prefix) {
	i, _ := slices.BinarySearchFunc(s.sorted, p, compareByAddress)
	if i == len(s.sorted) || !p.Contains(s.sorted[i].Addr()) {
		return []netip.Prefix{p}
	}
	if s.split[p] {
		return nil
	}
	s.split[p] = true
	next := p.Addr() // the first address after the exceptions so far; invalid at the end of the address space
	for ; i < len(s.sorted) && p.Contains(s.sorted[i].Addr()) && next.IsValid() && len(parts) <= maxPrefixes; i++ {
		if x := s.sorted[i]; !x.Addr().Less(next) {
			parts = append(parts, netipx.IPRangeFrom(next, x.Addr().Prev()).Prefixes()...)
			next = netipx.PrefixLastIP(x).Next()
		}
	}
	return append(parts, netipx.IPRangeFrom(next, netipx.PrefixLastIP(p)).Prefixes()...)
}
