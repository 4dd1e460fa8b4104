package gossip

import (
	"encoding/json"
	"net/netip"
	"slices"
	"testing"
	"time"
)

func TestMemberThatIsDownStaysKnownAcrossRestarts(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name         string
		hasLeft      bool
		isConfigured bool
		want         State
	}{
		{"crashed", false, false, Failed},
		{"crashed and configured", false, true, Failed},
		{"stopped and configured", true, true, Unreached},
		{"stopped", true, false, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			addr := netip.MustParseAddrPort(nextLoopbackAddr() + ":1") // nothing listens there
			start := func(state []byte) *testNode {
				return startNode(t, "a", clusterKey, func(o *Options) {
					o.State = state
					if tt.isConfigured {
						o.Peers = []string{addr.String()}
					}
				})
			}

			a := start(nil)
			a.stop()
			state, _ := json.Marshal([]savedMember{{Name: "b", Addr: addr, Left: tt.hasLeft, Config: a.configHash}})
			a = start(start(state).stop())

			if got := a.member("b").State; got != tt.want {
				t.Errorf("after two restarts, b is %q, want %q", got, tt.want)
			}
			wantKnown := tt.want != ""
			if _, got := a.Addrs()[addr.Addr()]; got != wantKnown {
				t.Errorf("Addrs has the address of b: %t, want %t", got, wantKnown)
			}
			if err := a.UseKey(a.Keys()[0].ID, false); (err != nil) != wantKnown {
				t.Errorf("UseKey with a key that b may lack = %v, want an error: %t", err, wantKnown)
			}
			if got := a.Members(); wantKnown && len(got) != 2 {
				t.Errorf("Members() = %+v, want a and b", got)
			}
		})
	}
}

func TestRestoredMemberKeepsItsMetadataUntilItIsReplaced(t *testing.T) {
	meta := nodeMeta{wireVersions: wireV1, keys: []KeyID{{1}, {2}}, features: featureDryRun | featureOff}
	node := tableNode("old", 1)
	node.Meta = meta.encode()
	running := newMemberTable("self", wireV1, time.Now)
	running.update(node, Failed)
	state, _ := json.Marshal(running.save())

	restarted := newMemberTable("self", wireV1, time.Now)
	restarted.restore(decodeState(t, state))
	if got := restarted.snapshot()[0]; !got.DryRun || !got.Off || !slices.Equal(got.keys, meta.keys) {
		t.Errorf("restored member = %+v, want it in a dry run, off and with the keys %v", got, meta.keys)
	}

	restarted.update(tableNode("new", 1), Alive)
	if got := restarted.snapshot(); len(got) != 1 {
		t.Errorf("members after another node took the address = %+v, want only that node", got)
	}
}

// After a restart, a node has found its configured and saved members when PeersTried is closed. A peer that refuses the
// connection does not prevent that.
func TestRunningMembersAreAliveOncePeersAreTried(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, clusterKey, "configured", "saved")
	peers := []string{nodes[0].Addr().String(), nextLoopbackAddr() + ":1"} // nothing listens at the second one
	first := startNode(t, "self", clusterKey, func(o *Options) { o.Peers = peers })
	waitForMembership(t, nodes[0], nodes[1], first)
	state := first.State()
	first.Close()

	restarted := startNode(t, "self", clusterKey, func(o *Options) {
		o.Bind = first.Addr().String()
		o.Peers = peers
		o.State = state
	})
	<-restarted.PeersTried()

	if got, want := restarted.Peers(), []string{"configured", "saved"}; !slices.Equal(got, want) {
		t.Errorf("Peers() = %q, want %q", got, want)
	}
}
