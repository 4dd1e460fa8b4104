package api

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestSlowErasureRunsOnceForRepeatedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var jobs erasureJobs
		runs := 0
		erase := func() erasureResponse {
			runs++
			time.Sleep(2 * erasureQueryTimeout)
			return erasureResponse{HasSimilar: true}
		}

		if got := jobs.await("id", erase); !got.IsPending {
			t.Errorf("the first response is %+v, want a pending one", got)
		}
		time.Sleep(2 * erasureQueryTimeout)
		if got := jobs.await("id", erase); got.IsPending || !got.HasSimilar || runs != 1 {
			t.Errorf("the second response is %+v after %d runs, want the outcome of one run", got, runs)
		}
	})
}

// The incident is gone after the first attempt, so a repeated command cannot report the lock.
func TestErasureErrorMentionsLockOnPeer(t *testing.T) {
	peers := []peerErasure{
		{erasureResponse{Lock: "the account stays locked"}, "mx2"},
		{erasureFailure("it does not respond", "start the agent"), "mx3"},
	}
	var own erasure

	err := new(AccountHandler).erasureError(&own, peers, describeLeftovers(&own, peers))

	if want := "on mx2, the account stays locked"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("erasureError() = %v, want an error with %q", err, want)
	}
}
