package block

import (
	"slices"
	"testing"
	"time"
)

// A lift is an unblock that a client earns with a trial. It cancels only the blocks that need the same proof: a
// delivered message, a login, or the end of a DNSBL listing. Its cause and scope say which proof it stands for.

const liftedClient = "198.51.100.7"

func liftFor(cause Cause, scope Scope) Entry {
	return Entry{Prefix: mustPrefix(liftedClient), Kind: Clear, Cause: cause, Scope: scope, Hits: 1}
}

func setFeedAroundClient(t *testing.T, table *Table) {
	t.Helper()
	feed := FeedList{Name: "own"}
	mustAdd(t, &feed.List, mustPrefix("198.51.100.0/24"))
	mustSetFeed(t, table, feed, t0)
}

func TestLiftCancelsOneClassOfBlocksInAnyOrder(t *testing.T) {
	blocks := map[string]Entry{
		"dictionary":           {Cause: Dictionary, Scope: ScopeMX},
		"scored DNSBL":         {Cause: DNSBL, Scope: ScopeMX},
		"flood of all ports":   {Cause: Flood, Scope: ScopeAll},
		"brute force":          {Cause: AuthBrute, Scope: ScopeAll},
		"extended brute force": {Cause: Dictionary, Scope: ScopeAll},
		"listing":              {Cause: DNSBL, Scope: ScopeMX, List: listA},
		"manual":               {Cause: Manual, Scope: ScopeMX},
	}
	endedByMail := []string{"dictionary", "scored DNSBL", "flood of all ports"}
	endedByLogin := []string{"brute force", "extended brute force"}

	for _, tt := range []struct {
		name string
		lift Entry
		ends []string
	}{
		{"mail", liftFor(RelayProbe, ScopeMX), endedByMail},
		{"mail after DNSBL points", liftFor(DNSBL, ScopeMX), endedByMail},
		{"mail without a scope", liftFor(Dictionary, ScopeNone), endedByMail},
		{"login", liftFor(AuthBrute, ScopeAll), endedByLogin},
		{"login without a scope", liftFor(AuthBrute, ScopeNone), endedByLogin},
		{"end of a listing", liftFor(DNSBL, ScopeNone), []string{"listing", "scored DNSBL"}},
		{"feed without a scope", liftFor(Feed, ScopeNone), nil},
	} {
		for name, block := range blocks {
			t.Run(tt.name+"/"+name, func(t *testing.T) {
				block.Prefix = mustPrefix(liftedClient)
				block.Kind = Block
				block.Until = t0.Add(time.Hour)
				blocked := mustApply(t, New(Options{Origin: "mx2"}), block, t0).Entry
				lift := mustApply(t, New(Options{Origin: "mx3"}), tt.lift, t0.Add(time.Minute)).Entry
				want := block.Scope
				if slices.Contains(tt.ends, name) {
					want = ScopeNone
				}

				wantScopeAfterMerging(t, want, blocked, lift)
				wantScopeAfterMerging(t, want, lift, blocked)
			})
		}
	}
}

// wantScopeAfterMerging merges the entries into a new table, in order, and checks what is closed to liftedClient.
func wantScopeAfterMerging(t *testing.T, want Scope, entries ...Entry) {
	t.Helper()
	now := t0.Add(time.Minute)
	table, sink := newTable(t)
	table.SetRejectingLists([]uint16{listA}, now)
	for _, e := range entries {
		mustMerge(t, table, e, now)
	}

	wantKernelScope(t, sink, liftedClient, now, want)
	blocks := table.CoveringBlocks(mustPrefix(liftedClient), now)
	wantEqual(t, "whether CoveringBlocks finds a block", len(blocks) > 0, want != ScopeNone)
}

func TestLiftFreesOneClientOfANetworkWithoutGracePeriod(t *testing.T) {
	table, sink := newTable(t)
	now := t0.Add(time.Second / 2)
	mustApply(t, table, autoBlock("198.51.100.0/24", RelayProbe, time.Hour, t0), t0)

	mustApply(t, table, liftFor(Dictionary, ScopeMX), now)
	wantKernelScope(t, sink, liftedClient, now, ScopeNone)
	if !table.Blocks(mustPrefix("198.51.100.8"), ScopeMX, now) {
		t.Error("another address of the network passes, want it blocked")
	}

	// The client can be blocked again at once.
	mustApply(t, table, autoBlock(liftedClient, Dictionary, time.Hour, now), now)
	wantKernelScope(t, sink, liftedClient, now, ScopeMX)
}

