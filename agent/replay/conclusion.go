package replay

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/timetext"
)

// This file summarizes a replay in plain language, to help the operator decide whether to enable blocking. The
// distribution package prints this summary after installation. For example:
//
//	mxshield would have blocked 12 IP addresses and 1 network in 7 days of logs. Check 1 client that may be
//	legitimate: 192.0.2.7 (12 unknown recipients, 30 messages accepted).

// conclusion returns a text that states how many sources would have been blocked, and lists those that need a
// check. The text begins with subject, which is "mxshield" or the name of a config. The result is empty if the
// logs contain no event.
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
	total := len(seen)

	var blocked []string
	if n := total - networks; n > 0 {
		blocked = append(blocked, hint.Count(n, "IP address", "IP addresses"))
	}
	if networks > 0 {
		blocked = append(blocked, hint.Count(networks, "network", "networks"))
	}

	blockedText := cmp.Or(hint.JoinWithAnd(blocked), "no clients")
	period := timetext.Round(r.now.Sub(r.firstEventAt))
	text := fmt.Sprintf("%s would have blocked %s in %s of logs.", subject, blockedText, period)
	hasBlocks := total > 0
	if hasBlocks {
		isSingleAddr := total == 1 && networks == 0
		text += " " + describeSourcesWithUsage(r.blockedSourcesWithUsage(), isSingleAddr)
	}
	return text + r.describeUnconfirmedDNSBLClients(hasBlocks)
}

// describeSourcesWithUsage returns sentences that count the attackers, and name all other sources.
// isSingleAddr is true if only one address was blocked.
func describeSourcesWithUsage(sources []sourceWithUsage, isSingleAddr bool) string {
	switch {
	case len(sources) == 0 && isSingleAddr:
		return "This client had no accepted mail and no successful logins in that period."
	case len(sources) == 0:
		return "No blocked client had accepted mail or successful logins in that period."
	}

	names := map[score.Assessment][]string{}
	for _, source := range sources {
		name := control.ShortPrefix(source.Source) + " (" + source.Review + ")"
		names[source.assessment] = append(names[source.assessment], name)
	}

	var sentences []string
	addCheck := func(assessment score.Assessment, clause string) {
		if list := names[assessment]; list != nil {
			sentences = append(sentences, fmt.Sprintf("Check %s %s: %s.",
				hint.Count(len(list), "client", "clients"), clause, hint.JoinWithAnd(list)))
		}
	}
	addCheck(score.Gateway, "that may be your gateway")
	addCheck(score.Legitimate, "that may be legitimate")
	addCheck(score.Unclear, "for which the evidence is unclear")

	if n := len(names[score.Attacker]); n > 0 {
		sentences = append(sentences, hint.Count(n,
			"client had some accepted mail, but looks like an attacker.",
			"clients had some accepted mail, but look like attackers."))
	}
	return strings.Join(sentences, " ")
}

// describeUnconfirmedDNSBLClients returns a sentence about the sources that the MTA rejected because of a DNSBL and
// that the replay did not block. The live agent would block them if the DNSBL confirmed the listing. The sentence
// begins with a space, and is empty if there are no such sources. hasBlocks is true if the text before it counts
// blocked sources.
func (r *replay) describeUnconfirmedDNSBLClients(hasBlocks bool) string {
	// Name only the DNSBLs that contribute a further source.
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
