package dnsbl

import (
	"net/url"
	"strings"
)

// operatorNames maps the domains of the preset lists to the common names of the organizations that operate them. An
// entry also covers the subdomains of its domain.
var operatorNames = []struct{ zone, name string }{
	{"spamhaus.org", "Spamhaus"},
	{"spamhaus.net", "Spamhaus"},
	{"spamcop.net", "SpamCop"},
	{"psbl.surriel.com", "PSBL"},
	{"barracudacentral.org", "Barracuda"},
	{"blocklist.de", "blocklist.de"},
	{"uceprotect.net", "UCEPROTECT"},
	{"mailspike.net", "Mailspike"},
	{"dronebl.org", "DroneBL"},
	{"junkemailfilter.com", "Hostkarma"},
	{"senderscore.com", "Sender Score"},
}

// Publisher returns the name and web site of the organization that operates a DNSBL. Both are empty unless the DNSBL is
// built in. The zone may start with an access key, which appears in neither result.
func Publisher(zone string) (name, site string) {
	for _, operator := range operatorNames {
		if zone != operator.zone && !strings.HasSuffix(zone, "."+operator.zone) {
			continue
		}

		// The web site is the one that has the delisting page of the operator's lists.
		for i := range presets {
			list := &presets[i]
			if list.DelistURL == "" || !strings.HasSuffix(list.Zone, operator.zone) {
				continue
			}
			page, err := url.Parse(strings.ReplaceAll(list.DelistURL, "{}", ""))
			if err == nil {
				return operator.name, page.Scheme + "://" + page.Host + "/"
			}
		}
	}
	return "", ""
}