// A client is blocked for both brute force and flooding, in either order. A lift for mail is then not enough.
func TestExtendedBruteForceBlockNeedsLogin(t *testing.T) {
	for _, causes := range [][]Cause{{AuthBrute, Flood}, {Flood, AuthBrute}} {
		table, sink := newTable(t)
		for _, cause := range causes {
			mustApply(t, table, autoBlock(liftedClient, cause, time.Hour, t0), t0)
		}
		mustApply(t, table, liftFor(Flood, ScopeMX), t0)
		wantKernelScope(t, sink, liftedClient, t0, ScopeAll)

		mustApply(t, table, liftFor(AuthBrute, ScopeAll), t0)
		wantKernelScope(t, sink, liftedClient, t0, ScopeNone)
	}
}

// A lift does not affect a feed. It is kept for as long as an automatic block can last, and then removed.
func TestLiftLeavesFeedAndExpires(t *testing.T) {
	table, sink := newTable(t)
	setFeedAroundClient(t, table)
	mustApply(t, table, autoBlock(liftedClient, Dictionary, MaxAutomatic, t0), t0)

	result := mustApply(t, table, liftFor(Dictionary, ScopeMX), t0.Add(time.Second))
	wantEqual(t, "blocks that the lift cancels", result.CancelledTotal, 1)
	wantEqual(t, "blocks that remain, namely the feed", result.RemainingTotal, 1)
	wantKernelScope(t, sink, liftedClient, t0, ScopeMX)

	table.Expire(t0.Add(MaxAutomatic))
	if !table.Contains(&result.Entry) {
		t.Error("the lift is gone, want it kept while an older block may arrive")
	}

	later := t0.Add(MaxAutomatic + time.Hour)
	table.Expire(later)
	if table.Contains(&result.Entry) {
		t.Error("the lift is stored after a week, want it removed")
	}
	wantKernelScope(t, sink, liftedClient, later, ScopeMX)
	isNew, err := table.Merge(result.Entry, later)
	wantError(t, "Merge of the expired lift", err, nil)
	wantEqual(t, "whether the expired lift is new", isNew, false)
}

// An operator's unblock exempts the client from a feed and a manual block. Later lifts must not replace that record.
func TestLiftKeepsOtherUnblockRecords(t *testing.T) {
	table, sink := newTable(t)
	client := mustPrefix(liftedClient)
	setFeedAroundClient(t, table)
	mustApply(t, table, manualBlock(liftedClient, forever), t0)
	unblock := mustApply(t, table, manualUnblock(liftedClient, t0.Add(time.Hour)), t0).Entry

	early := mustApply(t, table, liftFor(Dictionary, ScopeMX), t0.Add(time.Minute)).Entry
	if !early.Until.Equal(unblock.Until) {
		t.Errorf("a lift in the grace period ends at %v, want %v", early.Until, unblock.Until)
	}

	// After the grace period, the client is blocked with its network, and earns two lifts.
	now := t0.Add(2 * time.Hour)
	mustApply(t, table, autoBlock("198.51.100.0/24", Dictionary, time.Hour, now), now)
	mustApply(t, table, liftFor(Dictionary, ScopeMX), now)
	mustApply(t, table, liftFor(AuthBrute, ScopeAll), now)
	wantKernelScope(t, sink, liftedClient, now, ScopeNone)
	if got := table.store.manualCount; got != 2 {
		t.Errorf("%d entries count towards the removal of manual entries, want the block and the unblock", got)
	}

	// The lifts expire, and the unblock still applies.
	now = now.Add(2 * MaxAutomatic)
	table.Expire(now)
	wantKernelScope(t, sink, liftedClient, now, ScopeNone)
	wantEqual(t, "unblock record", table.Decide(client, now).Clear, &unblock)
}

// The protocol includes one unblock record for each node and prefix in a checksum.
func TestOnlyNewestUnblockOfANodeIsCompared(t *testing.T) {
	table := New(Options{Origin: "mx1", Epoch: uint64(StampAt(t0))})
	unblock := mustApply(t, table, Entry{Prefix: mustPrefix(liftedClient), Kind: Clear}, t0).Entry
	mustApply(t, table, liftFor(Dictionary, ScopeMX), t0)
	lift := mustApply(t, table, liftFor(AuthBrute, ScopeAll), t0).Entry

	// The newest lift is compared while it lasts, and then the operator's unblock.
	for age, want := range map[time.Duration]Entry{time.Hour: lift, MaxAutomatic: unblock} {
		got := comparedEntries(table, t0.Add(age))
		wantEqual(t, "entries compared after "+age.String(), got, []Entry{want})
	}
}
