// Package evidence explains blocks and scores, in the form that the control API returns.
package evidence

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// ForAPI converts the evidence for a block to its API representation. samples holds example log lines.
func ForAPI(p netip.Prefix, e *score.Evidence, samples []string) *control.Evidence {
	var sums []control.Sum
	for _, breakdown := range e.Breakdowns() {
		sums = append(sums, Breakdown(&breakdown))
	}

	return &control.Evidence{
		Prefix:    p,
		Words:     e.Describe(), // the evidence as a sentence
		Score:     e.Score,
		Threshold: e.Threshold,
		Counts:    e.Counts.ByName(),
		Accepted:  e.Accepted,
		First:     e.First.UTC(),
		Last:      e.Last.UTC(),
		Samples:   samples,
		Reason:    e.Reason(),
		Sums:      sums, // the score of each category, itemized by rule
	}
}

// ListAnswer converts a DNSBL or DNSWL result to its API representation.
func ListAnswer(answer dnslist.Answer) control.ListAnswer {
	return control.ListAnswer{
		Zone:   answer.Zone,
		Says:   string(answer.Result),
		Codes:  answer.Codes,
		Points: answer.Points,
		Words:  answer.Description,
		TXT:    answer.TXT,
		Page:   answer.DelistURL,
		Why:    answer.Reason,
	}
}
