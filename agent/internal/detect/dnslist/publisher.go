package dnslist

import (
	"net/url"
	"strings"
)

// publishers are the names by which people know the presets. A zone below one of these is theirs too.
var publishers = []struct{ zone, name string }{
	{"spamhaus.org", "Spamhaus"}, {"spamhaus.net", "Spamhaus"}, {"spamcop.net", "SpamCop"}, {"psbl.surriel.com", "PSBL"}, {"barracudacentral.org", "Barracuda"}, {"blocklist.de", "blocklist.de"},
	{"uceprotect.net", "UCEPROTECT"}, {"mailspike.net", "Mailspike"}, {"dronebl.org", "DroneBL"}, {"junkemailfilter.com", "Hostkarma"}, {"senderscore.com", "Sender Score"},
}

// Publisher returns who publishes a list, and his web site. Both are empty if the list is no preset that speaks against senders. The zone may
// have a key in front, which is in neither.
func Publisher(zone string) (name, site string) {
	for _, p := range publishers {
		if zone != p.zone && !strings.HasSuffix(zone, "."+p.zone) {
			continue
		}
		for i := range presets {
			if l := &presets[i]; l.page != "" && strings.HasSuffix(l.Zone, p.zone) {
				if u, err := url.Parse(strings.ReplaceAll(l.page, "{}", "")); err == nil {
					return p.name, u.Scheme + "://" + u.Host + "/"
				}
			}
		}
	}
	return "", ""
}
