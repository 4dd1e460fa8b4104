package block_test

import (
	"errors"
	"math"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

var (
	restoreNow    = time.Date(2026, 11, 22, 12, 0, 0, 0, time.UTC)
	restoreClient = netip.MustParsePrefix("198.18.0.1/32")
)

// exportedBlock returns an automatic block that was made an hour before restoreNow, and has a day left.
func exportedBlock() block.Entry {
	madeAt := restoreNow.Add(-time.Hour)
	return block.Entry{
		Kind:   block.Block,
		Prefix: restoreClient,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Since:  madeAt,
		Stamp:  block.StampAt(madeAt) + 5,
		Until:  restoreNow.Add(24 * time.Hour),
	}
}

func newRestoreTable(name string) *block.Table {
	table := block.New(block.Options{Origin: name, Epoch: block.NewEpoch(restoreNow, 1)})
	table.SetRejectingLists([]uint16{7}, restoreNow)
	return table
}

func TestRestoreCompletesAndCapsTimes(t *testing.T) {
	const day = 24 * time.Hour
	for name, tt := range map[string]struct {
		edit                 func(*block.Entry)
		wantStamp, wantUntil time.Duration // from restoreNow
	}{
		"unchanged":    {func(*block.Entry) {}, -time.Hour, day},
		"no stamp":     {func(e *block.Entry) { e.Stamp = 0 }, -time.Hour, day},
		"no times":     {func(e *block.Entry) { e.Stamp, e.Since, e.Until = 0, time.Time{}, time.Time{} }, 0, 7 * day},
		"future stamp": {func(e *block.Entry) { e.Stamp = math.MaxUint64 }, 0, day},
		"future start": {func(e *block.Entry) { e.Stamp, e.Since = 0, restoreNow.AddDate(500, 0, 0) }, 0, day},
		"extended":     {func(e *block.Entry) { e.Stamp, e.Since = 0, restoreNow.Add(-20*day) }, -6 * day, day},
		"too long": {
			func(e *block.Entry) { e.Until = restoreNow.AddDate(500, 0, 0) }, -time.Hour, 7*day - time.Hour,
		},
		"unknown list": {func(e *block.Entry) { e.Cause = block.DNSBL }, -time.Hour, 3 * time.Hour},
		"known list":   {func(e *block.Entry) { e.Cause, e.List, e.Reason = block.DNSBL, 7, "x" }, -time.Hour, day},
		"summary": {
			func(e *block.Entry) { e.Cause, e.Grounds, e.Reason = block.DNSBL, "x", "y" }, -time.Hour, day,
		},
	} {
		t.Run(name, func(t *testing.T) {
			table := newRestoreTable("new")
			e := exportedBlock()
			tt.edit(&e)

			result, err := table.Restore(e, restoreNow)
			if err != nil {
				t.Fatal(err)
			}

			got := result.Entry
			if stamp := got.Stamp.Time().Sub(restoreNow); stamp != tt.wantStamp || got.Since.After(restoreNow) {
				t.Errorf("stamp = %s and start = %s, want %s and no future start", stamp, got.Since, tt.wantStamp)
			}
			if until := got.Until.Sub(restoreNow); until != tt.wantUntil {
				t.Errorf("expiry = %s, want %s", until, tt.wantUntil)
			}
			if got.Reason != "" || table.ClockLead(restoreNow) != 0 {
				t.Errorf("reason = %q and clock lead = %s, want neither", got.Reason, table.ClockLead(restoreNow))
			}

			peer := newRestoreTable("peer")
			if _, err := peer.Merge(got, restoreNow); err != nil || !peer.Decide(restoreClient, restoreNow).Drop {
				t.Errorf("a peer does not enforce %+v (error %v)", got, err)
			}
		})
	}
}

func TestRestoreConflicts(t *testing.T) {
	network := netip.MustParsePrefix("198.18.0.0/24")
	blockOf := func(p netip.Prefix, cause block.Cause, left time.Duration) block.Entry {
		until := restoreNow.Add(left)
		return block.Entry{Kind: block.Block, Prefix: p, Cause: cause, Scope: cause.Scope(), Until: until}
	}

	for name, tt := range map[string]struct {
		existing     block.Entry
		age          time.Duration // of the existing entry; the restored block is an hour old
		wantConflict bool
	}{
		"longer network":       {blockOf(network, block.Manual, 48*time.Hour), 0, true},
		"shorter network":      {blockOf(network, block.Manual, time.Hour), 0, false},
		"shorter manual block": {blockOf(restoreClient, block.Manual, time.Hour), 0, false},
		"same key":             {blockOf(restoreClient, block.Trap, time.Hour), 2 * time.Hour, true},
		"newer expired key":    {blockOf(restoreClient, block.Trap, -time.Second), time.Minute, true},
		"older expired key":    {blockOf(restoreClient, block.Trap, -time.Second), 2 * time.Hour, false},
		"later unblock":        {block.Entry{Kind: block.Clear, Prefix: network}, time.Minute, true},
		"earlier unblock":      {block.Entry{Kind: block.Clear, Prefix: network}, 2 * time.Hour, false},
		"later lift":           {block.NewLift(restoreClient, block.Trap, block.ScopeMX, ""), time.Minute, true},
		"lift by a login":      {block.NewLift(restoreClient, block.AuthBrute, block.ScopeAll, ""), time.Minute, false},
	} {
		t.Run(name, func(t *testing.T) {
			table := newRestoreTable("new")
			if _, err := table.Apply(tt.existing, restoreNow.Add(-tt.age)); err != nil {
				t.Fatal(err)
			}
			table.Drain()

			_, err := table.Restore(exportedBlock(), restoreNow)

			_, isConflict := errors.AsType[*block.ConflictError](err)
			isStored := len(table.Drain()) > 0
			if isConflict != tt.wantConflict || isStored == tt.wantConflict {
				t.Errorf("Restore returned %v and stored the block: %t, want a conflict: %t",
					err, isStored, tt.wantConflict)
			}
		})
	}
}

func TestUnblockFromBeforeImportCancelsRestoredBlock(t *testing.T) {
	unblock, err := newRestoreTable("old").Apply(
		block.Entry{Kind: block.Clear, Prefix: restoreClient}, restoreNow.Add(-time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	table := newRestoreTable("new")
	if _, err := table.Restore(exportedBlock(), restoreNow); err != nil {
		t.Fatal(err)
	}

	if _, err := table.Merge(unblock.Entry, restoreNow); err != nil {
		t.Fatal(err)
	}

	if table.Decide(restoreClient, restoreNow).Drop {
		t.Error("the client is blocked, want the unblock to cancel the older block")
	}
}
