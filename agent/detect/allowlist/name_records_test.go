package allowlist

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

const partnerRule = "domain:partner.example"

func recordAt(origin string, at time.Time) NameRecord {
	return NameRecord{Rule: partnerRule, Origin: origin, Stamp: block.StampAt(at), By: "root", Since: at}
}

func removalAt(origin string, at time.Time) NameRecord {
	record := recordAt(origin, at)
	record.IsRemoval = true
	return record
}

func mustMerge(t *testing.T, names *NameRecords, records ...NameRecord) {
	t.Helper()
	for _, record := range records {
		_, err := names.Merge(record)
		must(t, err)
	}
}

func checkActive(t *testing.T, when string, names *NameRecords, now time.Time, want bool) {
	t.Helper()
	if _, got := names.Active(now)[partnerRule]; got != want {
		t.Errorf("%s: the entry is active = %t, want %t", when, got, want)
	}
}

func TestIgnoredRecordsDoNotDecide(t *testing.T) {
	f := newFixture(t)
	names := f.newRegistry().Names
	now := time.Now()

	mustMerge(t, names, recordAt("mx2", now.Add(-time.Hour)), removalAt("mx3", now.Add(-time.Minute)))
	checkActive(t, "after the removal", names, now, false)

	f.table.Suspend("mx3", true, now)
	checkActive(t, "while the removal's node is suspended", names, now, true)
	f.table.Suspend("mx3", false, now)
	checkActive(t, "after it was resumed", names, now, false)

	_, err := f.table.ClearOrigin("mx3", now)
	must(t, err)
	checkActive(t, "after the removal was voided", names, now, true)

	mustMerge(t, names, removalAt("mx4", now.Add(30*time.Minute)))
	checkActive(t, "with a removal in the future", names, now, true)
	checkActive(t, "at the time of that removal", names, now.Add(30*time.Minute), false)

	_, err = f.table.ClearOrigin("mx4", now)
	must(t, err)
	checkActive(t, "after that removal was voided in advance", names, now.Add(30*time.Minute), true)
}

func TestOwnChangeFollowsRecordsFromFastClocks(t *testing.T) {
	now := time.Now()
	for origin, lead := range map[string]time.Duration{"mx2": block.MaxAhead / 2, "mx1": time.Hour} {
		names := newFixture(t).newRegistry().Names
		mustMerge(t, names, recordAt(origin, now.Add(lead)))
		checkActive(t, "after the addition on "+origin, names, now, true)

		must(t, names.Create(NameRecord{Rule: partnerRule, IsRemoval: true, By: "root"}, now))
		checkActive(t, "after its removal", names, now, false)
	}
}

func TestInvalidRecordsAreRejected(t *testing.T) {
	names := newFixture(t).newRegistry().Names
	for name, damage := range map[string]func(*NameRecord){
		"top-level domain": func(r *NameRecord) { r.Rule = "domain:com" },
		"upper case":       func(r *NameRecord) { r.Rule = "domain:Partner.example" },
		"no origin":        func(r *NameRecord) { r.Origin = "" },
		"no author":        func(r *NameRecord) { r.By = "" },
		"last timestamp":   func(r *NameRecord) { r.Stamp = ^block.Stamp(0) },
		"long reason":      func(r *NameRecord) { r.Reason = strings.Repeat("x", maxReasonLen+1) },
	} {
		record := recordAt("mx2", time.Now())
		damage(&record)
		if isNew, err := names.Merge(record); isNew || err == nil {
			t.Errorf("%s: Merge = %t, %v; want an error", name, isNew, err)
		}
	}
}

func TestFullStoreKeepsActiveEntriesAndNewestRemovals(t *testing.T) {
	names := newFixture(t).newRegistry().Names
	now := time.Now()
	start := now.Add(-24 * time.Hour)

	mustMerge(t, names, recordAt("mx2", start))
	for i := 1; i < MaxNameRecords; i++ {
		removal := removalAt("mx2", start.Add(time.Duration(i)*time.Second))
		removal.Rule = fmt.Sprintf("domain:d%d.example", i)
		mustMerge(t, names, removal)
	}

	if _, err := names.Merge(recordAt("mx3", now)); !errors.Is(err, ErrTooManyNames) {
		t.Errorf("Merge into a full store = %v, want %v", err, ErrTooManyNames)
	}
	if err := names.Create(NameRecord{Rule: "domain:new.example", By: "root"}, now); !errors.Is(err, ErrTooManyNames) {
		t.Errorf("Create in a full store = %v, want %v", err, ErrTooManyNames)
	}

	// A removal is still accepted. This one precedes the addition of its rule, which therefore stays in effect.
	mustMerge(t, names, removalAt("mx3", start.Add(-time.Second)))

	names.prune(now)
	if got := len(names.After("")); got != keptNameRecords {
		t.Errorf("%d records remain, want %d", got, keptNameRecords)
	}
	checkActive(t, "after pruning", names, now, true)
	if _, ok := names.Deciding(fmt.Sprintf("domain:d%d.example", MaxNameRecords-1), now); !ok {
		t.Error("the newest removal was pruned, want it to be kept")
	}
}

