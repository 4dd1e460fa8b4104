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

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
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
	if sameHash := pairKey(nameHash(7)^3<<32, 2); srv.site.logins.has(sameHash, at) {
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
	m := newMemStore()
	key := func(i int) recentKey { return pairKey(nameHash(i), uint32(i)) }
	lastAdded := map[int]uint16{}

	at := unixSeconds(t0)
	for step := range 40 {
		at += 3 * 86400
		addedAt := at
		if step == 20 {
			addedAt += 365 * 86400
		}
		for range rnd.IntN(600) {
			i := rnd.IntN(keys)
			srv.site.logins.add(key(i), addedAt)
			lastAdded[i] = recentPeriod(at)
		}

		srv.site.logins.expire(at)
		maps.DeleteFunc(lastAdded, func(_ int, period uint16) bool { return period+1 < recentPeriod(at) })
		m.save(srv.Scorer)
		if rnd.IntN(2) == 0 {
			srv.Scorer = m.load(t, srv.cfg)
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
	m.save(srv.Scorer)
	if len(m.legacy) != 0 {
		t.Errorf("the state file has %d records after all keys have expired, want none", len(m.legacy))
	}
}

func TestFullRecentSetRenewsItsKeys(t *testing.T) {
	set := &newServer().site.recipients
	regular := recentKey{hash: 7}
	old := recentKey{hash: 8}
	late := recentKey{hash: 9}
	at := unixSeconds(t0)
	set.add(regular, at)
	set.add(old, at)
	set.len = maxRecentKeys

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

func TestFullSetOfNetworksPreventsNetworkBlocks(t *testing.T) {
	srv := newServer()
	srv.site.legitimateNetworks.len = maxRecentKeys
	srv.deliver(hostIn24(200), 1)

	srv.offendFromEach(maillog.UnknownRecipient, 0, 20, hostIn24)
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

	m := newMemStore()
	buckets := map[string]map[string]string{"current": m.current, "legacy": m.legacy}
	for line := range strings.Lines(string(text)) {
		var bucket, key, val string
		if _, err := fmt.Sscanf(line, "%s %x %x", &bucket, &key, &val); err != nil {
			t.Fatalf("parse %q: %v", line, err)
		}
		buckets[bucket][key] = val
	}
	return m
}

func TestDataOfRelease5KeepsItsEffectUntilItExpires(t *testing.T) {
	penalty := func(kind maillog.Kind, client string, name uint64) func(*server) float64 {
		return func(srv *server) float64 {
			srv.observe(maillog.Event{Kind: kind, Source: netip.MustParseAddr(client), User: name})
			return srv.LastPenalty()
		}
	}
	networkBlocks := func(srv *server) float64 {
		srv.repeat(20, 0, func(i int) {
			from := netip.AddrFrom4([4]byte{192, 0, 2, byte(10 + i)})
			srv.observe(maillog.Event{Kind: maillog.AuthFailure, Source: from, User: nameHash(100 + i)})
		})
		return float64(len(srv.blocks))
	}
	officeExemptions := func(srv *server) float64 {
		if srv.CheckCollateral(netip.MustParsePrefix("198.18.1.1/32"), block.ScopeAll, srv.now) != "" {
			return 1
		}
		return 0
	}

	for _, tt := range []struct {
		name            string
		measure         func(*server) float64
		stored, expired float64
	}{
		{"local recipient", penalty(maillog.UnknownRecipient, "203.0.113.9", nameHash(1)), 0, 10},
		{"other recipient", penalty(maillog.UnknownRecipient, "203.0.113.9", nameHash(6)), 10, 10},
		{"local domain", penalty(maillog.RelayDenied, "203.0.113.9", addressAt(ownDomain, 6)), 0, 15},
		{"former recipient", penalty(maillog.UnknownRecipient, "203.0.113.9", nameHash(50)), 3, 10},
		{"former domain", penalty(maillog.RelayDenied, "203.0.113.9", addressAt(60, 1)), 1, 15},
		{"user of the network", penalty(maillog.AuthFailure, "198.18.1.2", nameHash(11)), 0, 15},
		{"correspondent", penalty(maillog.UnknownRecipient, src.String(), nameHash(6)), 0.5, 10},
		{"failed login name", penalty(maillog.AuthFailure, "198.18.2.1", nameHash(21)), float64(float32(0.7)), 15},
		{"network with mail", networkBlocks, 0, 1},
		{"office", officeExemptions, 1, 0},
	} {
		for age, want := range map[time.Duration]float64{5 * day: tt.stored, 31 * day: tt.expired} {
			srv := newServer()
			m := readRecordsOfRelease5(t)
			srv.now = t0.Add(age)
			for range 2 { // the records must also outlast a run of this release
				srv.Scorer = m.load(t, srv.cfg)
				srv.Expire(srv.now)
				m.save(srv.Scorer)
			}

			if got := tt.measure(srv); got != want {
				t.Errorf("%s, after %v: got %v, want %v", tt.name, age, got, want)
			}
		}
	}
}

func TestExpiredBloomFiltersAreDeleted(t *testing.T) {
	srv := newServer()
	m := readRecordsOfRelease5(t)
	srv.Scorer = m.load(t, srv.cfg)
	srv.Expire(t0.Add(31 * day))
	m.save(srv.Scorer)

	for key, val := range m.current {
		if len(val) == 8*bloomChunkWords {
			t.Errorf("the state file has the chunk %x, want none", key)
		}
	}
}
