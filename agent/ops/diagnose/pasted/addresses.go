package pasted

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"go4.org/netipx"

	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/lib/received"
)

// This file finds the IP addresses, networks and ranges in pasted text:
//
//	192.0.2.7   192.000.002.007   [IPv6:2001:db8::7]:25
//	192.0.2.0/28   192.0.2.0/255.255.255.240   2001:db8::/64
//	192.0.2.1-192.0.2.9   192.0.2.1-9   192.0.2.1 to 192.0.2.9
//	192.0.2.1, .7 and .9

// An addrMatch is an IP address at text[start:end].
type addrMatch struct {
	addr       netip.Addr
	start, end int
	isDoubtful bool // it may be a version or a part of a longer number
}

var (
	ipv4Pattern = lazyRegexp(`\d+(?:\.\d+){3,}`)

	// ipv6Pattern includes a label, as in "IPv6:2001:db8::7", and a final IPv4 address, as in "64:ff9b::192.0.2.7".
	ipv6Pattern = lazyRegexp(`(?i)\w*(?::[0-9a-f]*){2,}(?:(?:\.\d+){3})?`)

	// versionLabelPattern matches the text before a version number, as in "Chrome/120.0.0.0".
	versionLabelPattern = lazyRegexp(`(?:(?i:\bv|\b(?:version|build|server id):? )|\s[A-Z][A-Za-z]+/)$`)
)

// scanAddrs returns the global unicast IP addresses in text, in their order.
func scanAddrs(text string) (matches []addrMatch) {
	for _, at := range ipv4Pattern().FindAllStringIndex(text, -1) {
		matches = append(matches, scanDottedNumber(text, at[0], at[1])...)
	}
	for _, at := range ipv6Pattern().FindAllStringIndex(text, -1) {
		if addr, ok := parseIPv6(text[at[0]:at[1]]); ok && addr.IsGlobalUnicast() {
			matches = append(matches, addrMatch{addr: addr, start: at[0], end: at[1]})
		}
	}

	slices.SortFunc(matches, func(a, b addrMatch) int { return cmp.Compare(a.start, b.start) })
	return matches
}

// scanDottedNumber returns the IPv4 addresses in text[start:end], which has four or more numbers between dots. More
// than four may be an address with a port, an item of a numbered list, or no address at all.
func scanDottedNumber(text string, start, end int) (matches []addrMatch) {
	add := func(numbers []string, offset int, isDoubtful bool) {
		word := strings.Join(numbers, ".")
		if addr, ok := parseIPv4(word); ok && addr.IsGlobalUnicast() {
			matches = append(matches, addrMatch{addr, offset, offset + len(word), isDoubtful})
		}
	}

	const maxLabelLength = 20
	isVersion := versionLabelPattern().MatchString(text[max(0, start-maxLabelLength):start])

	numbers := strings.Split(text[start:end], ".")
	endsInPort := len(numbers) == 5 && (len(numbers[4]) > 3 || numbers[4] == "25")
	if len(numbers) == 4 || endsInPort {
		add(numbers[:4], start, isVersion)
		return matches
	}

	last := numbers[len(numbers)-4:]
	add(numbers[:4], start, true)
	add(last, end-len(strings.Join(last, ".")), true)
	return matches
}

// parseIPv4 parses four decimal numbers between dots. Unlike netip.ParseAddr, it accepts numbers that are padded to
// three digits. Telephone numbers and dates are padded to two.
func parseIPv4(word string) (netip.Addr, bool) {
	var octets [4]byte
	for i, number := range strings.SplitN(word, ".", len(octets)) {
		n, err := strconv.ParseUint(number, 10, 8)
		if err != nil || len(number) > 3 || len(number) == 2 && number[0] == '0' {
			return netip.Addr{}, false
		}
		octets[i] = byte(n)
	}
	return netip.AddrFrom4(octets), true
}

// parseIPv6 parses an IPv6 address that may have a label before it, and a colon or a port after it.
func parseIPv6(word string) (netip.Addr, bool) {
	// The first group of a routed address has four digits, unless it is that of a client behind NAT64.
	first, rest, _ := strings.Cut(word, ":")
	isGroup := len(first) == 4 && strings.Trim(first, hexDigits) == "" || first == "64"
	if !isGroup {
		word = rest
	}

	addr, ok := received.ParseAddr(word)
	if !ok {
		word = strings.TrimSuffix(word, ":")
		addr, ok = received.ParseAddr(word)
	}
	if i := strings.LastIndexByte(word, ':'); !ok && i >= 0 {
		addr, ok = received.ParseAddr(word[:i])
	}
	return addr, ok && addr.Is6() && (addr.As16()[0] >= 0x20 || netkey.IsTranslated(addr))
}

const hexDigits = "0123456789abcdefABCDEF"

// findAddrs returns the first maxMatches distinct addresses in text.
func findAddrs(text string) (found []netip.Addr) {
	for _, m := range scanAddrs(text) {
		if !slices.Contains(found, m.addr) && len(found) < maxMatches {
			found = append(found, m.addr)
		}
	}
	return found
}

