package score

import (
	"maps"
	"math"
	"strings"
	"testing"
	"time"
)

// The details of a source are its message and login counts, and the list of the names that it has tried. They are
// stored in a record of their own, which release 0.4.0 neither reads nor writes. These tests cover upgrades from that
// release.

// deleteDetails makes a state file look as if release 0.4.0 had written it.
func deleteDetails(store memStore) {
	maps.DeleteFunc(store.legacy, func(key, _ string) bool {
		return strings.HasPrefix(key, string(detailsKeyPrefix))
	})
}

// saveLikeRelease4 saves the changes of a scorer, but leaves the stored details as they are.
func saveLikeRelease4(store memStore, s *Scorer) {
	putSource := func(key, val []byte) { store.current[string(key)] = string(val) }

	// Of the other records, only the sets of recent names are written. They stand in for that release's Bloom filters.
	putOther := func(key, val []byte) {
		if tag := key[1]; tag == recentSetKeyTag {
			store.legacy[string(key)] = string(val)
		}
	}

	s.SaveChanges(math.MaxInt, putSource, putOther)
}

// A source that has lost its details still counts each name once.
func TestSourceWithoutDetailsKeepsItsNames(t *testing.T) {
	const names = 6 // too few for a block, but twice as many would be enough
	srv := newServer()
	tryAllNames := func() {
		for i := range names {
			srv.tryRecipient(1 + i)
			srv.failLoginAs(11 + i)
		}
	}
	tryAllNames()

	store := newMemStore()
	store.save(srv.Scorer)
	deleteDetails(store)
	srv.Scorer = store.load(t, srv.cfg)

	srv.wait(time.Minute)
	tryAllNames()

	srv.wantBlocks(t, "after the same names again", 0)
	wantEqual(t, "number of login names", srv.status().Evidence.LoginNames, names)
}

// After a downgrade, release 0.4.0 changes a source but not its details. The next upgrade must keep the message count
// from the details, but not their outdated list of names.
func TestOutdatedDetailsAreReplaced(t *testing.T) {
	const (
		messages           = 12
		alice, bob         = 1, 2
		pointsPerLoginName = 15
	)
	srv := newServer()
	store := newMemStore()

	// This release stores details that list only alice.
	srv.repeat(messages, day, func(int) { srv.deliverToMailbox(src, alice) })
	srv.failLoginAs(alice)
	store.save(srv.Scorer)

	// Release 0.4.0 adds the points for bob.
	srv.wait(time.Minute)
	srv.failLoginAs(bob)
	saveLikeRelease4(store, srv.Scorer)

	// After the upgrade, bob must not count as a new name again.
	srv.Scorer = store.load(t, srv.cfg)
	srv.failLoginAs(bob)

	evidence := srv.status().Evidence
	wantEqual(t, "accepted messages", evidence.Accepted, messages)
	if limit := 2.0 * pointsPerLoginName; evidence.Score > limit {
		t.Errorf("the score is %v, want at most %v for two names; evidence: %s", evidence.Score, limit, srv.explain())
	}
}

// After a downgrade, release 0.4.0 deletes a source but not its details. The next upgrade must delete them.
func TestDetailsOfDeletedSourceAreDeleted(t *testing.T) {
	srv := newServer()
	store := newMemStore()
	srv.deliverToMailbox(src, 1)
	store.save(srv.Scorer)

	detailsKey := srv.storedDetailsKey(src)
	if _, ok := store.legacy[detailsKey]; !ok {
		t.Fatal("a sender was saved without details, want them stored")
	}

	delete(store.current, srv.storedSourceKey(src))
	upgraded := store.load(t, srv.cfg)
	store.save(upgraded)

	if _, ok := store.legacy[detailsKey]; ok {
		t.Error("the details of a deleted source are still stored, want them deleted")
	}
}
