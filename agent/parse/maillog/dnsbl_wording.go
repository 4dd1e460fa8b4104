package maillog

import (
	"bytes"
	"regexp"
)

// This file determines what a freely worded rejection text says about DNSBLs. Such a text may repeat the client's
// input, so it is first reduced to its outline: the server's own words, in lower case and enclosed in single spaces,
// with an upper-case placeholder for each name and address.
//
//	Mail from <a@example.net> denied, [192.0.2.7] is listed on list.example.org
//	 mail from NAME denied IP is listed on ZONE
//
// The remaining input follows a word that announces it, such as "subject". Nothing after that word counts.

// A statedCause is the cause that the text of a rejection gives.
type statedCause uint8

const (
	causeUnknown    statedCause = iota // the text does not rule out a DNSBL
	causeListing                       // the client's address is on a DNSBL
	causeDNSBLError                    // a DNSBL of addresses or of domains has returned an error
	causeOther
)

// These phrases are compared with an outline.
var (
	listingPhrases = []string{
		" DNSBL ", " blocked using ", " dns blacklist", " dns blocklist", " dns black list", " dns block list",
		" blackhole list", " blackhole site ", "listed at ZONE ", "listed by ZONE ", "listed in ZONE ",
		"listed on ZONE ", "list at ZONE ", " found in ZONE ", " IP blocked by ZONE ", " email blocked by ZONE ",
	}

	// After one of these phrases, a listing is not that of the client's address. The reply to a callout may even
	// be about this server.
	otherSubjectPhrases = []string{
		" NAME is ", " NAME listed ", " NAME blocked using ", " NAME found ", " sender domain ", " domain is ",
		" domain listed ", " domain NAME ", " helo ", " ehlo ", " url ", " urls ", " uri ", " undeliverable ",
		" unverified ", " callout ", " remote mail server ", " response to ", " server error ", " temporary ",
	}

	// These phrases give a cause, and may be followed by any text of the message or of the sender's SPF record.
	contentPhrases = []string{
		" subject ", " header ", " headers ", " attachment", " file ", " filename ", " mime ", " spf ", " spf-",
	}

	// These phrases give the cause of a rejection that mentions no listing.
	otherCausePhrases = []string{
		" virus ", " malware ", " infected ", " phishing ", " dmarc ", " dkim ", " size ", " too large ", " too big ",
		" too long ", " line length ", " quota ", " too many recipients ", " moved ", " relay access ", " relaying ",
		" verify ", " verification ", " mailbox disabled ", " account disabled ", " restricted characters ", " syntax ",
		" invalid address ", " domain not found ", " domain of sender ", " domain name required ",
		" authentication required ", " smtp auth ", " starttls ", " banned ", " sender address rejected ",
		" sender policy ", " not allowed to send mail from ", " reverse dns ", " rdns ", " ptr ", " rate limit",
		" ratelimit",

		// These explain SPF results: pyspf's softfail and neutral, and the example in RFC 7208, section 6.2.
		" domain owner discourages ", " neither permitted nor denied ", " designated mail servers ",
	}

	// undecidedPhrases start texts that may go on with the client's input, or with causes that need not apply.
	// policyd-weight advises every client to correct its HELO name "or to get removed from DNSBLs".
	undecidedPhrases = []string{" appeared to be spam or forged "}

	// weakListingPhrases show a DNSBL only in a text that has already been classified as DNSBLReject.
	weakListingPhrases = []string{
		" listed at ", " listed by ", " listed in ", " listed on ", " email blocked by ", " see LINK ", " barracuda ",
	}
)

// bothListKinds matches an outline that names a list of addresses beside one of domains, as postfwd does in "blocked
// using 1 RHSBLs and 2 RBLs". Otherwise, a DNSBL beside an RHSBL is the same list, as in "Spamhaus DBL".
var bothListKinds = regexp.MustCompile(` RBL | RHSBL and ([1-9] )?DNSBL |(^|[^0]) DNSBL and (\d )?RHSBL `)

// These words name a DNSBL, either alone or as a label of a host name.
var (
	addressListWords = []string{
		"dnsbl", "dnsbls", "dnsrbl", "rbl", "rbls", "sbl", "xbl", "pbl", "spamhaus", "spamcop", "abusix", "abuseat",
		"barracudacentral", "sorbs", "uceprotect", "spamrats", "mailspike", "psbl", "dronebl", "spameatingmonkey",
		"senderscore",
	}
	domainListWords = []string{"dbl", "zrd", "hbl", "dblack", "rhsbl", "rhsbls", "surbl", "uribl"}
)

