package dnsbl

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// A Pattern matches the return codes of a DNSBL, which are IPv4 addresses in 127.0.0.0/8. It holds a set of values for
// each of the four octets. For example, 127.0.0.[2..4;9] matches 127.0.0.2, 127.0.0.3, 127.0.0.4 and 127.0.0.9. The
// zero Pattern matches nothing.
type Pattern struct {
	text   string
	octets [4]sketch.ByteSet
}

func (p Pattern) String() string { return p.text }

// Match reports whether the return code a matches the pattern.
func (p *Pattern) Match(a netip.Addr) bool {
	if !a.Is4() {
		return false
	}
	for i, b := range a.As4() {
		if !p.octets[i].Has(b) {
			return false
		}
	}
	return true
}

// maxPatternLen is the maximum length of a pattern in bytes.
const maxPatternLen = 512

// ParsePattern parses a filter of postscreen_dnsbl_sites (Postfix postconf(5)): d.d.d.d, where each part may be a list
// of numbers and ranges in brackets, as in 127.0.0.[2..11] or 127.0.[1;2].[0..3;7].
func ParsePattern(s string) (Pattern, error) {
	p := Pattern{text: s}
	if len(s) > maxPatternLen {
		return p, fmt.Errorf("the return code filter is longer than %d bytes", maxPatternLen)
	}

	// Parse four parts with dots between them.
	rest := s
	for i := range p.octets {
		if i > 0 {
			var hasDot bool
			rest, hasDot = strings.CutPrefix(rest, ".")
			if !hasDot {
				return p, fmt.Errorf("%q: expected 4 octets, found %d", s, i)
			}
		}

		var err error
		rest, err = p.addOctet(i, rest)
		if err != nil {
			return p, fmt.Errorf("%q: %w", s, err)
		}
	}
	if rest != "" {
		return p, fmt.Errorf("%q: unexpected %q at the end", s, rest)
	}

	for first := range 256 {
		if first != 127 && p.octets[0].Has(byte(first)) {
			return p, fmt.Errorf("%q: DNSBL return codes must start with 127 (RFC 5782)", s)
		}
	}
	return p, nil
}

// addOctet adds the number or the list in brackets at the start of s to octet i, and returns the rest of s.
func (p *Pattern) addOctet(i int, s string) (rest string, err error) {
	if !strings.HasPrefix(s, "[") {
		number, _, _ := strings.Cut(s, ".")
		return s[len(number):], p.addRange(i, number, number) // a number is a range of one
	}

	list, rest, closed := strings.Cut(s[1:], "]")
	if !closed {
		return "", errors.New("missing closing bracket")
	}
	for item := range strings.SplitSeq(list, ";") {
		lo, hi, isRange := strings.Cut(item, "..")
		if !isRange {
			hi = lo
		}
		if err := p.addRange(i, lo, hi); err != nil {
			return "", err
		}
	}
	return rest, nil
}

// addRange adds the values from lo to hi, inclusive, to octet i.
func (p *Pattern) addRange(i int, lo, hi string) error {
	first, err := parseOctet(lo)
	if err != nil {
		return err
	}
	last, err := parseOctet(hi)
	if err != nil {
		return err
	}
	if first > last {
		return fmt.Errorf("the range %d..%d is empty", first, last)
	}

	for v := first; v <= last; v++ {
		p.octets[i].Add(byte(v))
	}
	return nil
}

func parseOctet(s string) (uint64, error) {
	n, err := strconv.ParseUint(s, 10, 8)
	if err != nil || len(s) > 3 {
		return 0, fmt.Errorf("%q is not a number from 0 to 255", s)
	}
	return n, nil
}

// anyNonErrorCode matches all answers except error codes and addresses outside 127/8.
var anyNonErrorCode = mustPattern("127.[0..254].[0..255].[2..254]")

// mustPattern is like ParsePattern, but panics on an error. It is for the built-in patterns.
func mustPattern(s string) Pattern {
	p, err := ParsePattern(s)
	if err != nil {
		panic(err)
	}
	return p
}
