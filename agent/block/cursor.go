package block

import (
	"cmp"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// A Cursor is a position in the sort order of [Table.List], directly after one entry. It remains valid when the table
// changes. The zero Cursor is the start of the list.
type Cursor = Place

// Place is the former name of [Cursor]. It remains the defined type, so that released signatures are unchanged.
//
// Deprecated: Use Cursor.
type Place struct {
	Stamp  Stamp // timestamp of the entry before the cursor
	Prefix netip.Prefix
	Kind   Kind
	Feed   string // name of the entry's feed; empty if the entry is not from a feed
	Origin string // name of the node that created the entry
}

// Cursor returns the list position directly after e.
func (e *Entry) Cursor() Cursor {
	p := Cursor{Stamp: e.Stamp, Prefix: e.Prefix, Kind: e.Kind, Origin: e.Origin}
	if e.Cause == Feed {
		p.Feed = e.Reason
	}
	return p
}

func (r *recordSet) cursor(i uint32) Cursor {
	n := r.at(i)
	return Cursor{Stamp: n.stamp, Prefix: n.key().prefix(), Kind: n.kind, Origin: r.origins.originOf(n).name}
}

// compareCursors orders entries that are not from feeds: newest first, with ties broken by prefix, kind and the name of
// the creating node.
func compareCursors(a, b Cursor) int {
	return cmp.Or(cmp.Compare(b.Stamp, a.Stamp), a.Prefix.Compare(b.Prefix), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Origin, b.Origin))
}

// MarshalText encodes the cursor as a string without spaces. The zero Cursor encodes as the empty string.
func (p Cursor) MarshalText() ([]byte, error) {
	if p == (Cursor{}) {
		return nil, nil
	}
	return fmt.Appendf(nil, "%x,%s,%s,%s,%s", uint64(p.Stamp), p.Prefix, p.Kind, p.Feed, p.Origin), nil
}

// UnmarshalText decodes the output of MarshalText.
func (p *Cursor) UnmarshalText(b []byte) error {
	*p = Cursor{}
	if len(b) == 0 {
		return nil
	}
	parts := strings.SplitN(string(b), ",", 5)
	if len(parts) != 5 {
		return fmt.Errorf("invalid list cursor %.80q", b)
	}
	stamp, err := strconv.ParseUint(parts[0], 16, 64)
	if err == nil {
		p.Prefix, err = netip.ParsePrefix(parts[1])
	}
	if err == nil {
		err = p.Kind.UnmarshalText([]byte(parts[2]))
	}
	if err != nil {
		return fmt.Errorf("invalid list cursor %.80q: %w", b, err)
	}
	p.Stamp = Stamp(stamp)
	p.Feed = parts[3]
	p.Origin = parts[4]
	return nil
}
