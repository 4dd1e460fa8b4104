package dnsbl

import (
	"hash/fnv"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// A block entry identifies the DNSBL that caused it by a number, so that no host names are sent between cluster nodes.
// Built-in lists (presets) have numbers below 256, which are stable across releases. The number of any other list is a
// hash of its zone. Collisions are unlikely, because there are 65,280 hash values and an MTA uses few lists.

// zonesByNumber holds the zones of the presets, indexed by list number. Only append to it, because state files and
// other releases use the numbers.
var zonesByNumber = []string{
	1:  "zen.spamhaus.org",
	2:  "bl.spamcop.net",
	3:  "psbl.surriel.com",
	4:  "b.barracudacentral.org",
	5:  "bl.blocklist.de",
	6:  "dnsbl-1.uceprotect.net",
	7:  "rep.mailspike.net",
	8:  "dnsbl.dronebl.org",
	9:  "list.dnswl.org",
	10: "hostkarma.junkemailfilter.com",
	11: "bl.score.senderscore.com",
	12: "score.senderscore.com",
	13: "authbl.dq.spamhaus.net",
	14: pblZone,
}

// firstHashedNumber is the lowest number that a DNSBL can get from the hash of its zone. Lower numbers are reserved for
// the built-in lists.
const firstHashedNumber = 256

// ListNumber returns the nonzero number that identifies a DNSBL in block entries. For a built-in list, zone may start
// with an access key. For any other list, the caller must remove the key first.
func ListNumber(zone string) uint16 {
	zone = resolve.NormalizeName(zone)
	if strings.HasSuffix(zone, "zen.dq.spamhaus.net") { // the name of ZEN for subscribers with an access key
		zone = "zen.spamhaus.org"
	}

	for number, presetZone := range zonesByNumber {
		if number > 0 && resolve.InDomain(zone, presetZone) { // the number 0 is unused
			return uint16(number)
		}
	}

	// Map the hash to the range from firstHashedNumber to 65535.
	hash := fnv.New32a()
	_, _ = hash.Write([]byte(zone))
	return uint16(firstHashedNumber + hash.Sum32()%(1<<16-firstHashedNumber))
}

// ListByNumber returns the zone and the delisting URL of the built-in list with number n. In the URL, {} stands for the
// address. ok is false if no built-in list has that number.
func ListByNumber(n uint16) (name, page string, ok bool) {
	if n == 0 || int(n) >= len(zonesByNumber) {
		return "", "", false
	}
	zone := zonesByNumber[n]
	return zone, presetFor(zone).DelistURL, true
}
