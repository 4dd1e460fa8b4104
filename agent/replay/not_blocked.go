package replay

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file finds the clients with the most offences that were never blocked. The engine is asked for its reason in
// the minute of a client's last offence, because at the end of the logs most offences are merely old.

const (
	maxTrackedOffenders  = 4096
	maxReportedOffenders = 10
)

// An offender is a client with offences but without a block. It is part of the JSON output.
type offender struct {
	Client   netip.Addr `json:"client"`
	Offences int        `json:"offences"` // can be too low if there are more than maxTrackedOffenders
	Last     time.Time  `json:"last"`
	Reason   string     `json:"reason"`

	isQueued bool // it is in offenderCounts.unexplained
}

type offenderCounts struct {
	bySource    *sketch.TopK[netip.Prefix, offender]
	unexplained []*offender
}

// countOffence counts an event if it is an offence of a client that has not been blocked so far.
func (r *replay) countOffence(e *maillog.Event, at time.Time) {
	if !r.engine.IsOffence(e.Kind) || r.latestBlocks.Contains(e.Source) {
		return
	}

	counter, _ := r.notBlocked.bySource.Add(r.sourcePrefix(e.Source), float64(max(1, e.Count)))
	if !counter.Value.isQueued {
		r.notBlocked.unexplained = append(r.notBlocked.unexplained, &counter.Value)
	}
	offences := int(counter.Weight - counter.Error)
	counter.Value = offender{Client: e.Source, Offences: offences, Last: at.UTC(), isQueued: true}
}

// explainOffenders asks the engine about the clients that have offended since the last call.
func (r *replay) explainOffenders() {
	for _, o := range r.notBlocked.unexplained {
		reason := r.engine.WhyNotBlocked(netip.PrefixFrom(o.Client, o.Client.BitLen()), r.dnsblRejects, r.clock.Now)
		o.Reason = cmp.Or(reason, "its offences add no points")
		o.isQueued = false
	}
	r.notBlocked.unexplained = r.notBlocked.unexplained[:0]
}

// topOffenders returns the clients with the most offences among those that the report lists neither as blocked nor as
// exempt.
func (r *replay) topOffenders() (list []offender) {
	for _, counter := range r.notBlocked.bySource.Counters() {
		if !r.latestBlocks.Contains(counter.Value.Client) && r.exemptSources[counter.Key] == nil {
			list = append(list, counter.Value)
		}
	}

	slices.SortFunc(list, func(a, b offender) int {
		return cmp.Or(cmp.Compare(b.Offences, a.Offences), a.Client.Compare(b.Client))
	})
	return list[:min(len(list), maxReportedOffenders)]
}

// noteOffenders explains the first client of the list, and names the others. It uses standard error, because a script
// may take each address on standard output for one that has reached the threshold.
func (r *replay) noteOffenders(list []offender) {
	if len(list) == 0 {
		return
	}

	first := list[0]
	r.notef("%s was not blocked: %s. It had %s, the last at %s.",
		first.Client, first.Reason, hint.Count(first.Offences, "offence", "offences"), control.LocalTime(first.Last))

	var others []string
	for _, o := range list[1:] {
		others = append(others, fmt.Sprintf("%s (%d)", o.Client, o.Offences))
	}
	if others != nil {
		r.notef("Also not blocked, with their offences: %s. The JSON output has the reasons.", hint.JoinWithAnd(others))
	}
}
