package api_test

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
)

func TestWhyCommandMentionsDryRunInFirstLine(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.Config(func(c *config.Config) { c.DryRun = true }))
	now, p := time.Now(), netip.MustParsePrefix("198.18.0.1/32")
	if _, err := agent.Table.Apply(block.Entry{Prefix: p, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll, Until: now.Add(time.Hour)}, now); err != nil {
		t.Fatal(err)
	}
	w, err := agent.Server.Why(p)
	if err != nil || !strings.HasPrefix(w.Words, "198.18.0.1 would be BLOCKED") || !strings.HasSuffix(w.Words, "this is a dry run: its packets pass") {
		t.Errorf("%q, %v", w.Words, err)
	}
}

func TestDescribeDecisionAfterUnblockAndDuringFlood(t *testing.T) {
	t.Parallel()
	now, p := time.Date(2026, 12, 24, 2, 10, 0, 0, time.Local), netip.MustParsePrefix("198.18.1.165/32")
	cleared := block.Decision{Rule: block.RuleCleared, Clear: &block.Entry{Kind: block.Clear, Origin: "mx1", Since: now.Add(-time.Minute), Until: now.Add(time.Hour)}}
	old := cleared
	old.Clear = &block.Entry{Kind: block.Clear, Origin: "mx2", Since: now.AddDate(0, 0, -2), Until: now.AddDate(0, 0, -1)}
	for _, c := range []struct {
		w    control.Why
		want string
	}{
		{control.Why{Decision: cleared}, "198.18.1.165 is not blocked any more: it was unblocked at 02:09, and will not be blocked automatically before 03:10. Its mail arrives when its server tries again, mostly within an hour"},
		{control.Why{Decision: old}, "198.18.1.165 is not blocked any more: it was unblocked on host mx2 at 02:10 on 2026-12-22. If its mail is refused, the mail server does that, and its log says why"},
		{control.Why{Waits: "has to wait until the flood is over, 02:17 at the latest, because it wrote to addresses that do not exist: the mail server is full of strangers since 02:09"},
			"198.18.1.165 has to wait until the flood is over, 02:17 at the latest, because it wrote to addresses that do not exist: the mail server is full of strangers since 02:09. Its server tries again by itself. To let it in at once: mxshieldctl allow add 198.18.1.165 --for 1d"},
		{control.Why{}, "198.18.1.165 is not blocked: nothing is known against it. If its mail is refused, the mail server does that, and its log says why"},
	} {
		c.w.Prefix = p
		if got := api.DescribeDecision(&c.w, "mx1", now); got != c.want {
			t.Errorf("%s\nwant %s", got, c.want)
		}
	}
}
