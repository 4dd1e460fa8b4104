package score

import (
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A disk that falls behind gets the changes in parts, while sources are evicted and return. Once it has caught up, it
// must hold what a fast disk holds.
func TestSavingInPartsEndsWithTheSameRecords(t *testing.T) {
	const (
		limit   = 20  // sources that the slow disk saves at a time
		clients = 600 // more than MaxSources
	)
	cfg := DefaultConfig()
	cfg.MaxSources = 256
	fast, slow := New(cfg), New(cfg)
	fastDisk := newMemStore()
	slowDisk := newMemStore()

	rng := rand.New(rand.NewPCG(1, 2))
	now := time.Unix(1_800_000_000, 0)

	// The fast disk saves after each event, and the slow disk after every hundredth.
	for i := range 20_000 {
		client := rng.IntN(clients)
		e := maillog.Event{
			Kind:   maillog.NoRDNS,
			Source: clientAddr(client),
			Time:   now,
			Count:  1,
		}
		fast.Observe(&e, now)
		slow.Observe(&e, now)

		fastDisk.save(fast)
		if i%100 == 0 {
			before := slow.Unsaved()
			slowDisk.saveSome(slow, limit)
			if saved := before - slow.Unsaved(); saved > limit {
				t.Fatalf("one call saved %d sources, want at most %d", saved, limit)
			}
		}
	}

	// The slow disk catches up.
	for calls := 0; slow.Unsaved() > 0; calls++ {
		if calls == 100 {
			t.Fatalf("%d sources are unsaved after %d calls, want none", slow.Unsaved(), calls)
		}
		slowDisk.saveSome(slow, limit)
	}

	// Only the records of sources are compared.
	for _, disk := range []memStore{fastDisk, slowDisk} {
		maps.DeleteFunc(disk.main, func(key, _ string) bool { return key[0] == auxKeyPrefix })
	}

	// The history after the fixed part may differ, because the cache of histories forgets without saving.
	sameScores := func(a, b string) bool { return a[:storedRecordSize] == b[:storedRecordSize] }
	wantEqual(t, "number of sources on the fast disk", len(fastDisk.main), cfg.MaxSources)
	if !maps.EqualFunc(fastDisk.main, slowDisk.main, sameScores) {
		t.Errorf("the %d sources on the slow disk differ from those on the fast one, want the same",
			len(slowDisk.main))
	}
}
