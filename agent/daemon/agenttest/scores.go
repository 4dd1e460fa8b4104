package agenttest

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// ScoreDeliveries records in the scorer that source has delivered one message to each of n local users. n must be less
// than 64.
func (a *Agent) ScoreDeliveries(source string, n int, now time.Time) {
	for i := range n {
		e := maillog.Event{
			Source: netip.MustParseAddr(source),
			Kind:   maillog.Delivered,
			Time:   now,
			Count:  1,
			User:   uint64(i+1) << 58, // a hash; the scorer tells users apart by its top six bits
		}
		a.History.Observe(&e, now, now, new(score.Verdict))
	}
}

// LookupScore returns the score of a client, and reports whether it has one.
func (a *Agent) LookupScore(client netip.Addr, now time.Time) (score.SourceStatus, bool) {
	s := a.History.Standing(client, now)
	return s.SourceStatus, s.IsScored
}
