package dnsbl

import "github.com/mxshield/mxshield/agent/lib/resolve"

// operators lists the organizations that operate the built-in DNSBLs. An entry covers all zones in its domain. The site
// is the one that has the delisting page.
var operators = []struct{ domain, name, site string }{
	{"spamhaus.org", "Spamhaus", "https://check.spamhaus.org/"},
	{"spamhaus.net", "Spamhaus", "https://check.spamhaus.org/"},
	{"spamcop.net", "SpamCop", "https://www.spamcop.net/"},
	{"psbl.surriel.com", "PSBL", "https://psbl.org/"},
	{"barracudacentral.org", "Barracuda", "https://www.barracudacentral.org/"},
	{"blocklist.de", "blocklist.de", "https://www.blocklist.de/"},
	{"uceprotect.net", "UCEPROTECT", "https://www.uceprotect.net/"},
	{"mailspike.net", "Mailspike", "https://mailspike.org/"},
	{"dronebl.org", "DroneBL", "https://dronebl.org/"},
	{"junkemailfilter.com", "Hostkarma", "https://ipadmin.junkemailfilter.com/"},
	{"senderscore.com", "Sender Score", "https://senderscore.org/"},
}

// Publisher returns the name and web site of the organization that operates a DNSBL. Both are empty unless the DNSBL is
// built in. The zone may start with an access key, which appears in neither result.
func Publisher(zone string) (name, site string) {
	for _, operator := range operators {
		if resolve.InDomain(zone, operator.domain) {
			return operator.name, operator.site
		}
	}
	return "", ""
}
