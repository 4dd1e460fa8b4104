package maillog

import (
	"bytes"
	"net/netip"
)

// classifyRemoteRejection returns the Result for a remote host's reply, such as "550 5.7.1 TEXT". It returns
// HostRejected if the reason concerns this host and so affects all of its senders: a DNSBL listing, missing DNS records
// or an SPF failure.
//
//	550 5.1.1 User unknown                                              Bounced
//	554 5.7.1 Client host [192.0.2.1] blocked using dnsbl.example.org   HostRejected
func classifyRemoteRejection(reply []byte) Result {
	reply = truncate(reply, 1024)
	switch {
	case isUnknownRecipientReply(reply):
		return Bounced
	case hasSenderAuthStatus(reply), containsFold(reply, hostRejectionPhrases...):
		return HostRejected
	case mentionsSpam(reply), containsFold(reply, "url"):
		// Check for content rejections before looking for an IP address, because Gmail includes the sender's IP address
		// in them.
		return Bounced
	case mentionsDNSBL(reply), containsIPAddr(reply):
		return HostRejected
	}
	return Bounced
}

// hostRejectionPhrases are lower-case phrases that refer to the sending host. S3140 and S3150 are Microsoft's codes for
// a blocked address and network.
var hostRejectionPhrases = []string{
	"client host", "your ip", "sending ip", "ip address", "ip reputation", "your host", "your server", "your network",
	"reverse dns", "rdns", "ptr record", "ptr resource", "spf", "(s3140)", "(s3150)", "blocked using",
}

// hasSenderAuthStatus reports whether a reply has a status code from 5.7.20 to 5.7.27, which denote failed checks of
// the sending host (RFC 7372, RFC 7505).
func hasSenderAuthStatus(reply []byte) bool {
	return matchesLayout(reply, "????5.7.20 ") && reply[len("550 5.7.2")] <= '7'
}

// containsIPAddr reports whether text contains an IP address. In a remote rejection, that can only be the sending
// host's address.
func containsIPAddr(text []byte) bool {
	for len(text) > 0 {
		word, rest := cutLeading(text, isAddrByte, len(text))
		if len(word) >= len("1.1.1.1") && len(word) <= 40 {
			addr := bytes.TrimRight(word, ".:")
			if _, err := netip.ParseAddr(string(addr)); err == nil {
				return true
			}
		}
		text = rest[min(1, len(rest)):]
	}
	return false
}
