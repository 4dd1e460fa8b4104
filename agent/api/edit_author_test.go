package api_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func TestCallerIsAuthorUnlessEntryHasOne(t *testing.T) {
	t.Parallel()
	for given, want := range map[string]string{"": "root", "alice": "alice"} {
		for _, kind := range []block.Kind{block.Block, block.Allow} {
			agent := agenttest.New(t)
			entry := block.Entry{Prefix: netip.MustParsePrefix("198.18.1.0/24"), Kind: kind, By: given}
			if _, err := agent.Server.ApplyEntry("root", entry, time.Now()); err != nil {
				t.Fatal(err)
			}

			agent.Commit(t)
			list := agent.Restart(t).Server.List(block.Query{Kinds: []block.Kind{kind}})
			wantEqual(t, "author after a restart", list.Entries[0].By, want)
		}
	}
}