// These patterns match the text that follows an address.
var (
	prefixLengthPattern = lazyRegexp(`^\s?/\s?(\d+(?:\.\d+){3}|\d{1,3}\b)`)
	lastOctetPattern    = lazyRegexp(`^(?:[-–]\.?|\s?[-–]\s?\.|\.\.)(\d{1,3})(?:$|[^\d.]|\.(?:\D|$))`)
	rangeDashPattern    = lazyRegexp(`^ ?(?:[-–]|\.\.+)\s?$`)
	rangeWordPattern    = lazyRegexp(`(?i)^\s+(?:to|through|thru|until|bis|à|a|al|tot|t/m|-)\s+$`)
	nextOctetPattern    = lazyRegexp(`^(?:[,/] ?|,? (?:\pL{1,4}|&) )\.(\d{1,3})\b`)
	nextLabelPattern    = lazyRegexp(`^\.[a-z]`)

	// networkOfPattern matches how the reject message of mxshield names the client after the blocked network.
	networkOfPattern = lazyRegexp(`^/\d+[\s,(]+the\s+network\s+of\s`)
)

// maxSuffixLength is how many bytes after an address are searched for the rest of a network or range.
const maxSuffixLength = 40

// findPrefixes returns the addresses and networks in text, with the given role or a weaker one. A range is returned
// as the networks that cover it.
func findPrefixes(text string, r Role) (found []Identity) {
	add := func(r Role, prefixes ...netip.Prefix) {
		for _, p := range prefixes {
			found = append(found, Identity{Prefix: p, Role: r})
		}
	}

	matches := scanAddrs(text)
	for i, m := range matches {
		suffix := text[m.end:min(len(text), m.end+maxSuffixLength)]
		network, isNetwork := parseNetwork(m.addr, suffix)
		switch {
		case networkOfPattern().MatchString(suffix): // the other clients in the network are not the sender's
		case m.isDoubtful:
			add(RolePossible, HostPrefix(m.addr))
		case isNetwork && network.Addr() != m.addr: // the address of a host, with the length of its subnet
			add(r, HostPrefix(m.addr))
			add(RolePossible, network)
		case isNetwork && isProviderNetwork(network):
			add(RolePossible, network)
		case isNetwork:
			add(r, network)
		case m.addr.Is4() && nextLabelPattern().MatchString(suffix): // DNSBL queries have the octets in reverse order
			octets := m.addr.As4()
			slices.Reverse(octets[:])
			add(RolePossible, HostPrefix(m.addr), HostPrefix(netip.AddrFrom4(octets)))
		default:
			add(r, HostPrefix(m.addr))
		}

		if last, ok := parseLastOctet(m.addr, suffix); ok {
			add(r, coverRange(m.addr, last)...)
		}
		add(r, parseFurtherOctets(m.addr, text[m.end:])...)
		if i == 0 || matches[i-1].end > m.start {
			continue
		}
		previous := matches[i-1]
		switch between := text[previous.end:m.start]; {
		case rangeDashPattern().MatchString(between):
			add(r, coverRange(previous.addr, m.addr)...)
		case rangeWordPattern().MatchString(between): // "from A to B" may also describe a move or a connection
			add(RolePossible, coverRange(previous.addr, m.addr)...)
		}
	}
	return found
}

// parseNetwork returns the network of addr if suffix begins with a prefix length or a netmask.
func parseNetwork(addr netip.Addr, suffix string) (netip.Prefix, bool) {
	m := prefixLengthPattern().FindStringSubmatch(suffix)
	if m == nil {
		return netip.Prefix{}, false
	}

	bits, err := strconv.Atoi(m[1])
	if err != nil {
		mask, _ := parseIPv4(m[1])
		bits, _ = net.IPMask(mask.AsSlice()).Size() // 0 if it is no netmask
	}
	network, err := addr.Prefix(bits)
	return network, err == nil && bits >= 8
}

// isProviderNetwork reports whether a network is too wide to belong to one sender.
func isProviderNetwork(p netip.Prefix) bool {
	if p.Addr().Is4() {
		return p.Bits() < 16
	}
	return p.Bits() < 48
}

// parseLastOctet returns the end of a range such as 192.0.2.1-9. suffix is the text after the first address.
func parseLastOctet(first netip.Addr, suffix string) (last netip.Addr, ok bool) {
	m := lastOctetPattern().FindStringSubmatch(suffix)
	if m == nil || !first.Is4() {
		return last, false
	}
	return withLastOctet(first, m[1])
}

// parseFurtherOctets returns the further addresses of a list such as "192.0.2.1, .7 and .9". rest is the text after the
// first address.
func parseFurtherOctets(first netip.Addr, rest string) (hosts []netip.Prefix) {
	for first.Is4() {
		m := nextOctetPattern().FindStringSubmatch(rest[:min(len(rest), maxSuffixLength)])
		if m == nil {
			break
		}
		rest = rest[len(m[0]):]

		if addr, ok := withLastOctet(first, m[1]); ok {
			hosts = append(hosts, HostPrefix(addr))
		}
	}
	return hosts
}

// withLastOctet returns an IPv4 address with its last octet replaced by a decimal number.
func withLastOctet(addr netip.Addr, number string) (netip.Addr, bool) {
	n, err := strconv.ParseUint(number, 10, 8)
	octets := addr.As4()
	octets[3] = byte(n)
	return netip.AddrFrom4(octets), err == nil
}

// coverRange returns the networks that hold exactly the addresses from first to last. It returns nil if the two are
// in the wrong order or too far apart to be the ends of a sender's range.
func coverRange(first, last netip.Addr) []netip.Prefix {
	const maxHostBits = 16
	enclosing := netip.PrefixFrom(first, first.BitLen()-maxHostBits).Masked()
	if !enclosing.Contains(last) {
		return nil
	}
	return netipx.IPRangeFrom(first, last).Prefixes()
}
