package commands

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

func TestWhyPrintsHeadlineAboveDetails(t *testing.T) {
	why := &control.Why{Words: "the full text", Explanation: control.Explanation{
		Headline: "the headline",
		Details:  []control.Detail{{Label: "nodes", Text: "first"}, {Label: "nodes", Text: "second"}},
	}}

	var out strings.Builder
	printWhyShort(&terminal{out: &out}, why)

	if want := "the headline\n  nodes      first\n             second\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

func TestWhyNamesAuthorOfUnblock(t *testing.T) {
	client := netip.MustParsePrefix("198.18.0.1/32")
	unblock := block.Entry{Prefix: client, Kind: block.Clear, Cause: block.Manual, Origin: "mx2", By: "alice"}
	unblock.Until = fixedNow.Add(time.Hour)
	why := &control.Why{Prefix: client, Now: fixedNow, Entries: []block.Entry{unblock}}
	why.Decision.Rule = block.RuleNone // it has cancelled no block
	answer := &control.Answer{Senders: []control.AskSender{{Prefix: client, Why: why}}}

	const long = false
	var ofAddress, ofName strings.Builder
	printWhyShort(&terminal{out: &ofAddress}, why)
	printDiagnosis(&terminal{out: &ofName}, answer, long)

	wantContains(t, "why ADDRESS", ofAddress.String(), "alice on node mx2")
	wantContains(t, "why NAME", ofName.String(), "unblocked  198.18.0.1 by alice on node mx2")
}

func TestWhyMarksIgnoredEntry(t *testing.T) {
	entry := block.Entry{Prefix: netip.MustParsePrefix("198.18.0.1/32"), Kind: block.Allow, Origin: "mx2"}
	why := &control.Why{
		Entries:        []block.Entry{entry},
		IgnoredEntries: []control.IgnoredEntry{{Entry: entry, Reason: "voided"}},
	}

	var out strings.Builder
	printWhyLong(&terminal{out: &out}, why)

	wantContains(t, "why --long", out.String(), "no expiry; ignored: its node was cleared")
}

func TestWhyShowsQueuedMailOfLocalProgram(t *testing.T) {
	queued := &control.LogMatch{Source: netip.MustParseAddr("127.0.0.1"), Words: "it was deferred", Queued: true}

	const long = false
	var out strings.Builder
	printDiagnosis(&terminal{out: &out}, &control.Answer{Passed: queued}, long)

	wantContains(t, "why NAME", out.String(), "  queued  ")
	wantContains(t, "why NAME", out.String(), " from a local program: it was deferred")

	queued.MayHaveLeftQueue = true
	printDiagnosis(&terminal{out: &out}, &control.Answer{Passed: queued}, long)
	wantContains(t, "why NAME", strings.Join(strings.Fields(out.String()), " "), "deferred; it may have left the queue")
}

// The exit code 5 is documented as a block on this node.
func TestBlockOfPeerDoesNotSetExitCode(t *testing.T) {
	for _, sender := range []control.AskSender{{Blocked: true}, {BlockedOn: []string{"mx2"}}} {
		answer := &control.Answer{Result: control.ResultBlocked, Senders: []control.AskSender{sender}}
		if got := isBlockedHere(answer); got != sender.Blocked {
			t.Errorf("isBlockedHere(%+v) = %t, want %t", sender, got, sender.Blocked)
		}
	}
}
