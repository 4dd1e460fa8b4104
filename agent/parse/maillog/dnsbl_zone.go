package maillog

import "net/netip"

// This file finds the zone of the DNSBL that caused a rejection, which is dnsbl.example.org in this reply:
//
//	554 5.7.1 Service unavailable; Client host [192.0.2.7] blocked using dnsbl.example.org; from=<...

// A dnsblTemplate describes an MTA's DNSBL rejection text, which has the form beforeAddr + client address + beforeZone
// + DNSBL zone.
type dnsblTemplate struct{ beforeAddr, beforeZone string }

// These are the texts with which each MTA rejects a client that is on a DNSBL. OpenSMTPD has no fixed text, because
// only its filters query DNSBLs. Courier has none, because the DNSBL's own text may replace "Blacklisted by ZONE"
// (tcpd.c). For Exim and Sendmail, see exim_dnsbl.go.
var (
	// The first template is Postfix's default_rbl_reply. Postfix logs the zone without any "=d.d.d.d" reply filter
	// (rbl_reject_reply in smtpd_check.c), and with reject_rhsbl_client it logs the client's host name instead of its
	// address. The second template is the example under rbl_reply_maps in postconf(5), which hides a DNSBL access key.
	smtpdDNSBLTemplates = []dnsblTemplate{
		{"Service unavailable; Client host [", "] blocked using "},
		{"Client host ", " blocked using "},
	}

	// This template is from postscreen_early.c, which logs the DNSBL with the largest weight among those that list the
	// client.
	postscreenDNSBLTemplates = []dnsblTemplate{{"Service unavailable; client [", "] blocked using "}}
)

// extractDNSBLZone matches a rejection text against the templates, and returns the DNSBL zone and the text after it.
// The zone is nil if no template matches or the address in the text is not the client's. A client can imitate a
// template in its own input, so the caller must check that the remaining text is what the MTA would write.
func extractDNSBLZone(text []byte, client netip.Addr, templates []dnsblTemplate) (zone, rest []byte) {
	for _, template := range templates {
		afterPart, startMatches := cutPrefix(text, template.beforeAddr)
		addrText, afterPart := cutLeading(afterPart, isAddrByte, maxAddrTextLen)
		afterPart, middleMatches := cutPrefix(afterPart, template.beforeZone)
		if !startMatches || !middleMatches {
			continue
		}

		if addr, ok := parseAddr(addrText); !ok || addr != client {
			return nil, nil
		}

		zone, rest = cutHostName(afterPart)
		if len(zone) == 0 || len(zone) > maxHostLen {
			return nil, nil
		}
		return zone, rest
	}
	return nil, nil
}

// postfixDNSBLZone returns the DNSBL zone in the permanent rejection "NNN D.S.N TEXT ZONE; ...". It returns nil if
// nothing follows the zone, because the zone may then be truncated.
func postfixDNSBLZone(reply []byte, client netip.Addr, templates []dnsblTemplate) []byte {
	if !hasPrefix(reply, "5") {
		return nil
	}

	_, text := splitReply(reply)
	if zone, rest := extractDNSBLZone(text, client, templates); len(rest) > 0 {
		return zone
	}
	return nil
}

// isClientHostReply reports whether a permanent Postfix rejection starts like default_rbl_reply for the client's
// address. The administrator may have replaced the rest to hide the DNSBL.
func isClientHostReply(reply []byte, client netip.Addr) bool {
	_, text := splitReply(reply)
	rest, ok := cutPrefix(text, "Service unavailable; Client host ")
	if !ok || reply[0] != '5' {
		return false
	}

	a, _, ok := parseBracketedAddr(rest)
	return ok && a == client
}
