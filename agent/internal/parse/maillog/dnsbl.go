package maillog

import "bytes"

// listing is the kind of a refusal because of a DNS list. A list that does not work (asked through a public resolver, too
// many queries, a wrong zone) answers as if every client were listed. Only the list's own text at the end of the refusal
// shows that. It is our fault then, not the client's.
func listing(text []byte) Kind {
	if i := bytes.Index(text, []byte(" blocked using ")); i >= 0 {
		text = text[i:] // in front may stand a HELO or sender, which is the client's text
	}
	if i := bytes.Index(text, markFrom); i >= 0 {
		text = text[:i]
	}
	if ListError(text) {
		return Other
	}
	return DNSBLReject
}

// ListError says whether a refusal because of a DNS list is due to an error of the list. text is the mail server's reply.
func ListError(text []byte) bool { return containsFold(text[:min(len(text), 512)], listErrors...) }

// listErrors are signs of such an error, in lower case. Spamhaus: "; Error: open resolver;
// https://check.spamhaus.org/returnc/pub/". SURBL, URIBL and others: "query refused", "blocked query". Some MTAs print
// the code itself.
var listErrors = []string{
	"error: ", "/returnc/", "open resolver", "public resolver", "127.255.255.", "127.0.0.255", "too many queries", "excessive number of queries", "query limit", "queries refused",
	"query refused", "blocked query", "query blocked"}

// namesList says that a refusal is about a DNS list.
func namesList(text []byte) bool { return containsFold(text, listNames...) }

var listNames = []string{"spamhaus", "blacklist", "blocklist", "dnsbl", "rbl"}
