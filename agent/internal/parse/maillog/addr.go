package maillog

import (
	"bytes"
	"net/netip"
)

// parseAddr parses an IP address strictly, without leading zeros, host names or trailing text. It unmaps IPv4-mapped
// addresses and drops a zone. It rejects the unspecified addresses 0.0.0.0 and ::.
func parseAddr(b []byte) (netip.Addr, bool) {
	// The longest IPv6 address has 45 bytes. The length limit allows about as many again for a zone ID.
	if len(b) < 2 || len(b) > 96 {
		return netip.Addr{}, false
	}
	var v4 [4]byte
	if parseIPv4(b, &v4) {
		a := netip.AddrFrom4(v4)
		return a, !a.IsUnspecified()
	}
	colon := false
	for i, c := range b {
		if c == ':' {
			colon = true
			continue
		}
		if c == '%' && colon && i+1 < len(b) {
			b = b[:i]
			break
		}
		if !isHex(c) && c != '.' {
			return netip.Addr{}, false // reject text such as "unknown" without allocating an error
		}
	}
	if !colon || len(b) > 45 {
		return netip.Addr{}, false
	}
	a, ok := parseIPv6(b)
	if !ok {
		return netip.Addr{}, false
	}
	a = a.Unmap()
	return a, !a.IsUnspecified()
}

// scanIPv4 parses a dotted quad at the start of b and returns its length, or 0 if there is none. The caller must check
// the text that follows.
func scanIPv4(b []byte, out *[4]byte) int {
	n, part := 0, 0
	for n < len(b) {
		v := uint(b[n] - '0')
		if v > 9 {
			return 0
		}
		n++
		if n < len(b) && b[n]-'0' < 10 {
			if v == 0 {
				return 0 // a leading zero is ambiguous between octal and decimal
			}
			v = v*10 + uint(b[n]-'0')
			n++
			if n < len(b) && b[n]-'0' < 10 {
				if v = v*10 + uint(b[n]-'0'); v > 255 {
					return 0
				}
				n++
			}
		}
		out[part&3] = byte(v)
		if part++; part == 4 {
			if n < len(b) && b[n]-'0' < 10 {
				return 0
			}
			return n
		}
		if n == len(b) || b[n] != '.' {
			return 0
		}
		n++
	}
	return 0
}

func parseIPv4(b []byte, out *[4]byte) bool { return len(b) > 0 && scanIPv4(b, out) == len(b) }

// parseIPv6 parses the RFC 4291 text form: up to eight groups of one to four hex digits, at most one "::", and an
// optional trailing dotted quad. It replaces netip.ParseAddr, which allocates a string and an error.
func parseIPv6(b []byte) (netip.Addr, bool) {
	var out [16]byte
	// n counts the bytes written to out, gap is the offset of "::" in out, and i is the read position in b.
	n, gap, i := 0, -1, 0
	if len(b) >= 2 && b[0] == ':' {
		if b[1] != ':' {
			return netip.Addr{}, false
		}
		gap, i = 0, 2
	}
	for i < len(b) {
		if n == 16 {
			return netip.Addr{}, false
		}
		start, v := i, 0
		for i < len(b) && isHex(b[i]) && i-start < 5 {
			v = v<<4 | unhex(b[i])
			i++
		}
		if i < len(b) && b[i] == '.' {
			var v4 [4]byte
			if n > 12 || !parseIPv4(b[start:], &v4) {
				return netip.Addr{}, false
			}
			n += copy(out[n:], v4[:])
			break
		}
		if i == start || i-start > 4 {
			return netip.Addr{}, false
		}
		out[n], out[n+1] = byte(v>>8), byte(v)
		n += 2
		if i == len(b) {
			break
		}
		if b[i] != ':' || i+1 == len(b) {
			return netip.Addr{}, false
		}
		i++
		if b[i] == ':' {
			if gap >= 0 {
				return netip.Addr{}, false
			}
			gap = n
			i++
		}
	}
	if gap < 0 {
		return netip.AddrFrom16(out), n == 16
	}
	if n == 16 {
		return netip.Addr{}, false // "::" must stand for at least one group
	}
	tail := n - gap
	copy(out[16-tail:], out[gap:n])
	clear(out[gap : 16-tail])
	return netip.AddrFrom16(out), true
}