// statedCauseOf returns the cause that an outline gives.
func statedCauseOf(outline []byte) statedCause {
	outline = outline[:indexAnyOrEnd(outline, undecidedPhrases)]
	isAboutContent := containsAny(outline, contentPhrases...)
	outline = outline[:indexAnyOrEnd(outline, contentPhrases)]

	listingAt := indexAnyOrEnd(outline, listingPhrases)
	otherSubjectAt := indexAnyOrEnd(outline, otherSubjectPhrases)
	domainListAt := indexAnyOrEnd(outline, []string{" RHSBL "})
	explanation := outline[min(listingAt, domainListAt):] // a DNSBL's own text follows its name

	switch {
	case contains(explanation, " ERROR "), IsDNSBLError(outline):
		return causeDNSBLError
	case otherSubjectAt < listingAt, domainListAt < len(outline) && !bothListKinds.Match(outline):
		return causeOther
	case listingAt < len(outline):
		return causeListing
	case isAboutContent, containsAny(outline, otherCausePhrases...):
		return causeOther
	}
	return causeUnknown
}

// indexAnyOrEnd returns the offset after the first byte of the earliest phrase in an outline, or its length.
func indexAnyOrEnd(outline []byte, phrases []string) int {
	first := len(outline)
	for _, phrase := range phrases {
		if i := index(outline, phrase); i >= 0 {
			first = min(first, i+1)
		}
	}
	return first
}

// outlineOf returns the outline of a rejection text.
func outlineOf(text []byte) []byte {
	text = bytes.ToLower(truncate(text, maxUntruncatedLen))
	outline := append(make([]byte, 0, len(text)+16), ' ')

	for len(text) > 0 {
		var token []byte
		token, text = cutToken(text)
		outline = appendToken(outline, token)
	}
	return outline
}

// appendToken appends the words or the placeholder for a lower-case token to an outline.
func appendToken(outline, token []byte) []byte {
	switch {
	case contains(token, "@") && !hasAnyPrefix(token, "http://", "https://"), hasAnySuffix(outline, " helo ", " ehlo "):
		return append(outline, "NAME "...)
	case hasAnyPrefix(token, "helo=", "helo:"):
		return append(outline, "helo "...)
	case string(token) == "error:":
		return append(outline, "ERROR "...)
	case hasAnyPrefix(token, "rbl:", "[rbl:") && contains(token, ":<"), string(token) == "rbl+rhsbl":
		outline = append(outline, "RBL "...) // postfwd reports each listing of the address as "rbl:ZONE:<TEXT>"
	}

	token, link, hasLink := cut(token, "://")
	if hasLink {
		token = trimTrailing(token, isAlpha) // the scheme
	}
	if addr := bytes.Trim(token, "<>[](),;."); contains(addr, ":") && isAddress(addr) {
		return append(outline, "IP "...)
	}

	isSeparator := func(r rune) bool { return r < 0x80 && !isHostByte(byte(r)) }
	for word := range bytes.FieldsFuncSeq(textBefore(token, "<"), isSeparator) {
		outline = appendWord(outline, bytes.Trim(word, ".-"))
	}
	if hasLink {
		outline = appendLink(outline, link)
	}
	return outline
}

// appendWord appends a word, or the placeholder for a host name, an IPv4 address or a DNSBL, to an outline.
func appendWord(outline, word []byte) []byte {
	switch {
	case len(word) == 0:
		return outline
	case isDNSBLErrorCode(word):
		return append(outline, "ERROR "...)
	case !contains(word, "."):
		return append(outline, listPlaceholder(word, string(word)+" ")...)
	case isAddress(word):
		return append(outline, "IP "...)
	case !isZoneName(word), hasSuffix(outline, " IP "): // a number, or the name of that address
		return outline
	case hasAnySuffix(outline, " at ", " by ", " in ", " on ", " using ", " via ", " see ", " due to ", " DNSBL ",
		"list ", "listed "):
		return append(outline, listPlaceholder(word, "ZONE ")...)
	}
	return append(outline, "NAME "...)
}

// appendLink appends the placeholders for a URL without its scheme to an outline. The end of a URL may repeat the
// client's input, so only the host and the start of the path count.
func appendLink(outline, link []byte) []byte {
	host, path := cutHostName(link)
	switch {
	case hasPrefix(path, "/returnc/"):
		return append(outline, "DNSBL ERROR "...)
	case hasAnyPrefix(path, "/query/domain/", "/query/dbl", "/dbl"):
		return append(outline, "RHSBL "...)
	case containsAny(host, "openspf.", "open-spf."): // Postfix's SPF policy servers may give no other cause
		return append(outline, "spf "...)
	}
	return append(outline, listPlaceholder(host, "LINK ")...)
}

// listPlaceholder returns the placeholder for a word or host name that names a DNSBL, and otherwise fallback.
func listPlaceholder(name []byte, fallback string) string {
	placeholder := fallback
	for label := range bytes.FieldsFuncSeq(name, func(r rune) bool { return r == '.' || r == '-' }) {
		if isOneOf(label, domainListWords...) {
			return "RHSBL "
		}
		if isOneOf(label, addressListWords...) {
			placeholder = "DNSBL "
		}
	}
	return placeholder
}

// isDNSBLErrorCode reports whether a word is an address with which DNSBLs reject a query.
func isDNSBLErrorCode(word []byte) bool {
	return isAddress(word) && hasAnyPrefix(word, "127.255.255.", "127.0.0.255")
}
