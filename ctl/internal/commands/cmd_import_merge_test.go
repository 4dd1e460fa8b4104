package commands

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// An importTarget is an agent that receives imports.
type importTarget struct {
	table  *block.Table
	socket string
}

func newImportTarget(t *testing.T) importTarget {
	table := block.New(block.Options{Origin: "mx1"})
	return importTarget{table, serveAgent(t, currentAgent{&fakeAgent{table: table}})}
}

// mustImport imports one file with the given entries, and returns the number of conflicts.
func (target importTarget) mustImport(t *testing.T, entries ...exportedEntry) (conflicts int) {
	t.Helper()
	var file strings.Builder
	for _, e := range entries {
		if err := json.NewEncoder(&file).Encode(e); err != nil {
			t.Fatal(err)
		}
	}

	text := mustRunCtl(t, "--socket", target.socket, "import", "-o", "json", writeExport(t, file.String()))
	var sum control.OrderSummary
	if err := json.Unmarshal([]byte(text), &sum); err != nil {
		t.Fatal(err)
	}
	return sum.Conflicts
}

// wantBlock checks that the client has the ports of the block e closed, from now until the end of e and no longer.
func (target importTarget) wantBlock(t *testing.T, client netip.Prefix, e exportedEntry) {
	t.Helper()
	last := time.Now().AddDate(1, 0, 0)
	if !e.Until.IsZero() {
		last = e.Until.Add(-time.Minute)
		if target.table.Decide(client, e.Until.Add(time.Minute)).Drop {
			t.Errorf("%s is blocked after %s, want no block", client, e.Until)
		}
	}

	for _, at := range []time.Time{time.Now(), last} {
		if got := target.table.Decide(client, at).Scope; got != e.Scope {
			t.Errorf("ports closed for %s at %s = %s, want %s", client, at, got, e.Scope)
		}
	}
}

// A testBlock is a block line with a duration in days. Rank 0 closes port 25, and rank 1 closes all ports.
type testBlock struct {
	prefix     netip.Prefix
	days, rank int
}

const foreverDays = 3

func (b testBlock) dominates(other testBlock) bool {
	return b.days >= other.days && b.rank >= other.rank
}

func (b testBlock) entry(now time.Time) exportedEntry {
	e := exportedEntry{Kind: block.Block, Prefix: b.prefix, Scope: []block.Scope{block.ScopeMX, block.ScopeAll}[b.rank]}
	if b.days != foreverDays {
		e.Until = now.AddDate(0, 0, b.days)
	}
	return e
}

func TestImportKeepsStrongerBlock(t *testing.T) {
	const seed = 1
	random := rand.New(rand.NewPCG(seed, 0))
	now := time.Now().Truncate(time.Second)

	for range 60 {
		// The client is in both prefixes. The neighbor is only in the network.
		client, network := importPrefixes["ip"], importPrefixes["net"]
		if random.IntN(2) == 0 {
			client, network = importPrefixes["ip6"], importPrefixes["net6"]
		}
		neighbor := netip.PrefixFrom(client.Addr().Next(), client.Bits())
		draw := func() testBlock {
			prefix := []netip.Prefix{client, network}[random.IntN(2)]
			return testBlock{prefix, 1 + random.IntN(foreverDays), random.IntN(2)}
		}

		check := func(t *testing.T, target importTarget, first, second testBlock, conflicts int) {
			t.Helper()
			isNested := first.prefix != second.prefix
			inner, outer := first, second
			if first.prefix == network {
				inner, outer = second, first
			}

			switch {
			case isNested: // both are kept
				want := max(inner.entry(now).Scope, outer.entry(now).Scope)
				if got := target.table.Decide(client, now).Scope; got != want || conflicts != 0 {
					t.Errorf("closed ports = %s with %d conflicts, want %s and no conflict", got, conflicts, want)
				}
				if longest := max(inner.days, outer.days); longest > min(inner.days, outer.days) {
					last := inner
					if outer.days == longest {
						last = outer
					}
					at := now.AddDate(0, 0, longest).Add(-time.Minute)
					if got, want := target.table.Decide(client, at).Scope, last.entry(now).Scope; got != want {
						t.Errorf("closed ports after the shorter block = %s, want %s", got, want)
					}
				}
			case first.dominates(second):
				target.wantBlock(t, client, first.entry(now))
			case second.dominates(first):
				target.wantBlock(t, client, second.entry(now))
				if conflicts != 0 {
					t.Errorf("got %d conflicts, want none", conflicts)
				}
			default:
				target.wantBlock(t, client, first.entry(now))
				if conflicts != 1 {
					t.Errorf("got %d conflicts, want 1", conflicts)
				}
			}

			if isNested {
				target.wantBlock(t, neighbor, outer.entry(now))
			}
		}

		a, b := draw(), draw()
		for _, pair := range [][2]testBlock{{a, b}, {b, a}} {
			first, second := pair[0], pair[1]

			t.Run(fmt.Sprint("two files ", pair), func(t *testing.T) {
				target := newImportTarget(t)
				for range 2 {
					if got := target.mustImport(t, first.entry(now)); got != 0 {
						t.Errorf("the first file has %d conflicts, want none", got)
					}
				}

				conflicts := target.mustImport(t, second.entry(now))
				check(t, target, first, second, conflicts)
				if got := target.mustImport(t, second.entry(now)); got != conflicts {
					t.Errorf("the repeated import has %d conflicts, want %d", got, conflicts)
				}
			})

			t.Run(fmt.Sprint("one file ", pair), func(t *testing.T) {
				target := newImportTarget(t)
				lines := []exportedEntry{first.entry(now), second.entry(now)}

				for range 2 {
					conflicts := target.mustImport(t, lines...)
					check(t, target, first, second, conflicts)
					if first.dominates(second) && conflicts != 0 {
						t.Errorf("got %d conflicts, want none", conflicts)
					}
				}
			})
		}
	}
}

