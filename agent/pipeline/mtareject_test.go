package pipeline_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/store"
)

// TestBlockAfterDNSBLRejectionSurvivesRestart checks that a block for a DNSBL rejection still applies after a restart,
// before any query is made. It is shortened if the config disables its trials, and no longer applies once the config
// stops using the MTA's lists.
func TestBlockAfterDNSBLRejectionSurvivesRestart(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)

	// The state file says that the MTA has just rejected a client because of this DNSBL.
	lists := fmt.Appendf(nil, `{"lists":{"zen.spamhaus.org":{"last":%d,"ok":true}}}`, time.Now().Unix())
	agent.State.Put(store.MTARejectsKey, lists)
	agent.Commit(t)
	agent = agent.Restart(t)

	agent.Driver.Submit(engine.RejectedClient{
		Source:      netip.MustParseAddr("198.51.100.7"),
		List:        "zen.spamhaus.org",
		Description: "zen.spamhaus.org (XBL)",
		Sessions:    2,
	})

	client := netip.MustParsePrefix("198.51.100.7/32")
	now := time.Now()
	decision := agent.Table.Decide(client, now)
	if !decision.Drop || decision.Scope != block.ScopeMX {
		t.Fatalf("Decide(%s) = %+v, want a drop on the MX ports", client, decision)
	}
	if by := decision.By; by.Cause != block.DNSBL || by.List != dnsbl.ListNumber("zen.spamhaus.org") {
		t.Fatalf("%s is blocked by %+v, want a block for zen.spamhaus.org", client, by)
	}

	agent.Commit(t)
	for probation, want := range map[config.Probation]time.Duration{
		config.ProbationAll:   72 * time.Hour,
		config.ProbationKnown: 3 * time.Hour,
		config.ProbationOff:   3 * time.Hour,
	} {
		next := agent.Restart(t, agenttest.Config(func(c *config.Config) { c.Block.Probation = probation }))
		until := next.Table.Decide(client, now).Until
		if got := until.Sub(now).Round(time.Hour); got != want {
			t.Errorf("after a restart with probation mode %d, the block lasts %v, want %v", probation, got, want)
		}
	}

	next := agent.Restart(t, agenttest.Config(func(c *config.Config) { c.DNS.DetectLists = false }))
	if next.Table.Decide(client, now).Drop {
		t.Error("without the MTA's lists, the client is still blocked, want no block")
	}
}

// TestBlockExplanationNamesDNSBLUsedByMTA checks that `why` names the DNSBL, and that the evidence for another block of
// the same source is kept.
func TestBlockExplanationNamesDNSBLUsedByMTA(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)
	client := netip.MustParsePrefix("198.51.100.7/32")
	agent.State.PutEvidence(client, []byte(`{"reason": "trap 1x"}`))
	agent.Table.SetRejectingLists([]uint16{dnsbl.ListNumber("zen.spamhaus.org")}, time.Now())

	agent.Driver.Submit(engine.RejectedClient{
		Source:      client.Addr(),
		List:        "zen.spamhaus.org",
		Description: "zen.spamhaus.org (XBL)",
		Sessions:    2,
		First:       time.Now(),
		Last:        time.Now(),
	})

	why, err := agent.Server.Why(client)
	if err != nil {
		t.Fatalf("Why(%s): %v", client, err)
	}
	if !strings.Contains(why.Words, "BLOCKED") {
		t.Errorf("Why(%s) says %q, want BLOCKED in it", client, why.Words)
	}
	if want := "because it was listed on zen.spamhaus.org"; !strings.Contains(why.Words, want) {
		t.Errorf("Why(%s) says %q, want it to end with %q", client, why.Words, want)
	}

	if got := agent.Evidence.Stored(client); got == nil || got.Reason != "trap 1x" {
		t.Errorf("the stored evidence is %+v, want the earlier one for a spamtrap", got)
	}
}
