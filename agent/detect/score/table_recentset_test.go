package score

import (
	"compress/gzip"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

func TestRecentSetHasExactlyItsKeys(t *testing.T) {
	const keys = 20_000
	srv := newServer()
	at := unixSeconds(t0)
	for i := range keys {
		srv.site.logins.add(pairKey(nameHash(i), 1), at)
	}
	srv.restart(t)

	for i := range 2 * keys {
		if got, want := srv.site.logins.has(pairKey(nameHash(i), 1), at), i < keys; got != want {
			t.Fatalf("has(name %d) = %t, want %t", i, got, want)
		}
	}

	// The hash of a pair is the upper half of its name XOR its client, so this pair collides with that of name 7 and
	// client 1.
	const otherClient = 2
	collidingName := nameHash(7) ^ (1^otherClient)<<32
	if srv.site.logins.has(pairKey(collidingName, otherClient), at) {
		t.Error("the set has another pair with the hash of one of its keys, want only the pairs that were added")
	}
	if srv.site.logins.len != keys {
		t.Errorf("the set counts %d keys, want %d", srv.site.logins.len, keys)
	}
}

func TestRecentSetWritesLittleMoreThanItsNewKeys(t *testing.T) {
	const oldKeys, newKeys = 100_000, 500
	set := &newServer().site.logins
	at := unixSeconds(t0)
	for i := range oldKeys {
		set.add(nameKey(nameHash(i)), at)
	}
	set.save(func(_, _ []byte) {})

	for i := range newKeys {
		set.add(nameKey(nameHash(oldKeys+i)), at)
	}
	written := 0
	set.save(func(_, val []byte) { written += len(val) })

	// The last record is written again, together with the old keys in it.
	if limit := newKeys*storedKeySize + recentRecordSize; written == 0 || written > limit {
		t.Errorf("saving %d new keys wrote %d bytes, want 1 to %d", newKeys, written, limit)
	}
}

func TestRecentSetKeepsNoRecordsUntilItIsSaved(t *testing.T) {
	set := &newServer().site.logins
	for i := range 1000 {
		set.add(nameKey(nameHash(i)), unixSeconds(t0))
	}

	if got := len(set.periods[0].tail); got != 0 {
		t.Errorf("a set that is never saved, as in a replay, keeps %d bytes for the state file, want 0", got)
	}
}

// Keys are added and renewed in random order, with restarts, and once under a clock that is a year ahead.
func TestRecentSetMatchesMapAcrossRestarts(t *testing.T) {
	const keys = 3000
	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	srv := newServer()
	store := newMemStore()
	key := func(i int) recentKey { return pairKey(nameHash(i), uint32(i)) }
	lastAdded := map[int]uint16{} // the model: the period in which each key was last added

	at := unixSeconds(t0)
	for step := range 40 {
		at += 3 * secondsPerDay
		addedAt := at
		if step == 20 {
			addedAt += 365 * secondsPerDay
		}
		for range rnd.IntN(600) {
			i := rnd.IntN(keys)
			srv.site.logins.add(key(i), addedAt)
			lastAdded[i] = recentPeriod(at)
		}

		// Keys expire after the period that follows their own.
		srv.site.logins.expire(at)
		maps.DeleteFunc(lastAdded, func(_ int, period uint16) bool { return period+1 < recentPeriod(at) })
		store.save(srv.Scorer)
		if rnd.IntN(2) == 0 {
			srv.Scorer = store.load(t, srv.cfg)
		}

		for i := range keys {
			_, want := lastAdded[i]
			if got := srv.site.logins.has(key(i), at); got != want {
				t.Fatalf("step %d: has(key %d) = %t, want %t", step, i, got, want)
			}
		}
		if got, want := srv.site.logins.len, len(lastAdded); got != want {
			t.Fatalf("step %d: the set counts %d keys, want %d", step, got, want)
		}
	}

	srv.site.logins.expire(at + 2*recentPeriodSeconds)
	store.save(srv.Scorer)
	if len(store.secondary) != 0 {
		t.Errorf("the state file has %d records after all keys have expired, want none", len(store.secondary))
	}
}

// A full set ignores a new key, but renews one that it has.
func TestFullRecentSetRenewsItsKeys(t *testing.T) {
	set := &newServer().site.recipients
	regular := recentKey{hash: 7}
	old := recentKey{hash: 8}
	late := recentKey{hash: 9}
	at := unixSeconds(t0)
	set.add(regular, at)
	set.add(old, at)
	set.len = maxRecentKeys // pretend that the set is full

	at += recentPeriodSeconds
	set.add(regular, at)
	set.add(late, at)
	at += recentPeriodSeconds
	set.expire(at)

	for key, want := range map[recentKey]bool{regular: true, old: false, late: false} {
		if got := set.has(key, at); got != want {
			t.Errorf("has(%v) = %t, want %t", key, got, want)
		}
	}
	if set.isFull() {
		t.Error("the set is full after a key has expired, want room for another")
	}
}

func TestFullSetIsReported(t *testing.T) {
	srv := newServer()
	srv.site.recipients.len = maxRecentKeys
	srv.site.checkFullSets(unixSeconds(t0))
	srv.site.checkFullSets(unixSeconds(t0) + 1)

	const want = "new recipients, logins or senders are not remembered"
	for what, notices := range map[string][]Notice{"queued": srv.DrainNotices(), "current": srv.Notices(t0)} {
		if len(notices) != 1 || !strings.Contains(notices[0].Text, want) {
			t.Errorf("the %s notices are %v, want one with %q", what, notices, want)
		}
	}

	srv.site.recipients.len = 0
	if notices := srv.Notices(t0); len(notices) > 0 {
		t.Errorf("the notices are %v once the set has room, want none", notices)
	}
}

// If the set of networks with legitimate traffic is full, any network may have such traffic.
func TestFullSetOfNetworksPreventsNetworkBlocks(t *testing.T) {
	srv := newServer()
	srv.site.legitimateNetworks.len = maxRecentKeys
	srv.deliverToMailbox(hostIn24(200), 1)

	srv.offendThreeTimesEach(maillog.UnknownRecipient, firstN(20, hostIn24)...)
	for _, v := range srv.blocks {
		if !v.Prefix.IsSingleIP() {
			t.Errorf("%s is blocked, want no block of a network that may have delivered mail", v.Prefix)
		}
	}
}

// readRecordsOfRelease5 returns the records that release 0.5.0 wrote in the days from t0 on:
//
//   - 192.0.2.1 delivered mail to the recipients 1 to 5. It then tried recipient 50 and domain 60.
//   - The users 11 to 15 logged in from 198.18.1.1.
//   - Three users wrote to src, on three days.
//   - 198.18.2.1 failed to log in under the names 21 to 50.
func readRecordsOfRelease5(t *testing.T) memStore {
	t.Helper()
	f, err := os.Open("testdata/release-0.5.0.txt.gz")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	r, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}

	store := newMemStore()
	buckets := map[string]map[string]string{"current": store.main, "legacy": store.secondary}
	for line := range strings.Lines(string(text)) {
		var bucket, key, val string
		if _, err := fmt.Sscanf(line, "%s %x %x", &bucket, &key, &val); err != nil {
			t.Fatalf("parse %q: %v", line, err)
		}
		buckets[bucket][key] = val
	}
	return store
}

