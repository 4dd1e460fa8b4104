package dnslist

import (
	"net/url"
	"strings"
)

// publishers maps the domains of the presets to their operators' common names. Subdomains belong to the same publisher.
var publishers = []struct{ zone, name string }{
	{"spamhaus.org", "Spamhaus"}, {"spamhaus.net", "Spamhaus"}, {"spamcop.net", "SpamCop"}, {"psbl.surriel.com", "PSBL"}, {"barracudacentral.org", "Barracuda"}, {"blocklist.de", "blocklist.de"},
	{"uceprotect.net", "UCEPROTECT"}, {"mailspike.net", "Mailspike"}, {"dronebl.org", "DroneBL"}, {"junkemailfilter.com", "Hostkarma"}, {"senderscore.com", "Sender Score"},
}

// Publisher returns the name and web site of a list's publisher. Both are empty unless the list is a DNSBL preset. zone
// may start with an access key, which appears in neither result.
func Publisher(zone string) (name, site string) {
	for _, p := range publishers {
		if zone != p.zone && !strings.HasSuffix(zone, "."+p.zone) {
			continue
		}
		for i := range presets {
			if l := &presets[i]; l.delistURL != "" && strings.HasSuffix(l.Zone, p.zone) {
				if u, err := url.Parse(strings.ReplaceAll(l.delistURL, "{}", "")); err == nil {
					return p.name, u.Scheme + "://" + u.Host + "/"
				}
			}
		}
	}
	return "", ""
}
