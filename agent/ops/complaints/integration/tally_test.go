package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// A node that gets most of a sender's mail must still count that mail when it adds the mail of its peers.
func TestComplaintRateIncludesLocalMailInCluster(t *testing.T) {
	t.Parallel()
	a, _ := newPair(t)
	var message string
	for i := range 400 {
		message = a.deliver(time.Now(), fmt.Sprintf("4Xk%07X", i), "198.18.0.1")
	}
	a.await("the mail is read", func(s *control.Status) bool { return s.Events["delivered"] == historyDays+400 })

	a.wantAnswer("few of its messages", "anna", message)
}
