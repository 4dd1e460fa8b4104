package listfile

import (
	"fmt"
	"iter"
	"math"
	"net/netip"
	"slices"
	"strings"

	"go4.org/netipx"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// This file collects the entries of a list, and computes the result from them. An entry is an address or network with
// an optional action. The caller wants one action: reject for a blocklist, or permit for an allowlist. An entry with
// another action is an exception, which is cut out of the networks that contain it. For example, the blocklist
//
//	192.0.2.0/26   OK
//	192.0.2.0/24   REJECT
//
// yields 192.0.2.64/26 and 192.0.2.128/25.

// maxPrefixes limits the size of a list. A range on a single line can expand to two hundred prefixes, so a short file
// could otherwise exhaust memory.
const maxPrefixes = 4 << 20

var errTooManyEntries = fmt.Errorf("the list has more than %d entries", maxPrefixes)

// entries collects the entries of a list in the order of the file.
type entries struct {
	wanted action   // reject for a blocklist, permit for an allowlist
	line   int      // number of the line being read
	titles []string // lines before the first entry that were skipped

	ignoreIP *IgnoreIP // nil unless the file has fail2ban's ignoreip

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

	mayBePrivate bool // the result includes the entry even if it is unroutable
}

// noPrefix marks a skipped entry that is not an address, such as a CrowdSec decision for a country.
const noPrefix = 0xff

func (e *entry) prefix() netip.Prefix {
	if e.bits == noPrefix {
		return netip.Prefix{}
	}

	addr := netip.AddrFrom16(e.addr)
	if e.bits <= 32 { // an IPv6 range can contain all of ::ffff:0:0/96, which is not an IPv4 prefix
		addr = addr.Unmap()
	}
	return netip.PrefixFrom(addr, int(e.bits))
}

// add adds an IP address, a CIDR or a range.
func (list *entries) add(text string, a action) error {
	if !strings.Contains(text, "-") { // not a range, so there is no need to split it into prefixes
		p, err := block.ParsePrefix(text)
		if err != nil {
			return err
		}
		return list.addPrefix(p, entry{action: a})
	}

	addresses, err := parseAddress(text)
	if err != nil {
		return err
	}
	for i, p := range addresses.Prefixes() {
		if err := list.addPrefix(p, entry{action: a, continued: i > 0}); err != nil {
			return err
		}
	}
	return nil
}

// addAll calls add for each word.
func (list *entries) addAll(words iter.Seq[string], a action) error {
	for w := range words {
		if err := list.add(w, a); err != nil {
			return err
		}
	}
	return nil
}

// addPrefix adds an entry with the prefix p and the other fields of details. The prefix may be invalid.
func (list *entries) addPrefix(p netip.Prefix, details entry) error {
	if list.count == maxPrefixes {
		return errTooManyEntries
	}

	details.addr = p.Addr().As16()
	details.line = int32(list.line)
	details.bits = noPrefix
	if p.IsValid() {
		details.bits = uint8(p.Bits())
	}

	if list.count%chunkSize == 0 {
		list.chunks = append(list.chunks, new([chunkSize]entry))
	}
	*list.at(list.count) = details
	list.count++
	return nil
}

func (list *entries) at(i int) *entry { return &list.chunks[i/chunkSize][i%chunkSize] }

// includes reports whether entries with the action a belong to the result.
func (list *entries) includes(a action) bool { return a == noAction || a == list.wanted }

// combine returns the action of an entry that has the action earlier and is also given the action later. An action that
// excludes the entry from the result takes precedence, and inactive overrides all others.
func (list *entries) combine(earlier, later action) action {
	switch {
	case later == inactive:
		return later
	case later == noAction, !list.includes(earlier):
		return earlier
	}
	return later
}

// apply gives an action to the entries with indexes from start up to end.
func (list *entries) apply(start, end int, a action) {
	for i := start; i < end; i++ {
		list.at(i).action = list.combine(list.at(i).action, a)
	}
}

// result returns the wanted entries without the exceptions.
func (list *entries) result() (List, error) {
	exceptions := list.exceptions()
	result := List{
		Prefixes: slices.Grow([]netip.Prefix(nil), list.count-exceptions.count),
		Title:    strings.Join(list.titles, "\n"),
		IgnoreIP: list.ignoreIP,
	}

	for i := range list.count {
		item := list.at(i)
		p := item.prefix()
		if !list.includes(item.action) || exceptions.precedes(p, i) {
			result.countSkipped(item)
			continue
		}

		parts := []netip.Prefix{p}
		if exceptions.count > 0 {
			parts = exceptions.subtractOnce(p)
		}
		for _, part := range parts {
			if IsUnroutable(part) && !item.mayBePrivate {
				result.LeftOut++ // the number of unroutable prefixes
			} else {
				result.Prefixes = append(result.Prefixes, part)
			}
		}

		if len(result.Prefixes) > maxPrefixes {
			return List{}, fmt.Errorf("line %d: %w", item.line, errTooManyEntries)
		}
	}
	return result, nil
}

// countSkipped records an entry that is left out because of its action. A range counts once.
func (l *List) countSkipped(item *entry) {
	if item.continued {
		return
	}

	const maxLines = 10
	l.Spared++ // the number of skipped entries
	if len(l.SparedLines) < maxLines && !slices.Contains(l.SparedLines, int(item.line)) {
		l.SparedLines = append(l.SparedLines, int(item.line))
	}
}

// exceptionSet holds the entries that are exceptions to the wanted ones.
//
// An exception always applies to the networks that contain it. Postfix would not reach one that follows its network in
// a cidr table, but the author's intent is clear. An exception applies to a narrower entry only if it precedes that
// entry in a table in which the first match wins.
type exceptionSet struct {
	// positions holds the index of each exception's first entry in an ordered table, or unordered if it has none.
	positions netkey.PrefixMap
	count     int                   // number of entries that are exceptions, including repetitions
	split     map[netip.Prefix]bool // prefixes that subtractOnce has split
}

// unordered is the position of an exception that precedes no entry.
const unordered = math.MaxUint32

// exceptions indexes the entries that are exceptions. Inactive entries are left out, because they affect no others.
func (list *entries) exceptions() *exceptionSet {
	s := &exceptionSet{split: map[netip.Prefix]bool{}}
	for i := range list.count {
		item := list.at(i)
		if list.includes(item.action) || item.action == inactive {
			continue
		}

		position := uint32(unordered)
		if item.ordered {
			position = uint32(i)
		}
		if earlier, ok := s.positions.Get(item.prefix()); !ok || position < earlier {
			s.positions.Put(item.prefix(), position)
		}
		s.count++
	}
	return s
}

// precedes reports whether an exception in an ordered table contains p and comes before the given index.
func (s *exceptionSet) precedes(p netip.Prefix, index int) bool {
	for _, position := range s.positions.Supernets(p) {
		if position < uint32(index) {
			return true
		}
	}
	return false
}

// subtractOnce returns the parts of p that remain without the exceptions inside it. If it has split p before, it
// returns nothing, because a list that repeats p would otherwise take quadratic time.
func (s *exceptionSet) subtractOnce(p netip.Prefix) (parts []netip.Prefix) {
	if s.split[p] {
		return nil
	}

	// next is the first address after the exceptions so far. It is invalid at the end of the address space.
	next := p.Addr()
	for exception := range s.positions.Subnets(p) { // sorted by address
		s.split[p] = true
		if !next.IsValid() || len(parts) > maxPrefixes {
			break
		}
		if exception.Addr().Less(next) {
			continue // it lies inside the previous exception
		}

		gap := netipx.IPRangeFrom(next, exception.Addr().Prev())
		parts = append(parts, gap.Prefixes()...)
		next = netipx.PrefixLastIP(exception).Next()
	}

	if !s.split[p] { // p contains no exception
		return []netip.Prefix{p}
	}
	tail := netipx.IPRangeFrom(next, netipx.PrefixLastIP(p))
	return append(parts, tail.Prefixes()...)
}
