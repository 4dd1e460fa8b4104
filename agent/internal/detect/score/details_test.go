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
	srv := newServer()
	m := newMemStore()
	offend := func() {
		srv.repeat(6, 0, func(i int) {
			srv.tryRecipient(i + 1)
			srv.login(i+11, false)
		})
	}

	offend()
	m.save(srv.Scorer)
	srv.Scorer = withoutDetails(m).load(t, srv.cfg)
	srv.wait(time.Minute)
	offend()

	srv.wantBlocks(t, "after the same six names again", 0)
	wantEqual(t, "number of login names", srv.status().Evidence.LoginNames, 6)
}

// After a downgrade, release 0.4.0 changes and deletes sources, but not their details.
func TestOutdatedDetailsAreReplaced(t *testing.T) {
	srv := newServer()
	m := newMemStore()
	srv.repeat(12, day, func(int) { srv.deliver(src, 1) })
	srv.login(1, false)
	srv.deliver(trustedAddr, 1)
	m.save(srv.Scorer)

	// The older release saves a change of one source, and deletes another.
	srv.wait(time.Minute)
	srv.login(2, false)
	putCurrent := func(k, v []byte) { m.current[string(k)] = string(v) }
	putRecentSets := func(k, v []byte) {
		if k[1] == recentSetKeyTag { // in place of that release's Bloom filters
			m.legacy[string(k)] = string(v)
		}
	}
	srv.SaveChanges(math.MaxInt, putCurrent, putRecentSets)
	deleted := srv.keys.sourceKey(trustedAddr)
	delete(m.current, string(srv.keys.appendKey(nil, deleted)))

	srv.Scorer = m.load(t, srv.cfg)
	srv.login(2, false)
	if e := srv.status().Evidence; e.Accepted != 12 || e.Score > 30 {
		t.Errorf("after the upgrade, the evidence is %q, want 12 messages and the points for two names", srv.explain())
	}

	m.save(srv.Scorer)
	if _, ok := m.legacy[string(srv.keys.appendDetailsKey(nil, deleted))]; ok {
		t.Error("the details of a deleted source are still stored, want them deleted")
	}
}
