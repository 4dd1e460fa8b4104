package cluster

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/gossip/replica"
)

// warningsAbout returns the warnings of node mx1 about a live peer mx2 with the given statistics.
func warningsAbout(peer control.Peer) string {
	peer.Name = "mx2"
	peer.State = "alive"
	peer.Addr = "192.0.2.2:7000"
	self := control.Peer{Name: "mx1", Self: true, Addr: "192.0.2.1:7000"}
	peers := control.Peers{Members: []control.Peer{self, peer}}

	warnings := map[string]string{}
	new(Cluster).addWarnings(&peers, &replica.Stats{}, warnings)
	return strings.Join(slices.Collect(maps.Values(warnings)), "\n")
}

func TestLagAndUDPWarnings(t *testing.T) {
	for _, tt := range []struct {
		peer control.Peer
		want string
	}{
		{control.Peer{Lag: 3, LagSeconds: 61}, "over a minute: mx2 (3 entries); check that port 7000 is open"},
		{control.Peer{UDP: "blocked"}, "mx2 (192.0.2.2:7000), so this node uses TCP; open UDP port 7000"},
		{control.Peer{UDP: "large_lost"}, "large UDP packets to mx2"},
	} {
		if got := warningsAbout(tt.peer); !strings.Contains(got, tt.want) {
			t.Errorf("warnings about %+v = %q, want them to contain %q", tt.peer, got, tt.want)
		}
	}
}

func TestLagBelowOneMinuteCausesNoWarning(t *testing.T) {
	if got := warningsAbout(control.Peer{Lag: 3, LagSeconds: 59}); got != "" {
		t.Errorf("warnings about a lag of 59 seconds = %q, want none", got)
	}
}
