package maillog

import (
	"bytes"
	"net/netip"
)

// A listed is how a mail server writes that it refuses a client by a DNS list: BEFORE, the client's address, BETWEEN, and the
// zone.
type listed struct{ before, between string }

// OpenSMTPD is not here, because only its filters ask lists. Courier is not, because a list's own text may stand where it
// names the zone ("Blacklisted by ZONE", tcpd.c).
var (
	// default_rbl_reply of Postfix. rbl_reject_reply in smtpd_check.c leaves out the filter behind the zone. If a list of names
	// has refused the client (reject_rhsbl_client), its name stands in place of the address.
	// The second form is the manual's example for hiding the key of a list (rbl_reply_maps in postconf(5)).
	smtpdListed = []listed{{"Service unavailable; Client host [", "] blocked using "}, {"Client host ", " blocked using "}}
	// postscreen_early.c. It names one of the lists that have the client, the one with the largest weight.
	postscreenListed = []listed{{"Service unavailable; client [", "] blocked using "}}
	// In Exim the administrator writes the text. These are from Exim's default configuration and Debian's, and from copies of
	// them. Only the first line of a text is logged (smtp_handle_acl_fail in smtp_in.c).
	eximListed = []listed{
		{"rejected because ", " is in a black list at "}, {"Rejected because ", " is in a black list at "},
		{"", " is in a black list at "}, {"", " is listed at "}, {"Rejected: ", " is listed at "},
	}
	// cf/feature/dnsbl.m4 and enhdnsbl.m4 of Sendmail. Versions of 2001 and before write the second.
	sendmailListed = []listed{{"Rejected: ", " listed at "}, {"Mail from ", " refused by blackhole site "}}
)

// zoneIn reads a text that has one of the forms, and returns the zone and what follows it. The zone is nil if the text has
// none of them, or is about another address than the client's. The client may have written such a text too. So the caller
// checks what follows.
func zoneIn(text []byte, client netip.Addr, forms []listed) (zone, rest []byte) {
	for i := range forms {
		b, ok := cut(text, forms[i].before)
		if !ok {
			continue
		}
		n := 0
		for n < len(b) && n < 46 && (isHex(b[n]) || b[n] == '.' || b[n] == ':') {
			n++
		}
		c, ok := cut(b[n:], forms[i].between)
		if !ok {
			continue
		}
		if a, ok := parseAddr(b[:n]); !ok || a != client {
			return nil, nil
		}
		if n = run(c, aHost, 256); n == 0 || n == 256 {
			return nil, nil
		}
		return c[:n], c[n:]
	}
	return nil, nil
}

// sendmailZone is the zone that ends a text of Sendmail. Behind a recipient that looks the same, the text itself follows.
func sendmailZone(text []byte, client netip.Addr) []byte {
	if zone, rest := zoneIn(text, client, sendmailListed); len(rest) == 0 {
		return zone
	}
	return nil
}

// eximZone is the zone that ends a text of Exim or has " (VALUE: REASON)" behind it. If a helo looks the same, ") [" follows.
func eximZone(text []byte, client netip.Addr) []byte {
	zone, rest := zoneIn(text, client, eximListed)
	if len(rest) > 0 && (!has(rest, " (") || bytes.Contains(rest, []byte(") ["))) {
		return nil
	}
	return zone
}

// postfixZone is the zone in "NNN D.S.N TEXT ZONE; ...", if the client is refused for good. If nothing follows the zone, the line
// may have been cut off in it.
func postfixZone(reply []byte, client netip.Addr, forms []listed) []byte {
	if len(reply) == 0 || reply[0] != '5' {
		return nil
	}
	_, text := splitReply(reply)
	if zone, rest := zoneIn(text, client, forms); len(rest) > 0 {
		return zone
	}
	return nil
}
