// Package dnsblkey recognizes the secret access key with which the zone name of a commercial DNSBL starts, as in
// KEY.zen.dq.spamhaus.net. A mail server writes that name to its log unless it is configured to hide the key.
package dnsblkey

import (
	"regexp"
	"slices"
	"strings"
)

// keyedDomains are the domains whose DNSBLs are named KEY.LIST.DOMAIN. See docs.spamhaus.com (DQS) and docs.abusix.com.
var keyedDomains = []string{".dq.spamhaus.net", ".mail.abusix.zone"}

// minKeyLen is the length from which the first label of any other DNSBL is assumed to be a key, if it has both letters
// and digits. Spamhaus keys have 26 characters.
const minKeyLen = 16

// Required reports whether a zone can only be queried with a key.
func Required(zone string) bool {
	return slices.ContainsFunc(keyedDomains, func(d string) bool { return strings.HasSuffix(zone, d) })
}

// Cut splits the lower-case name of a DNSBL into the key, if there is one, and the zone.
func Cut(name string) (key, zone string) {
	first, rest, _ := strings.Cut(name, ".")
	isKeyOfOtherList := looksLikeKey(first) && strings.Contains(rest, ".")
	if Required(rest) || isKeyOfOtherList {
		return first, rest
	}
	return "", name
}

func looksLikeKey(label string) bool {
	return len(label) >= minKeyLen &&
		strings.ContainsAny(label, "0123456789") &&
		strings.ContainsAny(label, "abcdefghijklmnopqrstuvwxyz")
}

// zoneIntroducers are the lower-case words after which a rejection or a log line names a DNSBL.
var zoneIntroducers = []string{
	"blocked using ", "blocked by ", "listed at ", "listed by ", "listed in ", "listed on ", "list at ",
	"found in ", "rbl on ", "rbl at ", "rbl (", "by domain ",
}

// reversedAddr matches the IPv4 or IPv6 address at the start of a query name.
var reversedAddr = regexp.MustCompile(`^(?:(?:[0-9a-f]\.){32}|(?:\d{1,3}\.){4})`)

// Mask replaces each key in a log line or an SMTP reply with "***", as in "blocked using ***.zen.dq.spamhaus.net".
func Mask(text string) string {
	var out strings.Builder
	copied := 0 // length of the start of text that out has
	for start := 0; start < len(text); start++ {
		// Find the end of the domain name that may start here.
		end := start
		for end < len(text) && isNameByte(text[end]) {
			end++
		}

		from, to := findKey(text[:start], text[start:end])
		if from < to {
			out.WriteString(text[copied:start+from] + "***")
			copied = start + to
		}
		start = end
	}
	return out.String() + text[copied:]
}

// findKey returns the position of the key in a domain name, as name[from:to], which is empty if there is no key. before
// is the text that precedes the name. The name may be that of a query, which has the reversed address in front of the
// key: 1.2.0.192.KEY.zen.dq.spamhaus.net.
func findKey(before, name string) (from, to int) {
	if strings.Count(name, ".") < 2 {
		return 0, 0
	}
	name = strings.ToLower(name)

	// In a name under one of the keyedDomains, the key is the second label before that domain.
	for _, domain := range keyedDomains {
		if keyAndList, _, found := strings.Cut(name, domain); found { // such as "1.2.0.192.KEY.zen"
			to = max(0, strings.LastIndexByte(keyAndList, '.'))
			from = strings.LastIndexByte(keyAndList[:to], '.') + 1
			return from, to
		}
	}

	// Any other name may have a key only if it is a query, or is introduced as a DNSBL.
	const minQueryDots = 6 // four after the octets, one after the key, and one in the zone
	if strings.Count(name, ".") >= minQueryDots {
		if address := reversedAddr.FindString(name); address != "" {
			key, _ := Cut(name[len(address):])
			return len(address), len(address) + len(key)
		}
	}

	const maxIntroducerLen = 16
	before = strings.ToLower(before[max(0, len(before)-maxIntroducerLen):])
	if slices.ContainsFunc(zoneIntroducers, func(words string) bool { return strings.HasSuffix(before, words) }) {
		key, _ := Cut(name)
		return 0, len(key)
	}
	return 0, 0
}

func isNameByte(c byte) bool {
	lower := c | ('a' - 'A') // an ASCII letter in lower case
	isLetter := 'a' <= lower && lower <= 'z'
	isDigit := '0' <= c && c <= '9'
	return isLetter || isDigit || c == '.' || c == '-' || c == '_'
}
