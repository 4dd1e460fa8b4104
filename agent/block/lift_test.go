package block

import (
	"slices"
	"testing"
	"time"
)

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
		"listing":              {Cause: DNSBL, Scope: ScopeMX, List: 3},
		"manual":               {Cause: Manual, Scope: ScopeMX},
	}
	endedByMail := []string{"dictionary", "scored DNSBL", "flood of all ports"}
	endedByLogin := []string{"brute force", "extended brute force"}
	now := t0.Add(time.Minute)

	for _, tt := range []struct {
		name string
		lift Entry
		ends []string
	}{
		{"mail", liftFor(RelayProbe, ScopeMX), endedByMail},
		{"mail after DNSBL points", liftFor(DNSBL, ScopeMX), endedByMail},
		{"mail in release 0.5.0", liftFor(Dictionary, ScopeNone), endedByMail},
		{"login", liftFor(AuthBrute, ScopeAll), endedByLogin},
		{"login in release 0.5.0", liftFor(AuthBrute, ScopeNone), endedByLogin},
		{"end of a listing", liftFor(DNSBL, ScopeNone), []string{"listing", "scored DNSBL"}},
		{"feed in release 0.5.0", liftFor(Feed, ScopeNone), nil},
	} {
		for name, block := range blocks {
			t.Run(tt.name+"/"+name, func(t *testing.T) {
				block.Prefix = mustPrefix(liftedClient)
				block.Kind = Block
				block.Until = t0.Add(time.Hour)
				blocked := mustApply(t, New(Options{Origin: "mx2"}), block, t0).Entry
				lift := mustApply(t, New(Options{Origin: "mx3"}), tt.lift, now).Entry
				want := block.Scope
				if slices.Contains(tt.ends, name) {
					want = ScopeNone
				}

				for _, order := range [][]Entry{{blocked, lift}, {lift, blocked}} {
					table, sink := newTable(t)
					table.SetRejectingLists([]uint16{3}, now)
					for _, e := range order {
						mustMerge(t, table, e, now)
					}

					wantScope(t, sink, liftedClient, now, want)
					if got := table.CoveringBlocks(block.Prefix, now); (len(got) == 0) != (want == ScopeNone) {
						t.Errorf("CoveringBlocks = %v, want blocks with scope %v", got, want)
					}
				}
			})
		}
	}
}

func TestLiftFreesOneClientOfANetworkWithoutGracePeriod(t *testing.T) {
	table, sink := newTable(t)
	now := t0.Add(time.Second / 2)
	mustApply(t, table, autoBlock("198.51.100.0/24", RelayProbe, time.Hour, t0), t0)

	mustApply(t, table, liftFor(Dictionary, ScopeMX), now)
	wantScope(t, sink, liftedClient, now, ScopeNone)
	if !table.Blocks(mustPrefix("198.51.100.8"), ScopeMX, now) {
		t.Error("another address of the network passes, want it blocked")
	}

	mustApply(t, table, autoBlock(liftedClient, Dictionary, time.Hour, now), now)
	wantScope(t, sink, liftedClient, now, ScopeMX)
}

func TestExtendedBruteForceBlockNeedsLogin(t *testing.T) {
	for _, causes := range [][]Cause{{AuthBrute, Flood}, {Flood, AuthBrute}} {
		table, sink := newTable(t)
		for _, cause := range causes {
			mustApply(t, table, autoBlock(liftedClient, cause, time.Hour, t0), t0)
		}
		mustApply(t, table, liftFor(Flood, ScopeMX), t0)
		wantScope(t, sink, liftedClient, t0, ScopeAll)

		mustApply(t, table, liftFor(AuthBrute, ScopeAll), t0)
		wantScope(t, sink, liftedClient, t0, ScopeNone)
	}
}

func TestLiftLeavesFeedAndExpires(t *testing.T) {
	table, sink := newTable(t)
	setFeedAroundClient(t, table)
	mustApply(t, table, autoBlock(liftedClient, Dictionary, MaxAutomatic, t0), t0)

	result := mustApply(t, table, liftFor(Dictionary, ScopeMX), t0.Add(time.Second))
	if result.CancelledTotal != 1 || result.RemainingTotal != 1 {
		t.Errorf("the lift cancels %v and leaves %v, want the block and the feed", result.Cancelled, result.Remaining)
	}
	wantScope(t, sink, liftedClient, t0, ScopeMX)

	table.Expire(t0.Add(MaxAutomatic))
	if !table.Contains(&result.Entry) {
		t.Error("the lift is gone, want it kept while an older block may arrive")
	}

	later := t0.Add(MaxAutomatic + time.Hour)
	table.Expire(later)
	if table.Contains(&result.Entry) {
		t.Error("the lift is stored after a week, want it removed")
	}
	wantScope(t, sink, liftedClient, later, ScopeMX)
	if isNew, err := table.Merge(result.Entry, later); isNew || err != nil {
		t.Errorf("Merge of the expired lift = %v, %v, want false and no error", isNew, err)
	}
}

func TestLiftKeepsOtherUnblockRecords(t *testing.T) {
	table, sink := newTable(t)
	client := mustPrefix(liftedClient)
	setFeedAroundClient(t, table)
	mustApply(t, table, manualBlock(liftedClient, forever), t0)
	unblock := mustApply(t, table, manualUnblock(liftedClient, t0.Add(time.Hour)), t0).Entry

	early := mustApply(t, table, liftFor(Dictionary, ScopeMX), t0.Add(time.Minute)).Entry
	if !early.Until.Equal(unblock.Until) {
		t.Errorf("a lift in the grace period tells older peers that it ends at %v, want %v", early.Until, unblock.Until)
	}

	now := t0.Add(2 * time.Hour)
	mustApply(t, table, autoBlock("198.51.100.0/24", Dictionary, time.Hour, now), now)
	mustApply(t, table, liftFor(Dictionary, ScopeMX), now)
	mustApply(t, table, liftFor(AuthBrute, ScopeAll), now)
	wantScope(t, sink, liftedClient, now, ScopeNone)
	if got := table.store.manualCount; got != 2 {
		t.Errorf("%d entries count towards the removal of manual entries, want 2", got)
	}

	now = now.Add(2 * MaxAutomatic)
	table.Expire(now)
	wantScope(t, sink, liftedClient, now, ScopeNone)
	wantEqual(t, "unblock record", table.Decide(client, now).Clear, &unblock)
}

// Release 0.5.0 stores one unblock record for each node and prefix, and must compute the same checksum.
func TestOnlyNewestUnblockOfANodeIsCompared(t *testing.T) {
	table := New(Options{Origin: "mx1", Epoch: uint64(StampAt(t0))})
	unblock := mustApply(t, table, Entry{Prefix: mustPrefix(liftedClient), Kind: Clear}, t0).Entry
	mustApply(t, table, liftFor(Dictionary, ScopeMX), t0)
	lift := mustApply(t, table, liftFor(AuthBrute, ScopeAll), t0).Entry

	for age, want := range map[time.Duration]Entry{time.Hour: lift, MaxAutomatic: unblock} {
		var got []Entry
		table.EachCompared(Comparison{At: t0.Add(age)}, func(_ uint64, entry func() Entry) {
			got = append(got, entry())
		})
		wantEqual(t, "entries compared after "+age.String(), got, []Entry{want})
	}
}
