package allowance

import (
	"math"
	"testing"
)

func TestWhichLedgersSurviveACrash(t *testing.T) {
	oldHits := LocalUpdate{Update: Update{Hits: Medium}, IsOld: true}
	for name, tt := range map[string]struct {
		change func(*Table)
		want   bool
	}{
		"few misses":                {func(t *Table) { t.add(Update{Misses: 10}, 0) }, false},
		"many misses":               {func(t *Table) { t.add(Update{Misses: Medium}, 0) }, true},
		"mail and a miss":           {func(t *Table) { t.add(Update{Hits: 1, Misses: 1}, 0) }, true},
		"mail and a miss on a peer": {func(t *Table) { t.Merge(client, Update{Hits: 1, Misses: 1}, t0) }, false},
		"many hits in an old log":   {func(t *Table) { t.Record(client, oldHits, t0) }, true},
		"mail server":               {func(t *Table) { t.add(Update{Traits: VerifiedName}, 0) }, true},
		"firewalled":                {func(t *Table) { t.Freeze(client, "mx1", day, t0) }, true},
	} {
		table := newTable()
		saved := stateFile{}
		table.Save(saved.put)

		tt.change(table)
		table.Save(saved.put)
		if got := saved.restore(t).Get(client, t0) != nil; got != tt.want {
			t.Errorf("%s: the ledger is restored: %t, want %t", name, got, tt.want)
		}
	}
}

func TestIdleTableSavesNothing(t *testing.T) {
	table := newTable()
	table.CountMessages(table.add(Update{Hits: Medium}, 0), 1, t0)
	table.ForceSave()
	table.Save(stateFile{}.put)

	table.Expire(t0.Add(day))
	table.Save(func(name string, _ []byte) { t.Fatalf("Save writes %s again, want no write", name) })
}

func TestLedgerFromAWrongClockIsReplacedInTheStateFile(t *testing.T) {
	table := newTable()
	table.add(Update{Misses: Medium}, 0)
	saved := stateFile{}
	table.Save(saved.put)

	table.Open(client, t0.Add(-day))
	table.Save(saved.put)
	wantUsed(t, saved.restore(t), 0, 0)
}

func TestCorruptLedgerIsReportedAndDeleted(t *testing.T) {
	for name, value := range map[string][]byte{
		"truncated": {1, 2, 3},
		"negative":  encode(&Counts{Hits: -1}),
		"NaN":       encode(&Counts{Guesses: math.NaN()}),
	} {
		saved := stateFile{client.String(): value}
		table := NewTable(day)
		err := table.Restore(saved)
		table.Save(saved.put)
		if err == nil || len(saved) > 0 {
			t.Errorf("%s: Restore = %v and %d keys are left, want an error and none", name, err, len(saved))
		}
	}
}

func TestCorruptSiteMailIsReported(t *testing.T) {
	if err := NewTable(day).Restore(stateFile{siteKey: {1, 2, 3}}); err == nil {
		t.Error("Restore accepts a truncated value, want an error")
	}
}

// stop returns the state file of an agent that has stopped.
func (t *Table) stop() stateFile {
	saved := stateFile{}
	t.ForceSave()
	t.Save(saved.put)
	return saved
}

func TestStopSavesASmallLedgerExactly(t *testing.T) {
	table := newTable()
	want := table.add(Update{Misses: 10}, 0).Counts
	table.Save(stateFile{}.put)

	if got := table.stop().restore(t).Get(client, t0); got == nil || got.Counts != want {
		t.Errorf("restored %+v, want %+v", got, want)
	}
}

// Restore derives the number of recipients from the length of the value.
func TestSiteAtMissIsShorterThanAHash(t *testing.T) {
	if size := len(encode(SiteAtMiss{})); size == 0 || size >= 4 {
		t.Errorf("a SiteAtMiss takes %d bytes, want fewer than the hash of a recipient", size)
	}
}
