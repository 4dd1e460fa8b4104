package block

import (
	"cmp"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// A Place is a position in the order of [Table.List], directly after one entry. It remains valid when the table changes. The
// zero Place is the beginning.
type Place struct {
	Stamp  Stamp
	Prefix netip.Prefix
	Kind   Kind
	Feed   string // the feed of the entry; empty: the entry is from no feed
	Origin string
}

// Place returns the position after e.
func (e *Entry) Place() Place {
	p := Place{Stamp: e.Stamp, Prefix: e.Prefix, Kind: e.Kind, Origin: e.Origin}
	if e.Cause == Feed {
		p.Feed = e.Reason
	}
	return p
}

func (r *records) place(i uint32) Place {
	n := r.at(i)
	return Place{Stamp: n.stamp, Prefix: n.key().prefix(), Kind: n.kind, Origin: r.origins.of(n).name}
}

// comparePlaces sorts entries that are not from feeds: the newest first, and entries with the same stamp by their content.
func comparePlaces(a, b Place) int {
	return cmp.Or(cmp.Compare(b.Stamp, a.Stamp), a.Prefix.Compare(b.Prefix), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Origin, b.Origin))
}

// MarshalText returns the place as one word. The word for the zero Place is empty.
func (p Place) MarshalText() ([]byte, error) {
	if p == (Place{}) {
		return nil, nil
	}
	return fmt.Appendf(nil, "%x,%s,%s,%s,%s", uint64(p.Stamp), p.Prefix, p.Kind, p.Feed, p.Origin), nil
}

// UnmarshalText reads what MarshalText wrote.
func (p *Place) UnmarshalText(b []byte) error {
	*p = Place{}
	if len(b) == 0 {
		return nil
	}
	parts := strings.SplitN(string(b), ",", 5)
	if len(parts) != 5 {
		return fmt.Errorf("%.80q is no place in a list", b)
	}
	stamp, err := strconv.ParseUint(parts[0], 16, 64)
	if err == nil {
		p.Prefix, err = netip.ParsePrefix(parts[1])
	}
	if err == nil {
		err = p.Kind.UnmarshalText([]byte(parts[2]))
	}
	if err != nil {
		return fmt.Errorf("%.80q is no place in a list: %w", b, err)
	}
	p.Stamp, p.Feed, p.Origin = Stamp(stamp), parts[3], parts[4]
	return nil
}
