package commands

import (
	"bytes"
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// TestPrintAllowsListsManualEntriesFirst also checks that the providers that ship with mxshield are summarized in one
// line unless --all is given.
func TestPrintAllowsListsManualEntriesFirst(t *testing.T) {
	status := control.Status{
		Node: "mx1",
		Now:  fixedNow,
		Senders: []control.Sender{
			{Rule: "spf:big.example", Preset: true},
			{Rule: "spf:large.example", Preset: true},
			{Rule: "spf:config.example"},
			{Rule: "host:hand.example", By: "alice"},
		},
	}
	never := []block.Never{
		{Prefix: netip.MustParsePrefix("127.0.0.0/8"), Rule: "loopback"},
		{Prefix: netip.MustParsePrefix("192.0.2.0/24"), Config: true},
	}

	for all, want := range map[bool]string{
		false: "host:hand.example spf:config.example 192.0.2.0/24 2",
		true:  "host:hand.example spf:config.example 192.0.2.0/24 spf:big.example spf:large.example 127.0.0.0/8",
	} {
		var out bytes.Buffer
		config := never
		if !all {
			config = never[1:]
		}

		printAllows(newTerminal(&out, &out), &status, nil, config, all)

		var firstWords []string
		for line := range strings.Lines(out.String()) {
			firstWords = append(firstWords, strings.Fields(line)[0])
		}
		if got := strings.Join(firstWords[1:], " "); got != want {
			t.Errorf("with --all=%t, the lines begin with %q, want %q; output:\n%s", all, got, want, &out)
		}
	}
}
