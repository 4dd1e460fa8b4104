package cluster

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/gossip/replica"
)

func TestLagAndUDPWarnings(t *testing.T) {
	for _, tt := range []struct {
		peer control.Peer
		want string
	}{
		{control.Peer{Lag: 3, LagSeconds: 59}, ""},
		{control.Peer{Lag: 3, LagSeconds: 61}, "over a minute: mx2 (3 entries); check that port 7000 is open"},
		{control.Peer{UDP: "blocked"}, "mx2 (192.0.2.2:7000), so this node uses TCP; open UDP port 7000"},
		{control.Peer{UDP: "large_lost"}, "large UDP packets to mx2"},
	} {
		tt.peer.Name = "mx2"
		tt.peer.State = "alive"
		tt.peer.Addr = "192.0.2.2:7000"
		peers := control.Peers{Members: []control.Peer{{Name: "mx1", Self: true, Addr: "192.0.2.1:7000"}, tt.peer}}

		warnings := map[string]string{}
		new(Cluster).addWarnings(&peers, &replica.Stats{}, warnings)

		got := strings.Join(slices.Collect(maps.Values(warnings)), "\n")
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("warnings about %+v = %q, want %q", tt.peer, got, tt.want)
		}
	}
}