func TestLegacyEntryBecomesOwnAddition(t *testing.T) {
	f := newFixture(t)
	f.state.Put(metadataKeyPrefix+partnerRule,
		[]byte(`{"by":"anna","used":3,"name":{"reason":"partner","since":"2020-01-02T03:04:05Z"}}`))
	f.state.Put(metadataKeyPrefix+"domain:expired.example",
		[]byte(`{"by":"anna","name":{"since":"2020-01-02T03:04:05Z","until":"2020-01-03T03:04:05Z"}}`))
	f.restart()
	registry := f.newRegistry()

	since := time.Date(2020, 1, 2, 3, 4, 5, 0, time.UTC)
	want := recordAt("mx1", since)
	want.By = "anna"
	want.Reason = "partner"
	want.WasLocal = true
	if got := registry.Names.After(""); len(got) != 1 || got[0] != want {
		t.Fatalf("records = %+v, want only %+v", got, want)
	}
	if used := registry.Get(partnerRule).Used; used != 3 {
		t.Errorf("use count = %d, want 3", used)
	}

	// A peer's later removal survives the next conversion.
	mustMerge(t, registry.Names, removalAt("mx2", since.Add(time.Second)))
	f.restart()
	checkActive(t, "after a removal and a restart", f.newRegistry().Names, time.Now(), false)
}

func TestEarlierOriginClearSparesLegacyEntry(t *testing.T) {
	table := newFixture(t).table
	now := time.Now()
	legacy := map[string]Metadata{partnerRule: {LegacyName: &legacyName{Since: now.Add(-2 * time.Hour)}}}

	_, err := table.ClearOrigin("mx1", now.Add(-time.Hour))
	must(t, err)
	names := newNameRecords("mx1", table)
	names.migrate(legacy)
	checkActive(t, "after the upgrade", names, now, true)

	_, err = table.ClearOrigin("mx1", time.Now())
	must(t, err)
	names.migrate(legacy) // as at a restart
	checkActive(t, "after a later `origin clear`", names, time.Now(), false)
}

func TestErasedTextDoesNotReturn(t *testing.T) {
	f := newFixture(t)
	f.state.Put(metadataKeyPrefix+partnerRule,
		[]byte(`{"by":"anna","name":{"reason":"for anna","since":"2020-01-02T03:04:05Z"}}`))
	f.restart()
	registry := f.newRegistry()
	unedited := registry.Names.After("")[0]

	registry.EditTexts(func(text string) string { return strings.ReplaceAll(text, "anna", "(forgotten)") })
	f.restart()
	registry = f.newRegistry()
	mustMerge(t, registry.Names, unedited)

	if got := registry.Names.After("")[0]; got.By != "(forgotten)" || got.Reason != "for (forgotten)" {
		t.Errorf("record = %+v, want the name erased", got)
	}
	if got := registry.Get(partnerRule); got.By != "(forgotten)" || got.LegacyName.Reason != "for (forgotten)" {
		t.Errorf("the metadata has the author %q and the reason %q, want the name erased", got.By, got.LegacyName.Reason)
	}
}

func TestRenamedNodeKeepsItsEntries(t *testing.T) {
	f := newFixture(t)
	now := time.Now()
	before := NewRegistry("old", f.table, f.state, f.warnings)
	must(t, before.Names.Create(NameRecord{Rule: partnerRule, By: "root"}, now))
	mustMerge(t, before.Names, removalAt("mx2", now.Add(-time.Hour)))

	// The second start reads what the first one has saved.
	var names *NameRecords
	for range 2 {
		f.restart()
		names = f.newRegistry().Names
		if got := names.After(""); len(got) != 2 || got[0].Origin != "mx2" || got[1].Origin != "mx1" {
			t.Fatalf("records = %+v, want a removal of mx2 and an addition of mx1", got)
		}
	}

	_, err := f.table.ClearOrigin("old", time.Now())
	must(t, err)
	checkActive(t, "after the earlier name was cleared", names, now, true)
}

func TestMigratedEntriesDoNotShortenEachOther(t *testing.T) {
	now := time.Now()
	later := now.Add(48 * time.Hour)

	// This node's entry is newer than the peer's permanent one, and ends first.
	peer := newNameRecords("mx2", newFixture(t).table)
	peer.migrate(map[string]Metadata{partnerRule: {LegacyName: &legacyName{Since: now.Add(-3 * time.Hour)}}})
	names := newFixture(t).newRegistry().Names
	temporary := &legacyName{Since: now.Add(-2 * time.Hour), Until: now.Add(24 * time.Hour)}
	names.migrate(map[string]Metadata{partnerRule: {LegacyName: temporary}})
	mustMerge(t, names, peer.After("")...)
	checkActive(t, "after the shorter entry has ended", names, later, true)

	shorter := recordAt("mx3", now.Add(-time.Hour))
	shorter.Until = now.Add(time.Hour)
	mustMerge(t, names, shorter)
	checkActive(t, "after an operator has shortened the entry", names, later, false)

	mustMerge(t, names, removalAt("mx3", now.Add(-time.Minute)))
	checkActive(t, "after its removal", names, now, false)
}
