package score

import (
	"maps"
	"math"
	"strings"
	"testing"
	"time"
)

func withoutDetails(m memStore) memStore {
	legacy := maps.Clone(m.legacy)
	maps.DeleteFunc(legacy, func(k, _ string) bool { return strings.HasPrefix(k, string(detailsKeyPrefix)) })
	return memStore{m.current, legacy}
}

// Release 0.4.0 writes no details.
func TestSourceWithoutDetailsKeepsItsNames(t *testing.T) {
	x := newServer()
	m := newMemStore()
	offend := func() {
		x.repeat(6, 0, func(i int) {
			x.tryRecipient(i + 1)
			x.login(i+11, false)
		})
	}
	offend()
	m.save(x.Scorer)
	x.Scorer = withoutDetails(m).load(t, x.cfg)
	x.wait(time.Minute)
	offend()
	if status, _ := x.Lookup(src, x.now); len(x.blocks) > 0 || status.Evidence.LoginNames != 6 {
		t.Errorf("after the same six names again: %d blocks, %s; want no block and 6 names", len(x.blocks), x.explain())
	}
}

// After a downgrade, release 0.4.0 changes and deletes sources, but not their details.
func TestOutdatedDetailsAreReplaced(t *testing.T) {
	x := newServer()
	m := newMemStore()
	x.repeat(12, day, func(int) { x.deliver(src, 1) })
	x.login(1, false)
	x.deliver(trustedAddr, 1)
	m.save(x.Scorer)

	x.wait(time.Minute)
	x.login(2, false)
	x.SaveChanges(math.MaxInt, func(k, v []byte) { m.current[string(k)] = string(v) }, func(k, v []byte) {
		if k[1] == recentSetKeyTag { // in place of that release's Bloom filters
			m.legacy[string(k)] = string(v)
		}
	})
	deleted := x.keys.sourceKey(trustedAddr)
	delete(m.current, string(x.keys.appendKey(nil, deleted)))

	x.Scorer = m.load(t, x.cfg)
	x.login(2, false)
	if status, _ := x.Lookup(src, x.now); status.Evidence.Accepted != 12 || status.Evidence.Score > 30 {
		t.Errorf("got %s; want 12 messages and the points for two names", x.explain())
	}
	m.save(x.Scorer)
	if _, ok := m.legacy[string(x.keys.appendDetailsKey(nil, deleted))]; ok {
		t.Error("the details of a deleted source are still stored")
	}
}
