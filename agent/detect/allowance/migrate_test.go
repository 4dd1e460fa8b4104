package allowance

import (
	"encoding/hex"
	"maps"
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

// legacyShard returns a shard of release 0.9.0. It has the client's ledger, with too few misses to be worth saving.
func legacyShard(t *testing.T) []byte {
	t.Helper()
	shard, err := hex.DecodeString("00000000000000000000ffffc0000207" + "20" + // 192.0.2.7/32
		"0000000000f08e40" + "0000000000002440" + // 990 left and 10 used
		"0a000000" + "f6ffffff" + // 10 misses without hits or bounces
		"c07ba56900000000" + "c07ba56900000000" + // grows from t0, and was updated then
		"000000000000000000000000000000000000000000000000" + "00000000" + // never exceeded or firewalled
		"00" + "0000000000000000" + "0000000000000000000000000000" + // no traits, domains or history
		"0100" + "07000000") // one recipient
	if err != nil {
		t.Fatal(err)
	}
	return shard
}

func TestShardsAreConverted(t *testing.T) {
	stored := newTable()
	stored.add(Update{Recipient: 7, Misses: 1}, 0)
	stored.add(Update{Misses: 9}, 0)
	ledger := stored.stop()[client.String()]
	exact := stored.Get(client, t0).Counts

	converted := newLegacyLedger(10).toCounts()
	const other = "192.0.2.8/32"
	for name, tt := range map[string]struct {
		saved stateFile
		want  Counts
	}{
		"release 0.9.0":            {stateFile{"07": legacyShard(t)}, converted},
		"release 0.13.5":           {stateFile{"07": legacyShard(t), "copy": {1}, client.String(): ledger}, exact},
		"unblock after a rollback": {stateFile{"07": legacyShard(t), "copy": {1}, other: ledger}, converted},
	} {
		start := func(when string) *Table {
			table := tt.saved.restore(t)
			l := table.Get(client, t0)
			if l == nil || l.Counts != tt.want || !l.HasCounted(7) {
				t.Errorf("%s, %s: the ledger is %+v, want %+v and the recipient 7", name, when, l, tt.want)
			}
			if n := len(maps.Collect(table.All())); n != 1 {
				t.Errorf("%s, %s: there are %d ledgers, want 1", name, when, n)
			}
			return table
		}

		start("at the first start").Save(stateFile{}.put)

		table := start("after the first save was lost")
		table.Save(tt.saved.put)
		if len(tt.saved) != 1 {
			t.Errorf("%s: Save leaves %v, want only the key of the client", name, tt.saved)
		}

		for _, table := range []*Table{table, start("after the first save")} {
			table.Save(func(key string, _ []byte) { t.Errorf("%s: a later Save writes %s, want no write", name, key) })
		}
	}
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
