package api_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/api"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// The newest blocks come first. A log input is listed only if it lags or cannot be read.
func TestLiveViewShowsNewestBlocksAndLaggingLogs(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	section := func(s *control.Status, warnings map[string]string) {
		s.Inputs = []control.Input{
			{ID: "good", Lag: 100, LagSeconds: 1},
			{ID: "late", Lag: 100, LagSeconds: 60},
			{ID: "gone", LastError: "no such file"},
		}
		warnings["x"] = "a warning"
	}
	status := api.NewStatusHandler(api.StatusOptions{
		Block:      agent.Config.Block,
		Warnings:   agent.Warnings,
		Panics:     agent.Panics,
		Table:      agent.Table,
		Attachment: agent.Attachment,
		History:    agent.History,
		Evidence:   agent.Evidence,
		Registry:   agent.AllowlistRegistry,
		Watchers:   api.NewWatchers(),
		Sections:   []api.StatusSection{section},
	})

	for _, a := range []string{"198.18.0.1/32", "198.18.0.2/32", "198.18.0.3/32"} {
		if _, err := agent.Server.Block("ann", netip.MustParsePrefix(a), time.Hour, temporary, "spam"); err != nil {
			t.Fatal(err)
		}
	}

	const newestBlocks = 2
	live := status.Live(newestBlocks)

	var newest, behind []string
	for _, entry := range live.Newest {
		newest = append(newest, entry.Prefix.String())
	}
	for _, input := range live.Behind {
		behind = append(behind, input.ID)
	}
	wantEqual(t, "number of blocks", live.Blocks, 3)
	wantEqual(t, "newest blocks", newest, []string{"198.18.0.3/32", "198.18.0.2/32"})
	wantEqual(t, "lagging inputs", behind, []string{"late", "gone"})
	wantEqual(t, "warnings", live.Warnings, []string{"a warning"})
}
