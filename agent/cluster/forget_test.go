package cluster_test

import (
	"bytes"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// Each node has the earlier ones in its config, so only mx3 and mx4 list mx2.
func TestForgetReachesAllNodes(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2, mx3, mx4 := c.Add(defaultConfig), c.Add(defaultConfig), c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	request := control.OriginRequest{Do: "forget", Node: "mx2"}
	mustReject(t, mx1, "/v1/origin", request)
	mustReject(t, mx2, "/v1/origin", request)
	mustReject(t, mx1, "/v1/origin", control.OriginRequest{Do: "forget", Node: "mx9"})

	mx2.Stop()
	for _, n := range []*agenttest.Node{mx1, mx3, mx4} {
		n.Await("mx2 is down", func() bool { return n.Peer("mx2").State != "alive" })
	}
	mx4.Stop()

	var done control.Done
	mx1.Post("/v1/origin", request, &done)
	wantContains(t, "result", done.Words, "NOT confirmed by mx4:", `lists it on mx3 (as "`+mx2.Bind+`"):`)

	// mx3 now shows its config entry as a peer that was never reached.
	rejection := mustReject(t, mx3, "/v1/origin", control.OriginRequest{Do: "forget", Node: mx2.Bind})
	wantContains(t, "hint", rejection.Hint, "remove it from cluster.peers")

	// The command is repeated for the node that has missed it.
	mx4.Start()
	mx1.Await("mx4 is back", func() bool { return mx1.Peer("mx4").State == "alive" && mx4.Peer("mx1").State == "alive" })
	mx1.Post("/v1/origin", request, &done)
	if strings.Contains(done.Words, "NOT") {
		t.Errorf("second result = %q, want it confirmed by all", done.Words)
	}

	for _, n := range []*agenttest.Node{mx1, mx3, mx4} {
		n.Stop()
		if saved := savedMembers(t, n); bytes.Contains(saved, []byte(`"mx2"`)) {
			t.Errorf("%s saved %s, want mx2 forgotten", n.Name, saved)
		}
	}
}