// The data of release 0.5.0 is still in effect at the first of these ages, and has expired at the second.
const (
	recentAge  = 5 * day
	expiredAge = 31 * day
)

// upgradeFromRelease5 returns a server whose data release 0.5.0 wrote at the given age. The server has been restarted,
// because the data must also outlast a run of this release.
func upgradeFromRelease5(t *testing.T, age time.Duration) *server {
	t.Helper()
	srv := newServer()
	srv.now = t0.Add(age)
	store := readRecordsOfRelease5(t)

	for range 2 {
		srv.Scorer = store.load(t, srv.cfg)
		srv.Expire(srv.now)
		store.save(srv.Scorer)
	}
	return srv
}

// The names that release 0.5.0 has stored lower the penalty for an event. Once they expire, an unknown recipient adds
// the usual 10 points, and a relay attempt or a failed login 15.
func TestDataOfRelease5KeepsItsEffectUntilItExpires(t *testing.T) {
	const newClient = "203.0.113.9"
	for _, tt := range []struct {
		name                    string
		kind                    maillog.Kind
		client                  string
		user                    uint64
		wantRecent, wantExpired float32
	}{
		{"local recipient", maillog.UnknownRecipient, newClient, nameHash(1), 0, 10},
		{"other recipient", maillog.UnknownRecipient, newClient, nameHash(6), 10, 10},
		{"local domain", maillog.RelayDenied, newClient, addressAt(ownDomain, 6), 0, 15},
		{"former recipient", maillog.UnknownRecipient, newClient, nameHash(50), 3, 10},
		{"former domain", maillog.RelayDenied, newClient, addressAt(60, 1), 1, 15},
		{"user of the network", maillog.AuthFailure, "198.18.1.2", nameHash(11), 0, 15},
		{"correspondent", maillog.UnknownRecipient, src.String(), nameHash(6), 0.5, 10},
		{"failed login name", maillog.AuthFailure, "198.18.2.1", nameHash(21), 0, 15},
	} {
		event := maillog.Event{Kind: tt.kind, Source: netip.MustParseAddr(tt.client), User: tt.user}

		srv := upgradeFromRelease5(t, recentAge)
		if tt.name == "failed login name" {
			srv.logInFrom(event.Source, 99) // without a user, its 30 names would make each repeat count as new
		}
		srv.observe(event)
		wantEqual(t, tt.name+": penalty with recent data", srv.last.Penalty, float64(tt.wantRecent))

		srv = upgradeFromRelease5(t, expiredAge)
		srv.observe(event)
		wantEqual(t, tt.name+": penalty with expired data", srv.last.Penalty, float64(tt.wantExpired))
	}
}

