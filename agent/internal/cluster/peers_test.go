package cluster

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/gossip/replica"
)

func TestLagAndUDPWarnings(t *testing.T) {
	for _, c := range []struct {
		peer control.Peer
		want string
	}{
		{control.Peer{Lag: 3, LagSeconds: 59}, ""},
		{control.Peer{Lag: 3, LagSeconds: 61}, "over a minute: mx2 (3 entries); check that port 7000 is open"},
		{control.Peer{UDP: "blocked"}, "mx2 (192.0.2.2:7000), so this node uses TCP; open UDP port 7000"},
		{control.Peer{UDP: "large_lost"}, "large UDP packets to mx2"},
	} {
		c.peer.Name, c.peer.State, c.peer.Addr = "mx2", "alive", "192.0.2.2:7000"
		peers := control.Peers{Members: []control.Peer{{Name: "mx1", Self: true, Addr: "192.0.2.1:7000"}, c.peer}}
		warnings := map[string]string{}
		got := ""
		cluster := &Cluster{}
		cluster.addWarnings(&peers, &replica.Stats{}, warnings)
		for _, w := range warnings {
			got += w
		}
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%+v: got %q, want %q", c.peer, got, c.want)
		}
	}
}
