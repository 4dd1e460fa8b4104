package commands

import (
	"io"
	"net/netip"
	"strings"
	"testing"
	"time"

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

// reviewedAgent lists an attacker, and then a client that may be legitimate.
type reviewedAgent struct{ *fakeAgent }

func newReviewedAgent(t *testing.T) reviewedAgent {
	table := block.New(block.Options{Origin: "mx1"})
	for _, prefix := range []string{"192.0.2.2/32", "192.0.2.1/32"} {
		e := block.Entry{
			Prefix: netip.MustParsePrefix(prefix),
			Kind:   block.Block,
			Cause:  block.Dictionary,
			Scope:  block.ScopeMX,
			Until:  fixedNow.Add(time.Hour),
		}
		if _, err := table.Apply(e, fixedNow); err != nil {
			t.Fatal(err)
		}
	}
	return reviewedAgent{&fakeAgent{table: table}}
}

func (a reviewedAgent) List(q block.Query) control.List {
	activities := map[string]*control.Activity{
		"192.0.2.1/32": {Assessment: "looks like an attacker", Review: "600 unknown recipients"},
		"192.0.2.2/32": {MayBeLegitimate: true},
	}

	list := a.fakeAgent.List(q)
	for i := range list.Entries {
		list.Entries[i].Activity = activities[list.Entries[i].Prefix.String()]
	}
	return list
}

func TestListKnownReordersOnlyOnTerminal(t *testing.T) {
	socket := serveAgent(t, newReviewedAgent(t))

	piped := splitLines(mustRunCtl(t, "--socket", socket, "list", "--known"))
	wantContains(t, "first piped row", piped[1], "192.0.2.1", "an attacker (up to now: 600 unknown recipients)")

	for line, wantFirst := range map[string]string{
		"list --known":              "192.0.2.2",
		"list --known --limit 1":    "192.0.2.2",
		"list --known --sort since": "192.0.2.1",
	} {
		var screen narrowTerminal
		args := append([]string{"mxshieldctl", "--socket", socket}, strings.Fields(line)...)
		if code := run(t.Context(), args, &screen, io.Discard); code != exitOK {
			t.Fatalf("%s: exit %d, want success", line, code)
		}
		wantContains(t, line, splitLines(screen.String())[1], wantFirst)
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
