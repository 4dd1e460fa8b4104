package accountsync_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/control"
)

func TestAutomaticLockOfPeerIsNotAuditedAsManual(t *testing.T) {
	t.Parallel()
	runSite(t, twoNodes, func(t *testing.T, s *site) {
		const berta = "berta@example.org"
		s.nodes[0].sendSpam(anna)
		s.settle()
		s.nodes[0].lock(berta)
		s.settle()

		actors := func(q control.AuditQuery) map[string]string {
			trail, err := s.nodes[1].state.AuditTrail(t.Context(), q)
			must(t, err)

			byLogin := map[string]string{}
			for _, record := range trail.Records {
				byLogin[record.Detail] = record.By()
			}
			return byLogin
		}

		want := map[string]string{berta: "node mx1"}
		if diff := cmp.Diff(want, actors(control.AuditQuery{})); diff != "" {
			t.Errorf("manual changes mismatch (-want +got):\n%s", diff)
		}
		want[anna] = "agent on node mx1"
		if diff := cmp.Diff(want, actors(control.AuditQuery{All: true})); diff != "" {
			t.Errorf("all records mismatch (-want +got):\n%s", diff)
		}
	})
}
