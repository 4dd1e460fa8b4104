// Package evidence explains blocks and scores, in the form that the control API returns.
package evidence

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// ForAPI converts the evidence for a block to its API representation. samples holds example log lines.
func ForAPI(p netip.Prefix, e *score.Evidence, samples []string) *control.Evidence {
	counts := map[string]uint32{}
	for k, n := range e.Counts {
		if n > 0 {
			counts[maillog.Kind(k).String()] = n
		}
	}
	var sums []control.Sum
	for _, c := range e.Breakdowns() {
		sums = append(sums, Breakdown(&c))
	}
	return &control.Evidence{
		Prefix:    p,
		Words:     e.Describe(),
		Score:     e.Score,
		Threshold: e.Threshold,
		Counts:    counts,
		Accepted:  e.Accepted,
		First:     e.First.UTC(),
		Last:      e.Last.UTC(),
		Samples:   samples,
		Reason:    e.Reason(),
		Sums:      sums,
	}
}

// ListAnswer converts a DNSBL or DNSWL result to its API representation.
func ListAnswer(r dnslist.Answer) control.ListAnswer {
	return control.ListAnswer{
		Zone:   r.Zone,
		Says:   string(r.Result),
		Codes:  r.Codes,
		Points: r.Points,
		Words:  r.Description,
		TXT:    r.TXT,
		Page:   r.DelistURL,
		Why:    r.Reason,
	}
}
