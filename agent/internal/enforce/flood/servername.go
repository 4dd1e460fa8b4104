package flood

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/net/publicsuffix"
)

var (
	// mailWord anchors the short words, because they also occur inside unrelated ones such as "south".
	mailWord = regexp.MustCompile(`mail|smtp|relay|sender|sendgrid|mta(\b|\d)|\b(mx|out|mxout|outbound)(\b|\d)`)
	// poolWord allows only digits next to the word, so that it does not match inside a random label.
	poolWord = regexp.MustCompile(`\b\d*(dyn|dynamic|static|dhcp|pool|ppp|pppoe|dial|dialup|[avx]?dsl|cable|catv|` +
		`ftt[bhx]|broadband|cpe|nat|cgnat|access|res|cust|customers?|clients?|users?)\d*\b`)
	// serialLabel matches a first label such as vm1234567 or vps-0a1b2c3d. Shared hosting servers, which do send
	// mail, have numbers of up to five digits.
	serialLabel = regexp.MustCompile(`^[a-z]*(-?\d{6,}|-[0-9a-f]{8})\.`)
	// paddedNumber matches a decimal number with its leading zeros and the separators around it.
	paddedNumber = regexp.MustCompile(`[._-]*0*(\d+)[._-]*`)

	separatorRemover = strings.NewReplacer(".", "", "-", "", "_", "")
)

// isMailServerName reports whether name, the forward-confirmed PTR name of addr, looks like the name of a mail server
// and not like one that an access or hosting provider generated. The name must be in lower case without a trailing
// dot, and addr must be unmapped. Doubtful names count as servers, because a server that loses its priority is the
// worse error. The owner of the PTR record can choose a name that passes.
func isMailServerName(name string, addr netip.Addr) bool {
	domain := registeredDomain(name)
	if name == domain {
		return strings.Contains(name, ".")
	}

	// Large senders also put the address into their names, so a mail word overrides the other tests.
	_, suffix, _ := strings.Cut(domain, ".")
	if mailWord.MatchString(strings.TrimSuffix(name, suffix)) {
		return true
	}

	host := strings.TrimSuffix(name, domain)
	if poolWord.MatchString(host) || serialLabel.MatchString(host) {
		return false
	}
	if addr.Is4() {
		return !containsIPv4(name, addr.As4())
	}
	return !containsIPv6(name, addr.As16())
}

// containsIPv4 reports whether name contains the whole address, its first three octets or its last two. One octet
// is not enough, because administrators often number their servers by it.
func containsIPv4(name string, ip [4]byte) bool {
	a, b, c, d := ip[0], ip[1], ip[2], ip[3]
	fixedWidth := []string{
		fmt.Sprintf("%03d%03d", c, d),
		fmt.Sprintf("%03d%03d", d, c),
		fmt.Sprintf("%x", ip),
		fmt.Sprintf("%x", []byte{d, c, b, a}),
	}
	if containsAny(name, fixedWidth) {
		return true
	}

	// Enclosing each number in brackets makes the comparison ignore padding and match only whole numbers.
	bracketed := paddedNumber.ReplaceAllString(name, "<$1>")
	return containsAny(bracketed, []string{
		fmt.Sprintf("<%d><%d>", c, d),
		fmt.Sprintf("<%d><%d>", d, c),
		fmt.Sprintf("<%d><%d><%d>", a, b, c),
		fmt.Sprintf("<%d>x<%d>x<%d>", b, c, d),
		fmt.Sprintf("<%d%d%d%d>", a, b, c, d),
		fmt.Sprintf("<%d%d%d%d>", d, c, b, a),
		fmt.Sprintf("<%d>", binary.BigEndian.Uint32(ip[:])),
	})
}

// containsIPv6 reports whether name contains two consecutive groups of the address, with or without leading zeros.
func containsIPv6(name string, ip [16]byte) bool {
	const minDigits = 6 // shorter strings occur in names by chance
	var forms []string
	for i := 0; i+4 <= len(ip); i += 2 {
		forms = append(forms, fmt.Sprintf("%x", ip[i:i+4]))
		unpadded := fmt.Sprintf("%x%x", binary.BigEndian.Uint16(ip[i:]), binary.BigEndian.Uint16(ip[i+2:]))
		if len(unpadded) >= minDigits {
			forms = append(forms, unpadded)
		}
	}
	return containsAny(separatorRemover.Replace(name), forms)
}

func containsAny(s string, substrings []string) bool {
	return slices.ContainsFunc(substrings, func(sub string) bool { return strings.Contains(s, sub) })
}

// registeredDomain returns the ICANN public suffix of name plus one label, or name itself if it has no such label. It
// ignores private suffixes such as duckdns.org, so that free subdomains all count as one domain. A top-level domain
// that is not in the list counts as a public suffix.
func registeredDomain(name string) string {
	suffix, icann := publicsuffix.PublicSuffix(name)
	for !icann && strings.Contains(suffix, ".") {
		_, parent, _ := strings.Cut(suffix, ".")
		suffix, icann = publicsuffix.PublicSuffix(parent)
	}

	prefix, ok := strings.CutSuffix(name, "."+suffix)
	if !ok {
		return name
	}
	return name[strings.LastIndexByte(prefix, '.')+1:]
}
