package store

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

// storedResets returns the records of score resets in the state file, sorted by their content.
func storedResets(t *testing.T, w *testWriter) (records []string) {
	t.Helper()
	err := w.file.Load(LoadFuncs{
		Checkpoint: func(string, []byte) {},
		Extra: func(name string, v []byte) {
			if strings.HasPrefix(name, "reset") {
				records = append(records, strings.TrimSpace(string(v)))
			}
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	slices.Sort(records)
	return records
}

func syncScoreReset(t *testing.T, w *testWriter, prefix string) {
	t.Helper()
	w.RecordScoreReset(netip.MustParsePrefix(prefix))
	if err := w.Sync(); err != nil {
		t.Fatal(err)
	}
}

// A record stays until the batch with its scores is written, and that batch deletes no later record.
func TestScoreResetsAreAppended(t *testing.T) {
	const first, second, third = "192.0.2.1/32", "192.0.2.2/32", "192.0.2.3/32"
	w := openTestWriter(t)
	wantStored := func(when string, want ...string) {
		t.Helper()
		if got := storedResets(t, w); !slices.Equal(got, want) {
			t.Errorf("%s, the records are %q, want %q", when, got, want)
		}
	}

	syncScoreReset(t, w, first)
	syncScoreReset(t, w, second)
	w.QueueBatch()
	syncScoreReset(t, w, third)
	wantStored("while the batch is queued", first, second, third)

	if err := w.writeQueue(); err != nil {
		t.Fatal(err)
	}
	wantStored("after the batch", third)

	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}
	wantStored("after the next batch")
}

// Release 0.13.5 has stored all pending resets in one record.
func TestLoadsSingleRecordOfScoreResets(t *testing.T) {
	w := openTestWriter(t)
	var old Batch
	old.Put("reset", []byte("192.0.2.1/32\n2001:db8::/64\n"))
	if err := w.file.Commit(&old); err != nil {
		t.Fatal(err)
	}

	if _, err := w.Load(LoadFuncs{}); err != nil {
		t.Fatal(err)
	}
	want := []netip.Prefix{netip.MustParsePrefix("192.0.2.1/32"), netip.MustParsePrefix("2001:db8::/64")}
	if got := w.PendingScoreResets(); !slices.Equal(got, want) {
		t.Errorf("PendingScoreResets() = %v, want %v", got, want)
	}

	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}
	if got := storedResets(t, w); got != nil {
		t.Errorf("after a commit, the records are %q, want none", got)
	}
}
