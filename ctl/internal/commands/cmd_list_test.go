package commands

import (
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// The list command translates the rule names in a reason into words, and watch keeps them. Both leave a feed's name
// alone, and quote any other text, even if it is spelled like the rule "spam".
func TestOnlyRulesAreDescribedInWords(t *testing.T) {
	for _, tt := range []struct {
		cause                   block.Cause
		reason, inList, inWatch string
	}{
		{block.ProtocolAbuse, "talks-first 2x", "2 pregreets", "talks-first 2x"},
		{block.ProtocolAbuse, "name-refused 1x", "1 connection without a PTR record", "name-refused 1x"},
		{block.ProtocolAbuse, "spam\x1b", quoteText("spam\x1b"), quoteText("spam\x1b")},
		{block.Feed, "spam", "spam", "spam"},
		{block.Manual, "spam", `"spam"`, `"spam"`},
	} {
		e := new(control.Listed)
		e.Kind = block.Block
		e.Cause = tt.cause
		e.Reason = tt.reason

		if got := describeEntryReason(e); got != tt.inList {
			t.Errorf("list shows the %s reason %q as %q, want %q", tt.cause, tt.reason, got, tt.inList)
		}
		if got := formatEntryReason(e); got != tt.inWatch {
			t.Errorf("watch shows the %s reason %q as %q, want %q", tt.cause, tt.reason, got, tt.inWatch)
		}
	}
}

func TestListReasonNamesFirewall(t *testing.T) {
	for reason, want := range map[string]string{
		"unknown-recipient 60x": "60 unknown recipients; firewalled",
		"":                      "over its allowance; firewalled",
	} {
		e := &control.Listed{FirewalledUntil: fixedNow}
		e.Reason = reason

		if got := describeEntryReason(e); got != want {
			t.Errorf("list shows the reason %q as %q, want %q", reason, got, want)
		}
	}
}
