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
	now := time.Now()
	p := netip.MustParsePrefix("198.18.0.1/32")
	if _, err := agent.Table.Apply(block.Entry{Prefix: p, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll, Until: now.Add(time.Hour)}, now); err != nil {
		t.Fatal(err)
	}
	w, err := agent.Server.Why(p)
	if err != nil || !strings.HasPrefix(w.Words, "198.18.0.1 would be BLOCKED") || !strings.HasSuffix(w.Words, "this is a dry run, so no packets are dropped on this host") {
		t.Errorf("%q, %v", w.Words, err)
	}
}

func TestDescribeDecisionAfterUnblockAndDuringFlood(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 12, 24, 2, 10, 0, 0, time.Local)
	p := netip.MustParsePrefix("198.18.1.165/32")
	cleared := block.Decision{
		Rule:  block.RuleCleared,
		Clear: &block.Entry{Kind: block.Clear, Origin: "mx1", Since: now.Add(-time.Minute), Until: now.Add(time.Hour)},
	}
	old := cleared
	old.Clear = &block.Entry{
		Kind:   block.Clear,
		Origin: "mx2",
		Since:  now.AddDate(0, 0, -2),
		Until:  now.AddDate(0, 0, -1),
	}
	lifted := cleared
	lifted.Clear = &block.Entry{
		Kind:   block.Clear,
		Origin: "mx2",
		Cause:  block.Dictionary,
		Hits:   1,
		Since:  now,
		Until:  now,
	}
	for _, c := range []struct {
		w    control.Why
		want string
	}{
		{control.Why{Decision: cleared}, "198.18.1.165 is not blocked: it was unblocked at 02:09 and is exempt from automatic blocks until 03:10. Queued mail will arrive when the sending server retries, usually within an hour"},
		{control.Why{Decision: old}, "198.18.1.165 is not blocked: it was unblocked on node mx2 at 02:10 on 2026-12-22. If its mail is being rejected, check the mail server's log"},
		{control.Why{Decision: lifted}, "198.18.1.165 is not blocked: its block was lifted on node mx2 at 02:10 after it passed a trial. " +
			"Queued mail will arrive when the sending server retries, usually within an hour"},
		{control.Why{Waits: "is delayed until 02:17 because it tried to send mail to nonexistent recipients"},
			"198.18.1.165 is delayed until 02:17 because it tried to send mail to nonexistent recipients. It will retry automatically. To admit it immediately, run: mxshieldctl allow add 198.18.1.165 --for 1d"},
		{control.Why{}, "198.18.1.165 is not blocked: there is no evidence against it. If its mail is being rejected, check the mail server's log"},
	} {
		c.w.Prefix = p
		if got := api.DescribeDecision(&c.w, "mx1", "", now); got != c.want {
			t.Errorf("%s\nwant %s", got, c.want)
		}
	}
}

func TestDescribeDecisionNamesRejectionByMailServer(t *testing.T) {
	t.Parallel()
	w := control.Why{Prefix: netip.MustParsePrefix("198.18.0.1/32")}
	got := api.DescribeDecision(&w, "mx1", "the mail server rejects it", time.Now())
	if want := "198.18.0.1 is not blocked; however, the mail server rejects it"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
