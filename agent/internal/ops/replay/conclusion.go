package replay

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/timetext"
)

// This file summarizes a replay in plain language, to help the operator decide whether to enable blocking. The
// distribution package prints this summary after installation.

// conclusion returns a text that states how many sources would have been blocked, and lists those with accepted mail or
// logins. The text begins with subject, which is "mxshield" or the name of a config. The result is empty if the logs
// contain no event.
func (r *replay) conclusion(subject string) string {
	if r.eventCount == 0 {
		return ""
	}

	seen := map[netip.Prefix]bool{}
	networks := 0
	for _, b := range r.blocks { // a source may be blocked several times
		if !seen[b.Prefix] && b.isNetwork {
			networks++
		}
		seen[b.Prefix] = true
	}
	all := len(seen)

	var blocked []string
	if n := all - networks; n > 0 {
		blocked = append(blocked, hint.Count(n, "IP address", "IP addresses"))
	}
	if networks > 0 {
		blocked = append(blocked, hint.Count(networks, "network", "networks"))
	}

	what := cmp.Or(hint.JoinWithAnd(blocked), "no clients")
	period := timetext.Round(r.now.Sub(r.firstEventAt))
	text := fmt.Sprintf("%s would have blocked %s in %s of logs.", subject, what, period)
	if all > 0 {
		isSingleAddr := all == 1 && networks == 0
		text += " " + describeSourcesWithUsage(r.blockedSourcesWithUsage(), isSingleAddr)
	}
	return text + r.describeUnconfirmedDNSBLClients(all > 0)
}

// describeSourcesWithUsage returns a sentence that lists the blocked sources with accepted mail or logins. The single
// argument is true if only one address was blocked.
func describeSourcesWithUsage(users []sourceWithUsage, single bool) string {
	var names []string
	for _, u := range users {
		var counts []string
		if u.Accepted > 0 {
			counts = append(counts, hint.Count(int(u.Accepted), "message", "messages"))
		}
		if u.Logins > 0 {
			counts = append(counts, hint.Count(int(u.Logins), "login", "logins"))
		}
		names = append(names, control.ShortPrefix(u.Source)+" ("+strings.Join(counts, ", ")+")")
	}

	const also = "also had accepted mail or successful logins, so check whether"
	switch n := len(users); {
	case n == 0 && single:
		return "This client had no accepted mail and no successful logins in that period."
	case n == 0:
		return "No blocked client had accepted mail or successful logins in that period."
	case single:
		return fmt.Sprintf("This client %s it is legitimate: %s.", also, names[0])
	case n == 1:
		return fmt.Sprintf("1 blocked client %s it is legitimate: %s.", also, names[0])
	default:
		return fmt.Sprintf("%d blocked clients %s they are legitimate: %s.", n, also, hint.JoinWithAnd(names))
	}
}

// describeUnconfirmedDNSBLClients returns a sentence about the sources that the MTA rejected because of a DNSBL and
// that the replay did not block. The live agent would block them if the DNSBL confirmed the listing.
func (r *replay) describeUnconfirmedDNSBLClients(hasBlocks bool) string {
	sources := map[netip.Addr]bool{}
	var lists []string
	for _, list := range slices.Sorted(maps.Keys(r.unconfirmedDNSBLClients)) {
		countBefore := len(sources)
		for a := range r.unconfirmedDNSBLClients[list] {
			if !r.latestBlocks.Contains(a) {
				sources[a] = true
			}
		}
		if len(sources) > countBefore {
			lists = append(lists, list)
		}
	}
	if len(sources) == 0 {
		return ""
	}

	noun := "IP address"
	if hasBlocks {
		noun = "more IP address"
	}
	pronoun := "them"
	if len(sources) == 1 {
		pronoun = "it"
	}
	condition := "the DNSBL confirms the listing"
	if len(lists) > 1 {
		condition = "the DNSBLs confirm the listings"
	}
	return fmt.Sprintf(" Your mail server rejected %s as listed on %s; mxshield would block %s if %s.",
		hint.Count(len(sources), noun, noun+"es"), hint.JoinWithAnd(lists), pronoun, condition)
}
