package score

import (
	"fmt"
	"maps"
	"math"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// release1SaveTime is the time at which release 0.1.0 wrote the records in testdata.
var release1SaveTime = time.Date(2026, 3, 9, 22, 40, 40, 0, time.UTC)

// readLegacyRecords returns the records in testdata that release 0.1.0 wrote.
func readLegacyRecords(t testing.TB) memStore {
	b, err := os.ReadFile("testdata/release-0.1.0.txt")
	if err != nil {
		t.Fatal(err)
	}

	store := newMemStore()
	for line := range strings.Lines(string(b)) {
		if line[0] == '#' {
			continue
		}
		var key, val string
		if _, err := fmt.Sscanf(line, "%x %x", &key, &val); err != nil {
			t.Fatalf("parse %q: %v", line, err)
		}
		store.secondary[key] = val
	}
	return store
}

// TestLoadLegacyRestoresScores checks that the senders and attackers recorded by release 0.1.0 are restored. The
// comment in testdata/release-0.1.0.txt says what each of them did.
func TestLoadLegacyRestoresScores(t *testing.T) {
	srv := newServer()
	srv.now = release1SaveTime
	srv.Scorer = readLegacyRecords(t).load(t, srv.cfg)

	for a, want := range map[string]struct {
		accepted, logins uint32
		priorBlocks      int
		points           float64
		exemption        string // expected reason for an exemption from a block of all ports
	}{
		"198.51.100.1": {priorBlocks: 2},
		"198.51.100.2": {points: 70},
		"198.51.100.3": {points: 30},
		"192.0.2.1":    {accepted: 250, exemption: "it sent 85% or more"},
		"192.0.2.2":    {accepted: 4},
		"192.0.2.3":    {logins: 40, exemption: "5 or more users logged in"},
		"2001:db8::1":  {accepted: 39, exemption: "it sent 10% or more"},
	} {
		status, ok := srv.Lookup(netip.MustParseAddr(a), srv.now)
		if !ok {
			t.Errorf("Lookup(%s) found nothing, want a restored source", a)
			continue
		}
		wantEqual(t, a+": accepted messages", status.Evidence.Accepted, want.accepted)
		wantEqual(t, a+": logins", status.Evidence.Logins, want.logins)
		wantEqual(t, a+": prior blocks", status.PriorBlocks, want.priorBlocks)
		wantEqual(t, a+": score", math.Round(status.Evidence.Score), want.points)

		source := srv.keys.prefix(srv.keys.sourceKey(netip.MustParseAddr(a)))
		why := srv.CheckCollateral(source, block.ScopeAll, srv.now)
		if !strings.Contains(why, want.exemption) || (why == "") != (want.exemption == "") {
			t.Errorf("CheckCollateral(%s) = %q, want %q", a, why, want.exemption)
		}
	}

	// A source and a network that were blocked before offend again.
	srv.wait(48 * time.Hour)
	blockedSource := netip.MustParseAddr("198.51.100.1")
	for range 5 {
		srv.offendThreeTimesEach(maillog.UnknownRecipient, blockedSource)
	}
	for host := range byte(20) {
		inBlockedNetwork := netip.AddrFrom4([4]byte{203, 0, 113, host})
		srv.offendThreeTimesEach(maillog.UnknownRecipient, inBlockedNetwork)
	}

	srv.wantBlocks(t, "after new offences", 2)
	wantEqual(t, "prior blocks of the source", srv.blocks[0].PriorBlocks, 2)
	wantEqual(t, "prior blocks of the network", srv.blocks[1].PriorBlocks, 1)
	wantEqual(t, "blocked network", srv.blocks[1].Prefix.String(), "203.0.113.0/24")
}

// legacySourceKeys returns the keys of the sources and networks that are stored in the format of 0.1.0.
func (m memStore) legacySourceKeys() (keys []string) {
	for k := range m.secondary {
		isSource := k[0] != auxKeyPrefix
		if isSource || k[1] == legacyNetworkKeyTag {
			keys = append(keys, k)
		}
	}
	return keys
}

// describeSources returns the status of each source of a scorer, and the number of prior blocks of each network.
func describeSources(s *Scorer, now time.Time) map[string]string {
	described := map[string]string{}
	for slot := range s.sources.usedSlots {
		source := s.keys.prefix(s.sources.keyAt(slot))
		status, _ := s.Lookup(source.Addr(), now)
		described[source.String()] = fmt.Sprint(status.Evidence.Score, status.Evidence.Describe(), status.PriorBlocks)
	}
	for _, slot := range s.networks.usedSlots() {
		n := s.networks.scoreAt(slot)
		described["network "+n.prefix().String()] = fmt.Sprint(n.priorBlocks)
	}
	return described
}

// Each save converts one source, and is followed by a crash.
func TestMigrationSurvivesCrashAfterEachSave(t *testing.T) {
	store := readLegacyRecords(t)
	s := store.load(t, DefaultConfig())
	want := describeSources(s, release1SaveTime)

	for saves := 1; saves <= len(want) && s.Unsaved() > 0; saves++ {
		before := s.Unsaved()
		store.saveSome(s, 1)
		s = store.load(t, DefaultConfig())

		wantEqual(t, "sources converted by one save", before-s.Unsaved(), 1)
		if diff := cmp.Diff(want, describeSources(s, release1SaveTime)); diff != "" {
			t.Fatalf("scores after save %d mismatch (-want +got):\n%s", saves, diff)
		}
	}

	if keys := store.legacySourceKeys(); len(keys) > 0 {
		t.Errorf("after the migration, the old records %x are still stored, want none", keys)
	}
}

// An unblock changes a source without changing its update time. An old record must not undo it.
func TestLegacyRecordDoesNotReplaceOneOfTheSameAge(t *testing.T) {
	store := readLegacyRecords(t)
	s := store.load(t, DefaultConfig())
	unblocked := netip.MustParsePrefix("198.51.100.1/32")
	s.Reset(unblocked)
	store.save(s)

	maps.Copy(store.secondary, readLegacyRecords(t).secondary)
	status, ok := store.load(t, DefaultConfig()).Lookup(unblocked.Addr(), release1SaveTime)
	wantEqual(t, "the source is found", ok, true)
	wantEqual(t, "its prior blocks", status.PriorBlocks, 0)
}

func TestMigrationDeletesExpiredRecords(t *testing.T) {
	store := readLegacyRecords(t)
	s := store.load(t, DefaultConfig())
	s.Expire(release1SaveTime.AddDate(1, 0, 0))
	store.save(s)

	wantEqual(t, "records in the main part", len(store.main), 0)
	if keys := store.legacySourceKeys(); len(keys) > 0 {
		t.Errorf("the expired records %x are still stored, want none", keys)
	}
}

// The details of a source are its message and login counts, and the list of the names that it has tried. They are
// stored in a record of their own, which release 0.4.0 neither reads nor writes. These tests cover upgrades from that
// release.

// deleteDetails makes a state file look as if release 0.4.0 had written it.
func deleteDetails(store memStore) {
	maps.DeleteFunc(store.secondary, func(key, _ string) bool {
		return strings.HasPrefix(key, string(detailsKeyPrefix))
	})
}

// saveLikeRelease4 saves the changes of a scorer, but leaves the stored details as they are.
func saveLikeRelease4(store memStore, s *Scorer) {
	putSource := func(key, val []byte) { store.main[string(key)] = string(val) }

	// Of the other records, only the sets of recent names are written. They stand in for that release's Bloom filters.
	putOther := func(key, val []byte) {
		if tag := key[1]; tag == recentSetKeyTag {
			store.secondary[string(key)] = string(val)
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
	if _, ok := store.secondary[detailsKey]; !ok {
		t.Fatal("a sender was saved without details, want them stored")
	}

	delete(store.main, srv.storedSourceKey(src))
	upgraded := store.load(t, srv.cfg)
	store.save(upgraded)

	if _, ok := store.secondary[detailsKey]; ok {
		t.Error("the details of a deleted source are still stored, want them deleted")
	}
}
