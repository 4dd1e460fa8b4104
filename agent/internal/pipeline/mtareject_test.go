package pipeline_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/daemon/wiring"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
)

// TestBlockAfterDNSBLRejectionSurvivesRestart checks that a block for a DNSBL rejection still applies after a restart,
// before any query is made. It is shortened if the config disables its trials, and no longer applies once the config
// stops using the MTA's lists.
func TestBlockAfterDNSBLRejectionSurvivesRestart(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t, agenttest.WithSpamtrap)
	d.State.Put(wiring.MTARejectsKey, fmt.Appendf(nil, `{"lists":{"zen.spamhaus.org":{"last":%d,"ok":true}}}`, time.Now().Unix()))
	d.Commit(t)
	d = d.Restart(t)
	d.Driver.Submit(engine.RejectedClient{
		Source:      netip.MustParseAddr("198.51.100.7"),
		List:        "zen.spamhaus.org",
		Description: "zen.spamhaus.org (XBL)",
		Sessions:    2,
	})
	p := netip.MustParsePrefix("198.51.100.7/32")
	now := time.Now()
	by := d.Table.Decide(p, now)
	if !by.Drop || by.Scope != block.ScopeMX || by.By.Cause != block.DNSBL || by.By.List != dnsbl.ListNumber("zen.spamhaus.org") {
		t.Fatalf("%+v", by)
	}
	d.Commit(t)
	for probation, want := range map[config.Probation]time.Duration{
		config.ProbationAll:   72 * time.Hour,
		config.ProbationKnown: 3 * time.Hour,
		config.ProbationOff:   3 * time.Hour,
	} {
		next := d.Restart(t, agenttest.Config(func(c *config.Config) { c.Block.Probation = probation }))
		if got := next.Table.Decide(p, now).Until.Sub(now).Round(time.Hour); got != want {
			t.Errorf("after a restart with probation mode %d, the block lasts %v, want %v", probation, got, want)
		}
	}
	next := d.Restart(t, agenttest.Config(func(c *config.Config) { c.DNS.DetectLists = false }))
	if next.Table.Decide(p, now).Drop {
		t.Error("still blocked, although the MTA's lists are no longer used")
	}
}

// TestBlockExplanationNamesDNSBLUsedByMTA checks that `why` names the DNSBL, and that the evidence for another block of
// the same source is kept.
func TestBlockExplanationNamesDNSBLUsedByMTA(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t, agenttest.WithSpamtrap)
	d.State.PutEvidence(netip.MustParsePrefix("198.51.100.7/32"), []byte(`{"reason": "trap 1x"}`))
	defer func() {
		if e := d.Evidence.Stored(netip.MustParsePrefix("198.51.100.7/32")); e == nil || e.Reason != "trap 1x" {
			t.Errorf("the evidence is now %+v", e)
		}
	}()
	d.Table.SetRejectingLists([]uint16{dnsbl.ListNumber("zen.spamhaus.org")}, time.Now())
	d.Driver.Submit(engine.RejectedClient{
		Source:      netip.MustParseAddr("198.51.100.7"),
		List:        "zen.spamhaus.org",
		Description: "zen.spamhaus.org (XBL)",
		Sessions:    2,
		First:       time.Now(),
		Last:        time.Now(),
	})
	w, err := d.Server.Why(netip.MustParsePrefix("198.51.100.7/32"))
	if err != nil || !strings.HasSuffix(w.Words, "because it is listed on zen.spamhaus.org") || !strings.Contains(w.Words, "BLOCKED") {
		t.Errorf("%v: %s", err, w.Words)
	}
}
