package maillog

import (
	"bytes"
	"net/netip"
)

// classifyRemoteRejection returns the Result for a remote host's reply, such as "550 5.7.1 TEXT". It returns
// HostRejected if the reason concerns this host and so affects all of its senders: a DNSBL listing, missing DNS records
// or an SPF failure.
func classifyRemoteRejection(remoteReply []byte) Result {
	remoteReply = remoteReply[:min(len(remoteReply), 1024)]
	switch {
	case isUnknownRecipientReply(remoteReply):
		return Bounced
	case len(remoteReply) > 4 && isSenderAuthStatus(remoteReply[4:]), containsFold(remoteReply, hostRejectionPhrases...):
		return HostRejected
	case mentionsSpam(remoteReply), containsFold(remoteReply, "url"):
		// Check for content rejections before looking for an IP address, because Gmail includes the sender's IP address
		// in them.
		return Bounced
	case mentionsDNSBL(remoteReply), containsIPAddr(remoteReply):
		return HostRejected
	}
	return Bounced
}

// hostRejectionPhrases are lower-case phrases that refer to the sending host. S3140 and S3150 are Microsoft's codes for
// a blocked address and network.
var hostRejectionPhrases = []string{"client host", "your ip", "sending ip", "ip address", "ip reputation", "your host", "your server", "your network",
	"reverse dns", "rdns", "ptr record", "ptr resource", "spf", "(s3140)", "(s3150)", "blocked using"}

// isSenderAuthStatus reports whether b begins with a status code from 5.7.20 to 5.7.27, which denote failed checks of
// the sending host (RFC 7372, RFC 7505).
func isSenderAuthStatus(b []byte) bool {
	b, ok := cutPrefix(b, "5.7.2")
	return ok && len(b) > 1 && b[0] >= '0' && b[0] <= '7' && b[1] == ' '
}

// containsIPAddr reports whether text contains an IP address. In a remote rejection, that can only be the sending
// host's address.
func containsIPAddr(text []byte) bool {
	inAddress := func(c byte) bool { return isHex(c) || c == '.' || c == ':' }
	for len(text) > 0 {
		n := 0
		for n < len(text) && inAddress(text[n]) {
			n++
		}
		if n >= len("1.1.1.1") && n <= 40 {
			if _, err := netip.ParseAddr(string(bytes.TrimRight(text[:n], ".:"))); err == nil {
				return true
			}
		}
		text = text[min(n+1, len(text)):]
	}
	return false
}
