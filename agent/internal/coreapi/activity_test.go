package coreapi

import (
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
)

func TestActivityCountsOffencesOfPeersBlock(t *testing.T) {
	var standing history.Standing
	standing.Review.Messages = 13

	for blockOffences, want := range map[int]bool{0: true, 10: true, 600: false} {
		var activity control.Activity
		addActivity(&activity, standing, blockOffences)
		if got := activity.MayBeLegitimate; got != want {
			t.Errorf("13 messages, block for %d offences: MayBeLegitimate = %t, want %t", blockOffences, got, want)
		}
	}
}
