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

// This file tells the PTR name of a mail server from one that a provider has generated for a customer's address. For
// 198.51.100.7:
//
//	mail.example.org                  a mail server, because it has a mail word
//	dsl7.example.net                  generic, because it has a pool word
//	host-198-51-100-7.example.net     generic, because it contains the address
//	vm1234567.example.net             generic, because it begins with a serial number
//	athena.example.org                a mail server, because an administrator has probably chosen the name

var (
	// mailWord matches the words that mail servers have in their names. The short ones must stand alone, because they
	// also occur inside unrelated words such as "south".
	mailWord = regexp.MustCompile(`mail|smtp|relay|sender|sendgrid|mta(\b|\d)|\b(mx|out|mxout|outbound)(\b|\d)`)
	// poolWord matches the words that providers use for their address pools. It allows only digits next to the word,
	// so that it does not match inside a random label.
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
	if name == domain { // a bare domain such as example.org, or a single label such as localhost
		return strings.Contains(name, ".")
	}

	// Large senders also put the address into their names, so a mail word overrides the other tests. It may be anywhere
	// but in the public suffix.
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

	// Enclosing each number in brackets makes the comparison ignore padding and match only whole numbers. For example,
	// "host-198-051-100-007.example.net" becomes "host<198><51><100><7>example.net".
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

// registeredDomain returns the ICANN public suffix of name plus one label, such as example.org for mail.example.org. It
// returns name itself if that has no such label. It ignores private suffixes such as duckdns.org, so that free
// subdomains all count as one domain. A top-level domain that is not in the list counts as a public suffix.
func registeredDomain(name string) string {
	suffix, isICANN := publicsuffix.PublicSuffix(name)
	for !isICANN && strings.Contains(suffix, ".") {
		_, parent, _ := strings.Cut(suffix, ".")
		suffix, isICANN = publicsuffix.PublicSuffix(parent)
	}

	beforeSuffix, ok := strings.CutSuffix(name, "."+suffix)
	if !ok {
		return name
	}
	return name[strings.LastIndexByte(beforeSuffix, '.')+1:]
}
