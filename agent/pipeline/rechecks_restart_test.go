package pipeline_test

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/mtareject"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/store"
)

func TestBlocksOfEmptiedListAreRecheckedAfterRestart(t *testing.T) {
	t.Parallel()
	const zone, listed, delisted = "bl.example.net", "198.51.100.7", "198.51.100.8"
	server, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver))
	restartWithList := func(state string) {
		lists := fmt.Appendf(nil, `{"lists":{%q:{"last":%d,%s}}}`, zone, time.Now().Unix(), state)
		agent.State.Put(store.MTARejectsKey, lists)
		agent.Commit(t)
		agent = agent.Restart(t)
	}

	restartWithList(`"ok":true`)
	for _, client := range []string{listed, delisted} {
		agent.Driver.Submit(engine.RejectedClient{Source: netip.MustParseAddr(client), List: zone, Sessions: 2})
		if !agent.Drops(client) {
			t.Fatalf("%s is not blocked before the fault", client)
		}
	}
	agent.Commit(t)

	// The agent stops after the list has recovered, but before the recheck.
	restartWithList(`"ok":true,"was_empty":true`)
	if agent.Drops(delisted) {
		t.Error("the block applies before the recheck")
	}

	server.Set("2.0.0.127."+zone+".", "A", "127.0.0.2")
	server.Set("7.100.51.198."+zone+".", "A", "127.0.0.2")
	confirm := func(ctx context.Context) { agent.MTARejects.Run(ctx, func(mtareject.Rejection) {}) }
	agenttest.Go(t, confirm, agent.Pipeline.RunRechecks)

	agenttest.Eventually(t, "the listed client is blocked again", func() bool { return agent.Drops(listed) })
	if agent.Drops(delisted) {
		t.Error("the delisted client is blocked again")
	}
}
