package store

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// writeQuarantined creates a damaged copy of the state file at path, as a repair at the given time would.
func writeQuarantined(t *testing.T, path string, at time.Time) string {
	t.Helper()
	name := path + quarantineInfix + at.UTC().Format(quarantineTimeLayout)
	if err := os.WriteFile(name, []byte("anna"), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func wantExists(t *testing.T, path string, want bool) {
	t.Helper()
	if _, err := os.Stat(path); (err == nil) != want {
		t.Errorf("%s exists: %t, want %t", path, err == nil, want)
	}
}

func TestEraseDeletesDamagedCopiesBesideLinkTarget(t *testing.T) {
	target := filepath.Join(t.TempDir(), "state[1].db")
	link := filepath.Join(t.TempDir(), "state.db")
	if err := os.Symlink(target, link); err != nil {
		t.Fatal(err)
	}
	s := mustOpen(t, link)
	defer s.Close()
	damaged := writeQuarantined(t, target, time.Now())
	ofOtherAgent := writeQuarantined(t, target+"2", time.Now())

	if err := s.Erase(t.Context(), func(text string) string { return text }); err != nil {
		t.Fatal(err)
	}

	wantExists(t, damaged, false)
	wantExists(t, ofOtherAgent, true)
}

func TestDamagedCopiesExpire(t *testing.T) {
	const day = 24 * time.Hour
	w := openTestWriter(t)
	w.opts.Retention = 30 * day
	now := time.Now()
	old := writeQuarantined(t, w.file.path, now.Add(-31*day))
	recent := writeQuarantined(t, w.file.path, now.Add(-29*day))
	fromWrongClock := writeQuarantined(t, w.file.path, now.Add(3650*day))

	ctx, cancel := context.WithCancel(t.Context())
	cancel() // only the work at the start is done
	w.RunHousekeeping(ctx)

	wantExists(t, old, false)
	wantExists(t, recent, true)
	wantExists(t, fromWrongClock, false)
}
