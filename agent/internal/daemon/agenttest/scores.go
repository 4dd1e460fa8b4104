package agenttest

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// ScoreDeliveries records in the scorer that source has delivered one message to each of n local users. n must be less
// than 64.
func (a *Agent) ScoreDeliveries(source string, n int, now time.Time) {
	a.Pipeline.WithScores(func(s *score.Scorer) {
		for i := range n {
			e := maillog.Event{Source: netip.MustParseAddr(source), Kind: maillog.Delivered, Time: now, Count: 1, User: uint64(i+1) << 58}
			s.Observe(&e, now)
		}
	})
}
