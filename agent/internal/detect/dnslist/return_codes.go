package dnslist

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// Pattern matches DNSBL return codes. It holds a set of values for each of the four octets.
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
	rest := s
	for i := range p.octets {
		var part string
		if strings.HasPrefix(rest, "[") {
			end := strings.IndexByte(rest, ']')
			if end < 0 {
				return p, fmt.Errorf("%q: missing closing bracket", s)
			}
			part = rest[1:end]
			rest = rest[end+1:]
			for _, r := range strings.Split(part, ";") {
				lo, hi, isRange := strings.Cut(r, "..")
				if !isRange {
					hi = lo
				}
				if err := p.addRange(i, lo, hi); err != nil {
					return p, fmt.Errorf("%q: %w", s, err)
				}
			}
		} else {
			end := strings.IndexByte(rest, '.')
			if end < 0 {
				end = len(rest)
			}
			part = rest[:end]
			rest = rest[end:]
			if err := p.addRange(i, part, part); err != nil {
				return p, fmt.Errorf("%q: %w", s, err)
			}
		}
		if i < 3 {
			if !strings.HasPrefix(rest, ".") {
				return p, fmt.Errorf("%q: expected 4 octets, found %d", s, i+1)
			}
			rest = rest[1:]
		}
	}
	if rest != "" {
		return p, fmt.Errorf("%q: unexpected %q at the end", s, rest)
	}
	for b := range 256 {
		if b != 127 && p.octets[0].Has(byte(b)) {
			return p, fmt.Errorf("%q: DNSBL return codes must start with 127 (RFC 5782)", s)
		}
	}
	return p, nil
}

func (p *Pattern) addRange(i int, lo, hi string) error {
	a, err := parseOctet(lo)
	if err != nil {
		return err
	}
	b, err := parseOctet(hi)
	if err != nil {
		return err
	}
	if a > b {
		return fmt.Errorf("the range %d..%d is empty", a, b)
	}
	for v := a; v <= b; v++ {
		p.octets[i].Add(byte(v))
	}
	return nil
}

func parseOctet(s string) (int, error) {
	n, err := strconv.ParseUint(s, 10, 8)
	if err != nil || len(s) > 3 {
		return 0, fmt.Errorf("%q is not a number from 0 to 255", s)
	}
	return int(n), nil
}

// PointsPerWeight is the score for a listing on a DNSBL that has weight 1 in postscreen's syntax. By default,
// postscreen rejects a client for one such listing. mxshield requires three, because its blocks last for days. `replay
// --trust-lists` uses the same value.
const PointsPerWeight = 35

// MaxPoints is the largest penalty or credit that a return code may have.
const MaxPoints = 1000

// anyNonErrorCode matches all answers except error codes and addresses outside 127/8.
var anyNonErrorCode = mustPattern("127.[0..254].[0..255].[2..254]")

func mustPattern(s string) Pattern {
	p, err := ParsePattern(s)
	if err != nil {
		panic(err)
	}
	return p
}

var errInvalidZone = errors.New("is not a valid domain name")

// ParseSite parses an item of Postfix's postscreen_dnsbl_sites: zone[=filter][*weight]. The weight is an integer and
// defaults to 1; see PointsPerWeight. A built-in zone with neither a filter nor a weight uses its built-in return codes
// and points. Otherwise, if there is no filter, every return code except error codes counts as a listing.
func ParseSite(s string) (List, error) {
	if len(s) > 1024 {
		return List{}, errors.New("the entry is longer than 1024 bytes")
	}
	rest, weight, weighed := strings.Cut(s, "*")
	zone, filter, filtered := strings.Cut(rest, "=")
	points := float64(PointsPerWeight)
	if weighed {
		n, err := strconv.Atoi(weight)
		if err != nil || n == 0 {
			return List{}, fmt.Errorf("invalid weight %q: expected a nonzero integer such as 2 or -1", weight)
		}
		points *= float64(n)
		if math.Abs(points) > MaxPoints {
			return List{}, fmt.Errorf("weight %d is out of range (the limit is %d)", n, MaxPoints/PointsPerWeight)
		}
	}
	l, err := NewList(zone)
	if err != nil {
		return List{}, err
	}
	if !filtered && !weighed && len(l.Codes) > 0 {
		return l, nil
	}
	if !filtered {
		l.Codes = []Code{{Pattern: anyNonErrorCode, Points: points}}
		return l, nil
	}
	p, err := ParsePattern(filter)
	if err != nil {
		return List{}, err
	}
	l.Codes = []Code{{Pattern: p, Points: points}}
	return l, nil
}

// normalizeZone validates the zone name of a list and returns it in lower case without a trailing dot.
func normalizeZone(s string) (string, error) {
	z := strings.ToLower(strings.TrimSuffix(s, "."))
	labels := dns.SplitDomainName(z)
	// Leave room in front of the zone for a reversed IPv6 address (64 octets) and an access key.
	if len(labels) < 2 || len(z) > 150 || strings.HasSuffix(z, ".") {
		return "", errInvalidZone
	}
	for _, l := range labels {
		if len(l) == 0 || len(l) > 63 || strings.Trim(l, "abcdefghijklmnopqrstuvwxyz0123456789-_") != "" {
			return "", errInvalidZone
		}
	}
	return z, nil
}

// queryName returns the DNSBL query name: the octets or nibbles of the address in reverse order, followed by the zone
// (RFC 5782 2.1, 2.4). It treats ::ffff:127.0.0.2 as an IPv6 address.
func queryName(a netip.Addr, zone string) string {
	var b strings.Builder
	if a.Is4() {
		o := a.As4()
		fmt.Fprintf(&b, "%d.%d.%d.%d.", o[3], o[2], o[1], o[0])
	} else {
		const hex = "0123456789abcdef"
		o := a.As16()
		for i := 15; i >= 0; i-- {
			b.WriteByte(hex[o[i]&15])
			b.WriteByte('.')
			b.WriteByte(hex[o[i]>>4])
			b.WriteByte('.')
		}
	}
	b.WriteString(zone)
	b.WriteByte('.')
	return b.String()
}

// toMappedIPv6 returns an IPv4 address as ::ffff:a.b.c.d, the form that the test entries of IPv6 lists use.
func toMappedIPv6(a netip.Addr) netip.Addr { return netip.AddrFrom16(a.As16()) }
