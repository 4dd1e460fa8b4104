package maillog

// This file recognizes rejections that a DNSBL has caused. A DNSBL is a blocklist that the mail server queries through
// DNS. Administrators word such rejections freely, so they are recognized by common phrases, as in:
//
//	554 5.7.1 Service unavailable; Client host [192.0.2.7] blocked using dnsbl.example.org

// classifyDNSBLReply returns DNSBLReject for a DNSBL rejection, or Other if the DNSBL returned an error. A DNSBL
// appears to list every client if it is queried through a public resolver, over its query limit, or under a wrong zone.
// The only sign of such a problem is the DNSBL's explanation at the end of the rejection text.
func classifyDNSBLReply(text []byte) Kind {
	// Skip what precedes the listing, such as a HELO name or a sender, which the client controls.
	for _, phrase := range [...]string{" blocked using ", " is in an rbl", "listed ", "list at ", "blocked by "} {
		if i := indexFold(text, phrase); i >= 0 {
			text = text[i:]
			break
		}
	}

	if IsDNSBLError(textBefore(text, postfixFromMarker)) {
		return Other
	}
	return DNSBLReject
}

// IsDNSBLError reports whether a DNSBL rejection was caused by an error response from the DNSBL. text is the MTA's
// reply.
func IsDNSBLError(text []byte) bool {
	return containsFold(truncate(text, maxReasonLen), dnsblErrorPhrases...)
}

// dnsblErrorPhrases are lower-case phrases that indicate a DNSBL error. Spamhaus returns "; Error: open resolver;
// https://check.spamhaus.org/returnc/pub/". SURBL, URIBL and others return "query refused" or "blocked query". Some
// MTAs log the return code itself.
var dnsblErrorPhrases = []string{
	"error: ", "/returnc/", "open resolver", "public resolver", "127.255.255.", "127.0.0.255", "too many queries",
	"excessive number of queries", "query limit", "queries refused", "query refused", "blocked query", "query blocked",
	"query volume", "queries are blocked",
}

// mentionsDNSBL reports whether the text of a rejection refers to a DNSBL.
func mentionsDNSBL(text []byte) bool { return containsFold(text, dnsblKeywords...) }

var dnsblKeywords = []string{"spamhaus", "blacklist", "blocklist", "dnsbl", "rbl"}
