package accountsync_test

import (
	"fmt"
	"testing"
)

// sendSpamFromProgram logs the spam of a local program that runs as root.
func (n *node) sendSpamFromProgram() {
	for i := range 2 * spamMessages {
		m := message{queueID: n.newQueueID(), to: fmt.Sprintf("p%d@example.net", i), bounces: i%5 < 3}
		n.logf(n.now(), "pickup[12]: %s: uid=0 from=<root>", m.queueID)
		n.logQueued(n.now(), m)
		n.deliverAt(n.now(), m)
	}
}

func TestClearOfProgramNamesPeerWithItsIncident(t *testing.T) {
	t.Parallel()
	runSite(t, []nodeConfig{{}, {}, {}}, func(t *testing.T, s *site) {
		mx1, mx2 := s.nodes[0], s.nodes[1]
		for _, n := range []*node{mx1, mx2} {
			n.learnUsualMail(ownersClient, anna)
			n.sendSpamFromProgram()
		}
		s.settle()

		var states []string
		for _, node := range mx1.sync.AwaitClearance(t.Context(), mx1.sync.Clear(t.Context(), "root", fixed)) {
			states = append(states, node.Node+" "+node.State)
		}
		if got, want := fmt.Sprint(states), "[mx1 cleared mx2 open mx3 cleared]"; got != want {
			t.Errorf("got the states %s, want %s", got, want)
		}
	})
}