func TestMailThatRelease5SawProtectsNetworkUntilItExpires(t *testing.T) {
	for age, wantBlocks := range map[time.Duration]int{recentAge: 0, expiredAge: 1} {
		srv := upgradeFromRelease5(t, age)

		// Twenty neighbors of the sender 192.0.2.1 each try a new login name.
		for i := range 20 {
			neighbor := netip.AddrFrom4([4]byte{192, 0, 2, byte(10 + i)})
			srv.observe(maillog.Event{Kind: maillog.AuthFailure, Source: neighbor, User: nameHash(100 + i)})
		}

		srv.wantBlocks(t, fmt.Sprint("after ", age), wantBlocks)
	}
}

func TestLoginsThatRelease5SawExemptOfficeUntilTheyExpire(t *testing.T) {
	office := netip.MustParseAddr("198.18.1.1")
	for age, want := range map[time.Duration]bool{2 * day: true, expiredAge: false} {
		srv := upgradeFromRelease5(t, age)
		if got := srv.isExemptFromAllPorts(office); got != want {
			t.Errorf("after %v, the office is exempt: %t, want %t", age, got, want)
		}
	}
}

func TestExpiredBloomFiltersAreDeleted(t *testing.T) {
	srv := newServer()
	store := readRecordsOfRelease5(t)
	srv.Scorer = store.load(t, srv.cfg)
	srv.Expire(t0.Add(expiredAge))
	store.save(srv.Scorer)

	const chunkSize = 8 * bloomChunkWords // in bytes; Bloom filters are stored in chunks
	for key, val := range store.main {
		if len(val) == chunkSize {
			t.Errorf("the state file has the chunk %x, want none", key)
		}
	}
}
