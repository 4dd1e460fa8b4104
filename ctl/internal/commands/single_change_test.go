package commands

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// A block that is not enforced yet causes a warning, but an exemption that is not enforced loses mail.
func TestOnlyUnenforcedExemptionFailsCommand(t *testing.T) {
	for kind, wantError := range map[block.Kind]bool{
		block.Clear:    true,
		block.Allow:    true,
		block.Block:    false,
		block.Disallow: false,
	} {
		applied := block.Result{Entry: block.Entry{Prefix: netip.MustParsePrefix("192.0.2.7/32"), Kind: kind}}
		failed := applied
		failed.Unenforced = "no room"

		if err := checkExemptionsApplied([]block.Result{applied}); err != nil {
			t.Errorf("%s that is enforced: got error %v, want none", kind, err)
		}
		err := checkExemptionsApplied([]block.Result{applied, failed})
		if (err != nil) != wantError {
			t.Errorf("%s that is not enforced: got error %v, want an error: %t", kind, err, wantError)
		}
	}
}

// A clusteredAgent has one peer, on which every change has the same effect.
type clusteredAgent struct {
	*fakeAgent
	peer control.NodeChange
}

func (a clusteredAgent) Confirm(_ context.Context, change func() error) (*control.Confirmation, error) {
	result := &control.Confirmation{Confirmed: 1, Nodes: []control.NodeChange{a.peer}}
	if a.peer.MayDrop {
		result.Confirmed = 0
		result.Unconfirmed = []string{a.peer.Node}
	}
	return result, change()
}

func TestExitCodeFlagFailsIfPeerMayStillDrop(t *testing.T) {
	client := netip.MustParsePrefix("198.18.0.1/32")
	removed := []block.Entry{{Prefix: client, Kind: block.Block, Cause: block.Dictionary}}
	applied := control.NodeChange{Node: "mx2", Removed: removed, RemovedTotal: 1}
	ignored := control.NodeChange{Node: "mx2", Caveat: "where this node is suspended", MayDrop: true}
	const warning = "WARNING: confirmed by 0 of 1 peer; NOT confirmed by mx2, where this node is suspended"

	for _, tt := range []struct {
		peer     control.NodeChange
		flag     string
		wantCode int
		wantText string
	}{
		{applied, "--exit-code", exitOK, "on mx2: removed the block of 198.18.0.1 (dictionary attack)"},
		{ignored, "", exitOK, warning},
		{ignored, "--exit-code", 1, warning},
	} {
		for _, command := range []string{
			"unblock 198.18.0.1", "unblock --all --yes", "allow add 198.18.0.1", "allow add 198.18.0.1 198.18.0.2",
		} {
			line := command + " " + tt.flag
			got := runCommandLine(t, serveAgent(t, clusteredAgent{newFakeAgent(), tt.peer}), line)

			if got.code != tt.wantCode {
				t.Errorf("%s: exit code %d with %q, want %d", line, got.code, got.stderr, tt.wantCode)
			}
			wantContains(t, line, got.stdout, tt.wantText)
		}
	}
}

// A fixedStatusAgent reports the given status.
type fixedStatusAgent struct {
	*fakeAgent
	status control.Status
}

func (a fixedStatusAgent) Status() control.Status { return a.status }

func TestCommandsNoteThatBlocksHaveNoEffect(t *testing.T) {
	for want, status := range map[string]control.Status{
		"note: this is a dry run": {DryRun: true},
		"note: filtering is OFF":  {Off: new(control.Off)},
	} {
		passing := serveAgent(t, fixedStatusAgent{newFakeAgent(), status})
		dropping := serveAgent(t, newFakeAgent())
		for _, line := range []string{"list", "list --by cause", "block --for 1h 198.18.7.1 198.18.7.2"} {
			wantContains(t, line, runCommandLine(t, passing, line).stderr, want)
			wantLacks(t, line+" as JSON", runCommandLine(t, passing, line+" -o json").stderr, want)
			wantLacks(t, line+" while dropping", runCommandLine(t, dropping, line).stderr, want)
		}
	}
}

func TestSameBlockOfTwoNodesIsPrintedOnce(t *testing.T) {
	client := netip.MustParsePrefix("198.18.1.9/32")
	blocks := []block.Entry{
		{Prefix: client, Origin: "mx1", Cause: block.Dictionary},
		{Prefix: client, Origin: "mx2", Cause: block.Dictionary},
		{Prefix: client, Origin: "mx2", Cause: block.DNSBL},
	}

	var out strings.Builder
	printAffectedBlocks(&terminal{out: &out}, blocks, len(blocks), func(*block.Entry) string { return "was removed" })
	if got := strings.Count(out.String(), "was removed"); got != 2 {
		t.Errorf("printed %d lines, want 2:\n%s", got, &out)
	}
}
