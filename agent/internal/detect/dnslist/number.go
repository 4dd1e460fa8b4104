package dnslist

import (
	"hash/fnv"
	"strings"
)

// Blocks name a DNS list by a number, so that no host name travels between the nodes of a cluster. The presets have numbers below
// 256, which are the same in all releases. Other lists get a hash of their zone. Two of these may have the same number, but there are
// 65,280 numbers, and a mail server asks few lists.

// numbered are the zones of the presets by number. Only append to it: the numbers are in state files, and other releases know them.
var numbered = []string{
	1: "zen.spamhaus.org", "bl.spamcop.net", "psbl.surriel.com", "b.barracudacentral.org", "bl.blocklist.de", "dnsbl-1.uceprotect.net",
	"rep.mailspike.net", "dnsbl.dronebl.org", "list.dnswl.org", "hostkarma.junkemailfilter.com", "bl.score.senderscore.com", "score.senderscore.com",
	"authbl.dq.spamhaus.net", homes,
}

// firstHashed is the first number of a list that has none of its own.
const firstHashed = 256

// ListNumber returns the number of a list, which is never 0. A key in front of the zone of a preset changes nothing. Take it off other
// zones before.
func ListNumber(zone string) uint16 {
	zone = strings.ToLower(strings.TrimSuffix(zone, "."))
	if strings.HasSuffix(zone, "zen.dq.spamhaus.net") { // the same list for those who have a key
		zone = "zen.spamhaus.org"
	}
	for n, z := range numbered {
		if n > 0 && (z == zone || strings.HasSuffix(zone, "."+z)) {
			return uint16(n)
		}
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte(zone))
	return uint16(firstHashed + h.Sum32()%(1<<16-firstHashed))
}

// Numbers returns the numbers of the lists that speak against the source.
func (f *Finding) Numbers() (list []uint16) {
	for i := range f.Listings {
		if l := &f.Listings[i]; l.Points > 0 {
			list = append(list, ListNumber(l.Zone))
		}
	}
	return list
}

// ListByNumber returns the zone of a preset, and the page where people ask the list to remove an address. In the page, {} stands for
// the address. ok is false for the numbers of other lists.
func ListByNumber(n uint16) (name, page string, ok bool) {
	if n == 0 || int(n) >= len(numbered) {
		return "", "", false
	}
	for i := range presets {
		if presets[i].Zone == numbered[n] {
			page = presets[i].page
		}
	}
	return numbered[n], page, true
}

// ByNumber returns the zone of a list that the engine asks, and its page, as ListByNumber does. Both are empty if it asks none with that
// number.
func (e *Engine) ByNumber(n uint16) (name, page string) {
	if e == nil {
		return "", ""
	}
	for _, z := range *e.zones.Load() {
		if ListNumber(z.Zone) == n {
			return z.Name, z.page
		}
	}
	return "", ""
}
