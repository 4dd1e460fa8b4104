package maillog

import (
	"net/netip"
	"unsafe"
)

// This file parses the IP addresses, host names and email addresses in log lines.

// maxHostLen is the maximum length of a host name (RFC 1035, section 2.3.4).
const maxHostLen = 255

// maxAddrTextLen limits the text of an IP address. The longest IPv6 address has 45 bytes, and about as many again are
// allowed for a zone ID.
const maxAddrTextLen = 96

// parseAddr parses an IP address strictly, without leading zeros, host names or trailing text. It unmaps IPv4-mapped
// addresses and drops a zone. It rejects the unspecified addresses 0.0.0.0 and ::.
func parseAddr(b []byte) (netip.Addr, bool) {
	if len(b) > maxAddrTextLen {
		return netip.Addr{}, false
	}

	// A copy of b for every line would make replay need up to a tenth more memory. Sharing is safe, because only the
	// error and the zone could refer to b, and both are discarded.
	a, err := netip.ParseAddr(unsafe.String(unsafe.SliceData(b), len(b)))
	a = a.WithZone("").Unmap()
	return a, err == nil && !a.IsUnspecified()
}

// isAddress reports whether word is an IP address.
func isAddress(word []byte) bool {
	_, ok := parseAddr(word)
	return ok
}

// isInternalAddr reports whether a is a loopback or private address.
func isInternalAddr(a netip.Addr) bool { return a.IsLoopback() || a.IsPrivate() }

// parseAddrUntil parses the IP address between the start of b and a delimiter, and returns the text after that.
func parseAddrUntil(b []byte, delimiter string) (a netip.Addr, rest []byte, ok bool) {
	text, rest, ok := cutWithin(b, delimiter, maxAddrTextLen+len(delimiter))
	if !ok {
		return a, nil, false
	}

	a, ok = parseAddr(text)
	return a, rest, ok
}

// parseBracketedAddr parses [IP] or [IP]:PORT at the start of text, which is how postscreen logs a client.
func parseBracketedAddr(text []byte) (a netip.Addr, rest []byte, ok bool) {
	if text, ok = cutPrefix(text, "["); !ok {
		return a, nil, false
	}
	if a, rest, ok = parseAddrUntil(text, "]"); !ok {
		return a, nil, false
	}
	if !matchesLayout(rest, ":0") { // no port follows
		return a, rest, true
	}

	port, rest := cutLeading(rest[1:], isDigit, len(rest))
	if len(port) > len("65535") {
		return a, nil, false
	}
	return a, rest, true
}

// parseMaybeBracketedAddr parses IP, [IP] or [IPv6:IP].
func parseMaybeBracketedAddr(b []byte) (netip.Addr, bool) {
	if isEnclosed(b, '[', ']') {
		b = trimPrefix(b[1:len(b)-1], "IPv6:")
	}
	return parseAddr(b)
}

// cutHostName splits b after a leading host name. A longer name is split after maxHostLen+1 bytes.
func cutHostName(b []byte) (name, rest []byte) { return cutLeading(b, isHostByte, maxHostLen+1) }

// skipHostName returns the text after a leading host name, which may be empty.
func skipHostName(b []byte) []byte { return skipLeading(b, isHostByte, maxHostLen+1) }

// splitAddress splits an email address at its last @ into the local part and "@domain". Without an @, the whole address
// is the local part, and the domain is nil.
func splitAddress(address []byte) (local, domain []byte) {
	at := lastIndex(address, "@")
	if at < 0 {
		return address, nil
	}
	return address[:at], address[at:]
}

// domainOf returns the "@domain" of an email address, or nil if it has none.
func domainOf(address []byte) []byte {
	_, domain := splitAddress(address)
	return domain
}
