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
	r := control.Reputation{}
	a := netip.MustParseAddr("198.18.0.0")
	for i := range 4096 {
		o := control.OwnAddress{Address: a}
		if i < 4000 {
			o.Asked = fixedNow
			o.Lists = []control.OwnListStatus{{ListAnswer: control.ListAnswer{Zone: "bl.example.net", Says: "clean"}}}
		}
		if i == 7 {
			o.Lists[0].Says = "listed"
		}
		r.Own, a = append(r.Own, o), a.Next()
	}
	var out bytes.Buffer
	printReputation(newTerminal(&out, &out), &r, false)
	if text := out.String(); strings.Count(text, "\n") != 3 || !strings.Contains(text, "198.18.0.7") || !strings.Contains(text, "3999 other IP addresses not listed, 96 not checked yet") {
		t.Error(text)
	}
}
