package block

import (
	"strings"
	"testing"
	"time"
)

// withText returns e with the given author and reason.
func withText(e Entry, author, reason string) Entry {
	e.By = author
	e.Reason = reason
	return e
}

// wantText checks the author and the reason of the only entry that covers a prefix.
func wantText(t *testing.T, tab *Table, prefix, author, reason string) {
	t.Helper()
	entries := tab.CoveringEntries(mustPrefix(prefix))
	if len(entries) != 1 {
		t.Fatalf("%d entries cover %s, want 1", len(entries), prefix)
	}
	wantEqual(t, "author of "+prefix, entries[0].By, author)
	wantEqual(t, "reason of "+prefix, entries[0].Reason, reason)
}

func TestOnlyEntriesOfOperatorsKeepAuthor(t *testing.T) {
	const prefix = "198.51.100.7/32"
	for name, tt := range map[string]struct {
		entry Entry
		want  string
	}{
		"block":     {manualBlock(prefix, forever), "alice"},
		"allow":     {manualAllow(prefix, forever), "alice"},
		"unblock":   {manualUnblock(prefix, noGracePeriod), "alice"},
		"disallow":  {Entry{Prefix: mustPrefix(prefix), Kind: Disallow}, "alice"},
		"automatic": {autoBlock(prefix, Dictionary, time.Hour, t0), ""},
		"lift":      {NewLift(mustPrefix(prefix), Dictionary, ScopeMX, ""), ""},
	} {
		t.Run(name, func(t *testing.T) {
			tab, _ := newTable(t)
			result := mustApply(t, tab, withText(tt.entry, "alice", ""), t0)

			wantEqual(t, "author in the result", result.Entry.By, tt.want)
			wantEqual(t, "author of the unsaved entry", tab.Drain()[0].By, tt.want)
			wantText(t, tab, prefix, tt.want, "")
		})
	}
}

func TestOnlyNewerEntryReplacesText(t *testing.T) {
	const prefix = "2001:db8:7::/64"
	tab, _ := newTable(t)
	entry := fromPeer(manualBlock(prefix, forever), "mx2", 1, t0)
	mergeRenumbered := func(author, reason string) {
		entry.Seq++
		mustMerge(t, tab, withText(entry, author, reason), t0)
	}

	// A copy with the same timestamp supplies only text that is missing.
	mustMerge(t, tab, entry, t0)
	mergeRenumbered("alice", "ticket 4711")
	wantText(t, tab, prefix, "alice", "ticket 4711")
	mergeRenumbered("", "")
	wantText(t, tab, prefix, "alice", "ticket 4711")
	mergeRenumbered("ali", "ticket")
	wantText(t, tab, prefix, "alice", "ticket 4711")

	entry.Stamp++
	mergeRenumbered("", "")
	wantText(t, tab, prefix, "", "")
}

func TestTextIsNotCompared(t *testing.T) {
	entry := fromPeer(manualBlock("198.51.100.7/32", forever), "mx2", 1, t0)
	checksum := func(e Entry) (sum uint64) {
		tab, _ := newTable(t)
		mustMerge(t, tab, e, t0)
		if isNew, _ := tab.Merge(withText(entry, "zoe", "zzz"), t0); isNew {
			t.Error("a copy that differs only in its text is new")
		}
		tab.EachCompared(Comparison{At: t0.Add(time.Minute)}, func(hash uint64, _ func() Entry) { sum += hash })
		return sum
	}

	wantEqual(t, "checksum", checksum(withText(entry, "alice", "ticket 4711")), checksum(entry))
}

func TestLongAuthorIsRejected(t *testing.T) {
	tab, _ := newTable(t)
	_, err := tab.Apply(withText(manualBlock("198.51.100.7/32", forever), strings.Repeat("a", maxAuthorLen+1), ""), t0)
	wantError(t, "Apply", err, errMalformedEntry)
}

func TestEditTextsChangesEveryManualEntry(t *testing.T) {
	const count = lockBatchSize + 2
	tab, _ := newTable(t)
	for i := range count {
		mustApply(t, tab, withText(manualBlock(nthIPv4(i).String(), forever), "anna", "phone of anna"), t0)
	}
	mustApply(t, tab, withText(manualAllow("198.51.100.1/32", forever), "berta", "printer"), t0)
	mustApply(t, tab, withText(manualAllow("198.51.100.2/32", forever), "", "anna"+strings.Repeat(" üx", 124)), t0)

	tab.EditTexts(func(text string) string { return strings.ReplaceAll(text, "anna", "(x y)") })

	for i := range count {
		wantText(t, tab, nthIPv4(i).String(), "(x y)", "phone of (x y)")
	}
	wantText(t, tab, "198.51.100.1/32", "berta", "printer")
	wantText(t, tab, "198.51.100.2/32", "", "(x y)"+strings.Repeat(" üx", 123))
}

func TestCutTextKeepsWholeWords(t *testing.T) {
	for _, tt := range []struct {
		text   string
		maxLen int
		want   string
	}{
		{"for anna ", 9, "for anna "},
		{"for anna today", 8, "for anna"},
		{"for anna today", 7, "for"},
		{"for jürgen@example.org", 7, "for"},
		{"for o'brien@example.org", 12, "for"},
		{"for anna.smith@example.org", 14, "for"},
		{"bob,anna@example.org", 10, "bob"},
		{"请处理，张三@example.org", 16, "请处理"},
		{"anna.smith@example.org", 12, ""},
		{"https://example.org/ticket?user=anna@example.org", 36, "https://example.org/ticket?user"},
		{"for\xff anna", 20, "for anna"},
	} {
		if got := CutText(tt.text, tt.maxLen); got != tt.want {
			t.Errorf("CutText(%q, %d) = %q, want %q", tt.text, tt.maxLen, got, tt.want)
		}
	}
}
