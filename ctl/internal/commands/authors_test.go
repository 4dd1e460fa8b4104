package commands

import (
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/store"
)

// operatorEntry returns a permanent entry that alice has made on a node at the given time.
func operatorEntry(node string, kind block.Kind, prefix, reason string, at time.Time) block.Entry {
	e := block.Entry{
		Origin: node,
		Prefix: netip.MustParsePrefix(prefix),
		Kind:   kind,
		Cause:  block.Manual,
		Scope:  block.ScopeAll,
		Since:  at,
		Stamp:  block.StampAt(at),
		Seq:    1,
		Reason: reason,
		By:     "alice",
	}
	if kind == block.Clear {
		e.Until = at
	}
	return e
}

// A ctlFunc runs a command line that must succeed, and returns its output.
type ctlFunc func(line string) string

// withAndWithoutAgent runs test against a running and a stopped agent named mx1. Each has the entries that the function
// entries returns for the time of its clock.
func withAndWithoutAgent(t *testing.T, entries func(now time.Time) []block.Entry, test func(*testing.T, ctlFunc)) {
	runWith := func(t *testing.T, flags ...string) ctlFunc {
		return func(line string) string { return mustRunCtl(t, append(flags, strings.Fields(line)...)...) }
	}

	t.Run("running", func(t *testing.T) {
		agent := newFakeAgent()
		for _, e := range entries(fixedNow) {
			if _, err := agent.table.Merge(e, fixedNow); err != nil {
				t.Fatal(err)
			}
		}
		test(t, runWith(t, "--socket", serveAgent(t, agent)))
	})

	t.Run("stopped", func(t *testing.T) {
		dir := t.TempDir()
		state, _, err := store.Open(filepath.Join(dir, "state.db"), time.Now())
		if err != nil {
			t.Fatal(err)
		}
		defer state.Close()
		if _, err := state.SetNode("mx1"); err != nil {
			t.Fatal(err)
		}
		if err := state.Commit(&store.Batch{Entries: entries(time.Now())}); err != nil {
			t.Fatal(err)
		}
		test(t, runWith(t, "--socket", dir+"/sock", "--state-dir", dir, "--pins", dir+"/pins"))
	})
}

func wantInOutput(t *testing.T, ctl ctlFunc, line string, parts ...string) {
	t.Helper()
	output := ctl(line)
	for _, part := range parts {
		if !strings.Contains(output, part) {
			t.Errorf("%s printed:\n%s\nwant %q in it", line, output, part)
		}
	}
}

func TestAuthorAndReasonOfPeerAreShown(t *testing.T) {
	entries := func(now time.Time) []block.Entry {
		hostile := operatorEntry("mx2", block.Block, "198.18.9.4/32", "", now.Add(-time.Hour))
		hostile.By = "eve\nWARNING"
		return []block.Entry{
			operatorEntry("mx2", block.Block, "198.18.9.1/32", "spam run", now.Add(-time.Hour)),
			operatorEntry("mx2", block.Allow, "198.18.9.2/32", "partner", now.Add(-time.Hour)),
			operatorEntry("mx3", block.Block, "198.18.9.3/32", "", now.Add(-time.Hour)),
			operatorEntry("mx2", block.Clear, "198.18.9.3/32", "ticket 7", now.Add(-time.Minute)),
			hostile,
		}
	}

	withAndWithoutAgent(t, entries, func(t *testing.T, ctl ctlFunc) {
		wantInOutput(t, ctl, "list", `"spam run" by alice`, `by eve\nWARNING`)
		wantInOutput(t, ctl, "list 198.18.9.1 -o json", `"by": "alice"`)
		wantInOutput(t, ctl, "why 198.18.9.2", `"partner"`, "alice on node mx2")
		wantInOutput(t, ctl, "why 198.18.9.3", `"ticket 7"`, "alice on node mx2")
		wantInOutput(t, ctl, "why --long 198.18.9.3", "unblock 198.18.9.3/32 by alice on node mx2", `("ticket 7")`)
	})
}

func TestFail2banLeavesBansOfPeers(t *testing.T) {
	// The peer's jail of the same name has banned three clients after this node had blocked two of them.
	entries := func(now time.Time) (list []block.Entry) {
		for _, prefix := range []string{"198.18.9.1/32", "198.18.9.2/32", "2001:db8:9::/64"} {
			ban := operatorEntry("mx2", block.Block, prefix, "fail2ban postfix", now.Add(-time.Minute))
			ban.Until = now.Add(time.Hour)
			list = append(list, ban)
		}
		return append(list,
			operatorEntry("mx1", block.Block, "198.18.9.1/32", "for good", now.Add(-time.Hour)),
			operatorEntry("mx1", block.Block, "2001:db8:9::/64", "fail2ban postfix", now.Add(-time.Hour)))
	}

	withAndWithoutAgent(t, entries, func(t *testing.T, ctl ctlFunc) {
		wantInOutput(t, ctl, "fail2ban unban 198.18.9.1 --jail postfix", "is not banned by this jail")
		wantInOutput(t, ctl, "fail2ban unban 198.18.9.2 --jail postfix", "is not banned by this jail")
		wantInOutput(t, ctl, "fail2ban ban 198.18.9.1 --jail postfix --for 86400", "already has a longer block")
		wantInOutput(t, ctl, "fail2ban unban --jail postfix", "1 ban removed")
		wantInOutput(t, ctl, "list 198.18.9.1 --origin mx1", "forever", `"for good"`)
	})

	withAndWithoutAgent(t, entries, func(t *testing.T, ctl ctlFunc) {
		wantInOutput(t, ctl, "fail2ban unban 2001:db8:9::7 --jail postfix", "is unbanned")
	})
}

func TestBanDoesNotTakeReasonOfPeer(t *testing.T) {
	entries := func(now time.Time) []block.Entry {
		e := operatorEntry("mx2", block.Block, "198.18.9.1/32", "ticket 7", now.Add(-time.Minute))
		e.Until = now.Add(time.Hour)
		return []block.Entry{e}
	}

	withAndWithoutAgent(t, entries, func(t *testing.T, ctl ctlFunc) {
		wantInOutput(t, ctl, "fail2ban ban 198.18.9.1 --jail postfix --for 86400", "is banned")
		wantInOutput(t, ctl, "list 198.18.9.1 --origin mx1", `"fail2ban postfix"`)
	})
}
