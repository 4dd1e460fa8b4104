package mtaconf

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// MyNetworks returns the networks in Postfix's mynetworks parameter: the clients that Postfix trusts, which the agent
// must not block. The notes result has a message for the operator about each item that could not be used: tables, files
// and exclusions. The error wraps exec.ErrNotFound if Postfix is not installed.
func MyNetworks(ctx context.Context, opts DiscoverOptions) (nets []netip.Prefix, notes []string, err error) {
	value, err := opts.postfixValues(ctx, "mynetworks")
	if err != nil {
		return nil, nil, err
	}
	nets, notes = parseNetworks(value)
	return nets, notes, nil
}

// parseNetworks parses the value of mynetworks, for example:
//
//	127.0.0.0/8 [::ffff:127.0.0.0]/104, [::1]/128 192.0.2.7 !192.0.2.8 hash:/etc/postfix/networks
func parseNetworks(value string) (nets []netip.Prefix, notes []string) {
	for _, word := range splitList(value) {
		p, ok := parseNetwork(word)
		switch {
		case ok:
			if !slices.Contains(nets, p) {
				nets = append(nets, p)
			}
		case strings.HasPrefix(word, "!"):
			notes = append(notes, fmt.Sprintf("ignoring the exclusion %.100q in Postfix's mynetworks; "+
				"if another entry covers this range, it is treated as part of your own networks", word))
		default:
			notes = append(notes, fmt.Sprintf("ignoring the unsupported entry %.100q in Postfix's mynetworks; "+
				"add networks that must never be blocked to `allow` in the config", word))
		}
	}
	return nets, notes
}

// splitList splits a parameter value at whitespace and commas, as Postfix does.
func splitList(value string) []string {
	return strings.FieldsFunc(value, func(r rune) bool { return strings.ContainsRune(" \t\r\n,", r) })
}

// parseNetwork parses an IP address or network, and reports whether word is one. Postfix accepts brackets around the
// address or around the whole item, as in [2001:db8::]/32 and [2001:db8::/32] (see cidr_match_parse in its source).
func parseNetwork(word string) (netip.Prefix, bool) {
	if inner, ok := strings.CutPrefix(word, "["); ok {
		inside, after, isClosed := strings.Cut(inner, "]")
		hasTrailingText := after != "" && after[0] != '/'
		if !isClosed || hasTrailingText {
			return netip.Prefix{}, false
		}
		word = inside + after
	}

	if addr, err := netip.ParseAddr(word); err == nil {
		word = fmt.Sprintf("%s/%d", word, addr.BitLen())
	}
	p, _ := netip.ParsePrefix(word) // an error leaves p invalid

	if p.Addr().Is4In6() {
		const mappedBits = 96 // length of the prefix ::ffff:0:0/96; a wider network becomes invalid
		p = netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-mappedBits)
	}
	return p.Masked(), p.IsValid()
}
