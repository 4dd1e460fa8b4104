package allowance

import (
	"testing"
	"time"
)

// newLegacyLedger returns the client's ledger in release 0.9.0 after some misses without a hit.
func newLegacyLedger(misses int32) *legacyLedger {
	return &legacyLedger{
		Addr:               client.Addr().As16(),
		Bits:               32,
		Left:               float64(Medium - misses),
		Used:               float64(misses),
		MissesMinusHits:    misses,
		BouncesMinusOthers: -misses,
		GrowsFrom:          t0.Unix(),
		UpdatedAt:          t0.Unix(),
	}
}

// upgrade returns the table after a start with a ledger of release 0.9.0, and a further restart.
func upgrade(t *testing.T, old *legacyLedger) *Table {
	t.Helper()
	saved := stateFile{shardKey(0): encode(old)}
	saved.restore(t).Save(saved.put)
	if len(saved) != 1 || saved[client.String()] == nil {
		t.Fatalf("the upgrade leaves %v, want only the key of the client", saved)
	}
	return saved.restore(t)
}

// stop returns the state file of an agent that has stopped.
func (t *Table) stop() stateFile {
	saved := stateFile{}
	t.ForceSave()
	t.Save(saved.put)
	return saved
}

func TestUpgradeShrinksNoAllowance(t *testing.T) {
	for name, tt := range map[string]struct {
		misses     int32
		traits     Traits
		hasBounces bool
		wantSize   float64
	}{
		"few misses":          {10, 0, false, Medium},
		"many misses":         {600, 0, false, Medium},
		"server":              {600, Established, false, Medium},
		"server with bounces": {600, Established, true, Large},
	} {
		old := newLegacyLedger(tt.misses)
		old.Traits = tt.traits
		if tt.hasBounces {
			old.BouncesMinusOthers = tt.misses
		}

		l := upgrade(t, old).add(Update{Misses: 1}, 0)
		if want := old.Used + 1; l.Spent() != want || l.Guesses+l.Bounces != want || l.Size() != tt.wantSize {
			t.Errorf("%s: %g misses have used %g of %g, want %g of %g",
				name, l.Guesses+l.Bounces, l.Spent(), l.Size(), want, tt.wantSize)
		}
	}
}

func TestUpgradeKeepsFirewall(t *testing.T) {
	old := newLegacyLedger(0) // a firewall resets the counts
	old.FirewalledUntil = t0.Add(3 * day).Unix()
	old.GrowsFrom = old.FirewalledUntil

	l := upgrade(t, old).Get(client, t0.Add(2*day))
	if !l.IsFrozen() || !l.MayBeFirewalled() || l.Size() != Medium {
		t.Errorf("IsFrozen = %t, MayBeFirewalled = %t and Size = %g, want true, true and %d",
			l.IsFrozen(), l.MayBeFirewalled(), l.Size(), Medium)
	}
}

func TestStopSavesASmallLedgerExactly(t *testing.T) {
	table := newTable()
	want := table.add(Update{Misses: 10}, 0).Counts
	table.Save(stateFile{}.put)

	if got := table.stop().restore(t).Get(client, t0); got == nil || got.Counts != want {
		t.Errorf("restored %+v, want %+v", got, want)
	}
}

func TestMissesDuringARollbackCount(t *testing.T) {
	old := newLegacyLedger(600)
	old.UpdatedAt = t0.Add(time.Hour).Unix()
	old.GrowsFrom = old.UpdatedAt

	saved := newTable().stop()
	saved = stateFile{client.String(): saved[client.String()], copyKey: {1}, shardKey(0): encode(old)}
	wantUsed(t, saved.restore(t), time.Hour, 600)
}

func TestEmptyCopyDeletesNoLaterLedger(t *testing.T) {
	saved := stateFile{copyKey: {1}} // all clients were unblocked under release 0.9.0
	table := saved.restore(t)
	table.Open(client, t0)
	table.add(Update{Misses: 600}, 0)
	table.Save(saved.put)

	if saved.restore(t).Get(client, t0) == nil {
		t.Error("the next start has deleted the new ledger, want it restored")
	}
}

func TestCorruptCopyDeletesNoLedger(t *testing.T) {
	for name, corrupt := range map[string]func(*legacyLedger){
		"missing recipients": func(old *legacyLedger) { old.Recipients = 1 },
		"invalid prefix":     func(old *legacyLedger) { old.Bits = 33 },
		"negative remainder": func(old *legacyLedger) { old.Left = -2 },
		"negative use":       func(old *legacyLedger) { old.Used = -1 },
	} {
		old := newLegacyLedger(600)
		corrupt(old)
		saved := newTable().stop()
		saved = stateFile{client.String(): saved[client.String()], copyKey: {1}, shardKey(0): encode(old)}

		table := NewTable(day)
		err := table.Restore(saved)
		if l := table.Get(client, t0); err == nil || l == nil {
			t.Errorf("%s: Restore = %v and the ledger is %+v, want an error and a ledger", name, err, l)
		}
	}
}
