package maillog

import (
	"bytes"
	"net/netip"
)

// refusalOf returns what a refusal means that another host wrote: "550 5.7.1 TEXT". Some are about this host and not about the message: a DNS
// list has it, its name is not in the DNS, SPF does not name it. They hit all who send here.
func refusalOf(said []byte) Result {
	said = said[:min(len(said), 1024)]
	switch {
	case saysNoSuchRecipient(said):
		return Bounced
	case len(said) > 4 && isUnverified(said[4:]), containsFold(said, hostWords...):
		return Unwelcome
	case aboutSpam(said), containsFold(said, "url"):
		return Bounced // Gmail writes our address in front of this too
	case namesList(said), namesAddress(said):
		return Unwelcome
	}
	return Bounced
}

// hostWords are about the host that connects, in lower case. S3140 and S3150 are Microsoft's, for an address and for its network.
var hostWords = []string{"client host", "your ip", "sending ip", "ip address", "ip reputation", "your host", "your server", "your network",
	"reverse dns", "rdns", "ptr record", "ptr resource", "spf", "(s3140)", "(s3150)", "blocked using"}

// isUnverified reads the status codes for checks of the sending host that failed: 5.7.20 to 5.7.27 (RFC 7372, RFC 7505).
func isUnverified(b []byte) bool {
	b, ok := cut(b, "5.7.2")
	return ok && len(b) > 1 && b[0] >= '0' && b[0] <= '7' && b[1] == ' '
}

// namesAddress says that there is an IP address in a text. Others know only that of the host that connects to them.
func namesAddress(text []byte) bool {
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