func TestImportTakesFeedLineAsManualBlock(t *testing.T) {
	now := time.Now().Truncate(time.Second)
	client := importPrefixes["ip"]
	manual := testBlock{client, 1, 1}.entry(now)

	for rank, wantConflicts := range []int{1, 0} {
		feed := testBlock{client, 2, rank}.entry(now)
		feed.Cause = block.Feed
		target := newImportTarget(t)

		if got := target.mustImport(t, manual, feed); got != wantConflicts {
			t.Errorf("with the scope %s, got %d conflicts, want %d", feed.Scope, got, wantConflicts)
		}
		target.wantBlock(t, client, []exportedEntry{manual, feed}[rank])
	}
}

func TestClearLineEndsImportedBlock(t *testing.T) {
	now := time.Now().Truncate(time.Second)
	client := importPrefixes["ip"]
	network := testBlock{importPrefixes["net"], foreverDays, 1}.entry(now)
	unblock := exportedEntry{Kind: block.Clear, Prefix: importPrefixes["subnet"]}
	weaker := testBlock{client, 1, 0}.entry(now)

	for _, earlier := range []exportedEntry{network, testBlock{client, foreverDays, 1}.entry(now)} {
		target := newImportTarget(t)
		target.mustImport(t, earlier)
		if got := target.mustImport(t, unblock); got != 0 || target.table.Decide(client, now).Drop {
			t.Errorf("the block of %s remains or has %d conflicts, want it ended", earlier.Prefix, got)
		}

		// A block line inside the unblocked prefix does not conflict with the block that has ended.
		target = newImportTarget(t)
		target.mustImport(t, earlier)
		if got := target.mustImport(t, network, unblock, weaker); got != 0 {
			t.Errorf("after a block of %s, got %d conflicts, want none", earlier.Prefix, got)
		}
		target.wantBlock(t, client, weaker)
	}
}

// A ban must end with `fail2ban unban`, and must not take another block of its prefix with it.
func TestImportedBanLeavesOtherBlocks(t *testing.T) {
	const ban, otherBan = "fail2ban dovecot", "fail2ban postfix"
	tests := map[string]struct {
		origin     string
		reason     string
		scope      block.Scope
		isImported bool
		isEqual    bool // whether the block lasts as long as the ban; otherwise it is shorter

		wantConflicts int
		wantReason    string // of this node's block after the import
	}{
		"port 25":            {origin: "mx1", scope: block.ScopeMX, wantConflicts: 1},
		"imported port 25":   {origin: "mx1", scope: block.ScopeMX, isImported: true, wantConflicts: 1},
		"without a reason":   {origin: "mx1"},
		"with a reason":      {origin: "mx1", reason: "ticket 7", wantReason: "ticket 7"},
		"imported":           {origin: "mx1", reason: "ticket 7", isImported: true, wantReason: "ticket 7"},
		"peer":               {origin: "mx2", reason: "ticket 7", wantReason: ban},
		"port 25 of a peer":  {origin: "mx2", reason: "ticket 7", scope: block.ScopeMX, wantReason: ban},
		"same jail":          {origin: "mx1", reason: ban, isEqual: true, wantReason: ban},
		"shorter other jail": {origin: "mx1", reason: otherBan, wantReason: ban},
		"equal other jail":   {origin: "mx1", reason: otherBan, isEqual: true, wantConflicts: 1, wantReason: otherBan},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			const prefix = "2001:db8:7::/64"
			now := time.Now()
			existing := operatorEntry(test.origin, block.Block, prefix, test.reason, now.Add(-time.Minute))
			existing.Scope = cmp.Or(test.scope, block.ScopeAll)
			if !test.isEqual {
				existing.Until = now.Add(time.Hour)
			}
			if test.isImported {
				existing.MarkImported()
			}
			target := newImportTarget(t)
			if _, err := target.table.Merge(existing, now); err != nil {
				t.Fatal(err)
			}

			conflicts := target.mustImport(t, exportedEntry{Kind: block.Block, Prefix: existing.Prefix, Reason: ban})

			if conflicts != test.wantConflicts {
				t.Errorf("got %d conflicts, want %d", conflicts, test.wantConflicts)
			}
			own, _ := target.table.List(block.Query{Origin: "mx1"}, time.Now())
			if len(own) != 1 || own[0].Reason != test.wantReason {
				t.Errorf("this node has %+v, want one block with the reason %q", own, test.wantReason)
			}
		})
	}
}
