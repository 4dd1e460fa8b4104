package listfile

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"go4.org/netipx"

	"github.com/mxshield/mxshield/agent/block"
)

// This file finds addresses in a line of text. It distinguishes words that are valid addresses from words that only
// look like one, such as 192.0.2.300. A mistyped address must cause an error, instead of being skipped as a remark.

// parseAddress parses an IP address, a CIDR or a range such as 192.0.2.1-192.0.2.9.
func parseAddress(text string) (netipx.IPRange, error) {
	if first, last, ok := strings.Cut(text, "-"); ok {
		from, fromErr := netip.ParseAddr(first)
		to, toErr := netip.ParseAddr(last)
		if fromErr == nil && toErr == nil {
			r := netipx.IPRangeFrom(from.Unmap(), to.Unmap())
			hasZone := from.Zone() != "" || to.Zone() != ""
			if !r.IsValid() || hasZone {
				return r, fmt.Errorf("invalid IP address range %.100q", text)
			}
			return r, nil
		}
	}

	p, err := block.ParsePrefix(text)
	return netipx.RangeOfPrefix(p), err
}

// isPlainAddress reports whether text is one IP address or CIDR.
func isPlainAddress(text string) bool {
	if strings.ContainsAny(text, " \t,;") { // avoids the cost of formatting an error
		return false
	}
	_, err := block.ParsePrefix(text)
	return err == nil
}

// addressPattern matches IP addresses, networks and ranges, including mistyped ones. It does not match dates, times or
// host names.
var addressPattern = regexp.MustCompile(`(?i)^[!\[]?` +
	`(\d+\.\d+\.\d+\.[\d*]+|` + // IPv4
	`[\da-f:]*[\da-f]::[\da-f:.]*|::[\da-f:.]+|([\da-f]{1,4}:){7}[\da-f]+)` + // IPv6
	`]?([-/:][\da-f.:]*)?\.?$`) // the end of a range, a prefix length or a port

// looksLikeAddress reports whether word was meant to be an IP address, a network or a range. It may be invalid.
func looksLikeAddress(word string) bool {
	const maxLen = 100
	if len(word) > maxLen {
		return false
	}

	// Counting is much faster than the pattern, and rules out most words.
	hasSeparators := strings.Count(word, ".") >= 3 || strings.Contains(word, "::") || strings.Count(word, ":") >= 7
	return hasSeparators && addressPattern.MatchString(word)
}

func isSeparator(r rune) bool {
	return unicode.IsSpace(r) || r == ',' || r == ';' || r == '|' || r == '"' || r == '#'
}

// cutWord splits text at the end of its first word. It skips leading whitespace and the quotes around the word.
func cutWord(text string) (word, rest string) {
	text = strings.TrimLeftFunc(text, unicode.IsSpace)
	text, quoted := strings.CutPrefix(text, `"`)
	text = strings.TrimLeftFunc(text, unicode.IsSpace)

	end := strings.IndexFunc(text, isSeparator)
	if end < 0 {
		return text, ""
	}

	word, rest = text[:end], text[end:]
	if quoted {
		rest = strings.TrimPrefix(rest, `"`)
	}
	return word, rest
}

// cutAddress is like cutWord, but it joins a range that has spaces around its hyphen. For "192.0.2.1 - 192.0.2.9 spam",
// it returns "192.0.2.1-192.0.2.9" and " spam".
func cutAddress(text string) (word, rest string) {
	word, rest = cutWord(text)
	second, afterRange := cutWord(rest)
	if !strings.HasSuffix(word, "-") && !strings.HasPrefix(second, "-") {
		return word, rest
	}

	joined := word + second
	if strings.HasSuffix(joined, "-") { // the hyphen stands alone, so the last address is the third word
		var third string
		third, afterRange = cutWord(afterRange)
		joined += third
	}

	_, last, _ := strings.Cut(joined, "-")
	if strings.HasSuffix(joined, "-") || !looksLikeAddress(last) { // the hyphen only introduces a remark
		return word, rest
	}
	return joined, strings.TrimPrefix(afterRange, `"`)
}

// cutAddresses splits text after the addresses at its start. They may be separated by whitespace, commas, semicolons
// or, as in Exim's host lists, colons.
//
// For "192.0.2.7, 192.0.2.8 spam", it returns the two addresses and " spam".
func cutAddresses(text string) (addresses []string, rest string) {
	for {
		next := strings.TrimLeftFunc(text, func(r rune) bool { return isSeparator(r) && r != '|' && r != '#' })
		word, after := cutAddress(next)
		if word == ":" {
			word, after = cutAddress(after)
		}

		// The list ends with the line, which may have a continuation mark or a comment.
		if word == "" || word == `\` {
			after = strings.TrimSpace(after)
			startsColumn := strings.HasPrefix(text, ",#") // as in "192.0.2.7,#12,allow"
			isComment := strings.HasPrefix(after, "#") && !startsColumn
			if after == "" || isComment {
				return addresses, ""
			}
		}

		if !looksLikeAddress(word) {
			return addresses, text
		}
		addresses = append(addresses, word)
		text = after
	}
}

// mayBeRange reports whether two addresses could also mean the first and last address of a network, or a network and
// its netmask.
func mayBeRange(first, second string) bool {
	from, fromErr := netip.ParseAddr(first)
	to, toErr := netip.ParseAddr(second)
	if fromErr != nil || toErr != nil {
		return false
	}

	lastByte := from.As16()[15]
	mayStartNetwork := lastByte%4 == 0 // a network of four or more addresses starts at a multiple of four
	mayBeNetmask := strings.HasPrefix(second, "255.")
	return mayStartNetwork || mayBeNetmask || from.BitLen() != to.BitLen()
}

// These are the names of table columns and JSON fields that hold an address, and of those that change its extent,
// which is the number of addresses that it stands for.
var (
	addressNames = []string{"value", "cidr", "ipaddress", "prefix", "ip", "address", "ip_address", "network"}
	extentNames  = []string{
		"cidr", "prefix", "mask", "netmask", "prefixlen", "prefix_length", "bits", "end_ip", "ip_end",
	}
)

func isAddressName(name string) bool { return slices.Contains(addressNames, strings.ToLower(name)) }
func isExtentName(name string) bool  { return slices.Contains(extentNames, strings.ToLower(name)) }
