package api

import (
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
)

func TestReviewRefersToNodeWithCounts(t *testing.T) {
	const (
		onOrigin = "is unclear on this node, so review it on mx1"
		onPeers  = "is unclear on this node, so review it on the peers that have its mail or logins"
	)
	attack := score.Review{UnknownRecipients: 100, Guesses: 100, Messages: 1}

	for name, tt := range map[string]struct {
		review       score.Review
		by           *block.Entry
		knownToPeers bool
		want         string
	}{
		"no counts":        {by: &block.Entry{Origin: "mx1", Hits: 600}, knownToPeers: true, want: onOrigin},
		"manual block":     {knownToPeers: true, want: onPeers},
		"forgotten counts": {by: &block.Entry{Origin: "mx2", Hits: 600}, want: score.Unclear.String()},
		"attack here too": {
			review: attack,
			by:     &block.Entry{Origin: "mx1", Hits: 600},
			want:   score.Attacker.String(),
		},
		"mail, large block": {
			review: score.Review{Messages: 13},
			by:     &block.Entry{Origin: "mx1", Hits: 600},
			want:   onOrigin,
		},
		"mail, small block": {
			review: score.Review{Messages: 13},
			by:     &block.Entry{Origin: "mx1", Hits: 10},
			want:   score.Legitimate.String(),
		},
	} {
		var standing history.Standing
		standing.Reasons.Peers = tt.knownToPeers
		if _, got := (reviewer{node: "mx2"}).assess(tt.review, &standing, tt.by); got != tt.want {
			t.Errorf("%s: the client %s, want: %s", name, got, tt.want)
		}
	}
}