// parseHostAddr parses a Postfix client, HOST[IP] or HOST[IP]:PORT, at the start of b and returns the remaining text.
// Postfix has validated HOST, so any byte that is invalid in a host name means that b does not start with a client.
func parseHostAddr(b []byte) (a netip.Addr, rest []byte, ok bool) {
	i := countLeading(b, classHost, 256)
	if i == 0 || i > 255 {
		return a, nil, false
	}
	return parseBracketedAddr(b[i:])
}

// parseBracketedAddr parses [IP] or [IP]:PORT at the start of b, which is how postscreen logs a client.
func parseBracketedAddr(b []byte) (a netip.Addr, rest []byte, ok bool) {
	if len(b) == 0 || b[0] != '[' {
		return a, nil, false
	}
	i := bytes.IndexByte(b[:min(len(b), 100)], ']')
	if i < 0 {
		return a, nil, false
	}
	if a, ok = parseAddr(b[1:i]); !ok {
		return a, nil, false
	}
	b = b[i+1:]
	if hasPortPrefix(b) {
		n := 1
		for n < len(b) && isDigit(b[n]) {
			n++
		}
		if n > 6 {
			return a, nil, false
		}
		b = b[n:]
	}
	return a, b, true
}

func hasPortPrefix(b []byte) bool { return len(b) > 1 && b[0] == ':' && isDigit(b[1]) }

// byteClass maps each byte to a bit mask of the character classes that it belongs to.
var byteClass = func() (t [256]uint8) {
	for c := range t {
		switch {
		case '0' <= c && c <= '9':
			t[c] = classDigit | classAlnum | classHost | classHex
		case 'a' <= c|0x20 && c|0x20 <= 'f':
			t[c] = classLetter | classAlnum | classHost | classHex
		case 'a' <= c|0x20 && c|0x20 <= 'z':
			t[c] = classLetter | classAlnum | classHost
		case c == '.' || c == '-' || c == '_':
			t[c] = classHost
		case c == '<' || c == '>' || c == '"' || c == '\\':
			t[c] = classEchoSyntax
		}
		if 'A' <= c && c <= 'Z' {
			t[c] |= classUpper
		}
	}
	return t
}()

const (
	classDigit = 1 << iota
	classLetter
	classUpper
	classHex
	classHost
	classAlnum
	classEchoSyntax // characters that delimit client input quoted in an SMTP reply: < > " \
)

func isDigit(c byte) bool    { return c-'0' < 10 }
func isUpper(c byte) bool    { return c-'A' < 26 }
func isAlpha(c byte) bool    { return c|0x20-'a' < 26 }
func isAlnum(c byte) bool    { return byteClass[c]&classAlnum != 0 }
func isHostByte(c byte) bool { return byteClass[c]&classHost != 0 }
func isHex(c byte) bool      { return byteClass[c]&classHex != 0 }

// countLeading returns the number of leading bytes of b that are in the character class, up to limit.
func countLeading(b []byte, class uint8, limit int) int {
	b = b[:min(len(b), limit)]
	n := 0
	for n+8 <= len(b) {
		c := (*[8]byte)(b[n:])
		if byteClass[c[0]]&byteClass[c[1]]&byteClass[c[2]]&byteClass[c[3]]&byteClass[c[4]]&byteClass[c[5]]&byteClass[c[6]]&byteClass[c[7]]&class == 0 {
			break
		}
		n += 8
	}
	for n < len(b) && byteClass[b[n]]&class != 0 {
		n++
	}
	return n
}

func unhex(c byte) int {
	if isDigit(c) {
		return int(c - '0')
	}
	return int(c|0x20-'a') + 10
}
