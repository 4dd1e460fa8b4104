package commands

import (
	"bytes"
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

// TestReputationSummarizesUnlistedAddresses checks that, with thousands of own addresses, only the listed ones get a
// row.
func TestReputationSummarizesUnlistedAddresses(t *testing.T) {
	reputation := control.Reputation{}
	addr := netip.MustParseAddr("198.18.0.0")
	for i := range 4096 {
		own := control.OwnAddress{Address: addr}
		if i < 4000 {
			own.Asked = fixedNow
			own.Lists = []control.OwnListStatus{{ListAnswer: control.ListAnswer{Zone: "bl.example.net", Says: "clean"}}}
		}
		if i == 7 {
			own.Lists[0].Says = "listed"
		}
		reputation.Own = append(reputation.Own, own)
		addr = addr.Next()
	}

	var out bytes.Buffer
	printReputation(newTerminal(&out, &out), &reputation, false)

	if lines := strings.Count(out.String(), "\n"); lines != 3 {
		t.Errorf("the output has %d lines, want a header, one row and a summary:\n%s", lines, &out)
	}
	wantContains(t, "output", out.String(), "198.18.0.7", "3999 other IP addresses not listed, 96 not checked yet")
}
