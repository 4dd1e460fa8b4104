package evidence

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/score"
)

func TestLogLinesAreFoundAfterAPeerEndsTheFirewall(t *testing.T) {
	now := time.Date(2027, 1, 2, 12, 0, 0, 0, time.UTC)
	client := netip.MustParsePrefix("198.18.1.1/32")
	table := block.New(block.Options{Origin: "mx1"})
	firewall := block.Entry{
		Prefix: client, Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: now.Add(time.Hour),
	}
	if _, err := table.Apply(firewall, now.Add(-time.Hour)); err != nil {
		t.Fatal(err)
	}

	summary := score.Summary{AllowanceResult: score.AllowanceResult{ExceedsAllowance: true, IsMailServer: true}}
	end := firewall
	end.Origin = "mx2"
	end.Since = now
	end.Grounds = summary.Encode()

	lines := &control.Evidence{Samples: []string{"a log line"}}
	for node, stored := range map[string]*control.Evidence{"mx1": lines, "mx2": nil, "mx3": nil} {
		why := control.Why{Now: now, Decision: block.Decision{Drop: true, By: &end}}
		AddStored(&why, table, node, func(netip.Prefix) *control.Evidence { return stored })

		if why.Evidence != stored || why.SummaryOnly || stored == nil && why.EvidenceNode != "mx1" {
			t.Errorf("%s has the evidence %v, SummaryOnly %t and EvidenceNode %q; want the lines on mx1",
				node, why.Evidence, why.SummaryOnly, why.EvidenceNode)
		}
	}
}
