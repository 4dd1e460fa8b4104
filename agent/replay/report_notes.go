package replay

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// printNotes prints the clients that were not blocked, and the notices. Each client gets one paragraph: a notice that
// asks for a decision, or else its exemption, its allowance or its score. It removes the other entries from
// summary.
func (r *replay) printNotes(summary *replaySummary) {
	named := map[netip.Prefix]bool{}
	isNew := func(a netip.Addr) bool {
		wasNamed := named[r.sourcePrefix(a)]
		named[r.sourcePrefix(a)] = true
		return !wasNamed
	}

	// A notice comes again each day, and one about an exempt source repeats its exemption.
	keys := map[string]bool{}
	notices := slices.DeleteFunc(summary.Notices, func(n score.Notice) bool {
		isNamed := n.Client.IsValid() && !isNew(n.Client)
		isRepeat := isNamed || keys[n.Key] || r.exemptSources[n.ExemptSource] != nil
		keys[n.Key] = true
		return isRepeat
	})
	exempt := slices.DeleteFunc(summary.Exempt, func(e *exemptSource) bool { return !isNew(e.Source.Addr()) })

	_ = r.stdout.Flush() // the last call reports any write error
	given := givenAdvice{}
	r.noteSanctions(isNew, given)
	r.noteOffenders(slices.DeleteFunc(summary.NotBlocked, func(o offender) bool { return !isNew(o.Client) }))

	for _, e := range exempt {
		r.printLinef("exempt: %s %s: %s (%s: %s)", control.LocalTime(e.ExemptedAt), control.ShortPrefix(e.Source),
			given.trim(e.Rule, "; "), control.DescribeCause(e.Cause), e.reason)
	}
	for _, n := range notices {
		r.printLinef("note: %s: %s", control.LocalTime(n.Since), given.trim(n.Text, "; "))
	}
}

// givenAdvice holds the advice that has been printed, up to its first command, which may name a client.
type givenAdvice map[string]bool

// trim returns a text without the advice that follows the separator, if that has been given before.
func (given givenAdvice) trim(text, separator string) string {
	fact, rest, _ := strings.Cut(text, separator)
	advice, _, _ := strings.Cut(rest, "`")
	if given[advice] {
		return fact
	}
	given[advice] = true
	return text
}
