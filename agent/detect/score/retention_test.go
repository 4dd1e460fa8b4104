package score

import (
	"net/netip"
	"testing"

	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// storedHasNames reports whether the state file has hashes of login names or recipients for the source a.
func storedHasNames(t *testing.T, srv *server, store memStore, a netip.Addr) bool {
	t.Helper()
	k := srv.keys.sourceKey(a)
	record := store.main[srv.storedSourceKey(a)]
	r, _, err := parseRecord(k, []byte(record))
	if err != nil {
		t.Fatalf("stored record of %s: %v", a, err)
	}

	details := store.secondary[srv.storedDetailsKey(a)]
	hasNameList := len(details) > storedCountsSize+storedHistoryDetailsSize
	return hasNameList || r.triedNames != 0 || r.acceptedNames != sketch.Hashes128{}
}

// The hashes of names are deleted within 28 days of a source's last event, and everything else after 90 days.
func TestExpireDeletesDataOfInactiveHost(t *testing.T) {
	srv := newServer()
	store := newMemStore()
	srv.failLoginAs(1)
	srv.logInAs(2)
	srv.deliverToMailbox(src, 3)
	srv.tryRecipient(4)
	srv.sendOutbound(2)

	expireAfter := func(days int) {
		srv.now = t0.AddDate(0, 0, days)
		srv.Expire(srv.now)
		store.save(srv.Scorer)
	}

	expireAfter(3)
	if !storedHasNames(t, srv, store, src) {
		t.Error("after 3 days, the hashes of names are gone, want them kept")
	}

	expireAfter(28)
	if storedHasNames(t, srv, store, src) {
		t.Error("after 28 days, the source still has hashes of names, want none")
	}
	wantEqual(t, "current records after 28 days (the source and its network)", len(store.main), 2)
	wantEqual(t, "secondary records after 28 days (the details of the source)", len(store.secondary), 1)

	expireAfter(-400)
	if srv.Len() != 1 {
		t.Errorf("with the clock set back, %d sources are left, want 1", srv.Len())
	}

	expireAfter(90)
	wantEqual(t, "current records after 90 days", len(store.main), 0)
	wantEqual(t, "secondary records after 90 days", len(store.secondary), 0)
	wantEqual(t, "sources after 90 days", srv.Len(), 0)
}

// Deleting a source moves another one within the table, together with its history and its unsaved changes.
func TestExpireKeepsActiveSources(t *testing.T) {
	const pointsPerSpam = 10
	for _, bits := range []int{64, 128} {
		srv := newServer()
		store := newMemStore()
		srv.cfg.IPv6Prefix = bits
		srv.configure(srv.cfg)

		offend := func(i int) {
			srv.observe(maillog.Event{Kind: maillog.SpamReject, Source: ipv6Source(documentationNet, i)})
		}
		srv.repeat(300, noPause, offend)
		store.save(srv.Scorer)

		// When all 300 sources have reached the maximum age, every third one offends again.
		srv.wait(91 * day)
		srv.repeat(100, noPause, func(i int) { offend(3*i + 2) })
		srv.Expire(srv.now)
		store.save(srv.Scorer)

		for which, scorer := range map[string]*Scorer{"running": srv.Scorer, "restarted": store.load(t, srv.cfg)} {
			for i := range 300 {
				status, ok := scorer.Lookup(ipv6Source(documentationNet, i), srv.now)
				isActive := i%3 == 2
				if ok != isActive {
					t.Fatalf("/%d, %s scorer: source %d is found: %t, want %t", bits, which, i, ok, isActive)
				}

				hasNewOffence := status.Evidence.Score == pointsPerSpam && status.Evidence.Last.Equal(srv.now)
				if isActive && !hasNewOffence {
					t.Fatalf("/%d, %s scorer: source %d has the evidence %+v, want only the new offence",
						bits, which, i, status.Evidence)
				}
			}
		}
	}
}

// After a change of the IPv6 prefix length, the old records cannot be loaded. They must expire nevertheless.
func TestExpireDeletesRecordsOfAnotherPrefixLength(t *testing.T) {
	srv := newServer()
	store := newMemStore()
	a := ipv6Source(documentationNet, 1)
	srv.observe(maillog.Event{Kind: maillog.SpamReject, Source: a})
	store.save(srv.Scorer)
	key := srv.storedSourceKey(a)

	srv.cfg.IPv6Prefix = 56
	srv.configure(srv.cfg)
	err := srv.Load([]byte(key), []byte(store.main[key]))
	if err == nil {
		t.Fatal("a /64 was loaded although /56 is configured, want an error")
	}

	srv.Expire(t0.AddDate(0, 0, 28))
	store.save(srv.Scorer)
	if _, ok := store.main[key]; ok {
		t.Error("after 28 days, the record of the /64 is still stored, want it deleted")
	}
}

// A key that was added while the clock was ten years ahead expires like one that is added when the clock is corrected.
func TestFutureDatedRecentSetExpires(t *testing.T) {
	srv := newServer()
	store := newMemStore()
	key := recentKey{hash: 7}
	srv.site.rejectedNames.add(key, unixSeconds(t0.AddDate(10, 0, 0)))
	store.save(srv.Scorer)

	srv.Expire(t0)
	store.save(srv.Scorer)
	restarted := store.load(t, srv.cfg)
	if !restarted.site.rejectedNames.has(key, unixSeconds(t0)) {
		t.Error("a key dated in the future was lost, want it kept for four weeks")
	}

	srv.Expire(t0.AddDate(0, 0, 28))
	store.save(srv.Scorer)
	if len(store.secondary) != 0 {
		t.Errorf("after 28 days, %d records are stored, want none", len(store.secondary))
	}
}

func TestForgetNameRemovesItsHashes(t *testing.T) {
	srv := newServer()
	store := newMemStore()
	srv.failLoginAs(1)
	srv.logInAs(2)
	store.save(srv.Scorer)

	srv.ForgetName(nameHash(1))
	srv.ForgetName(nameHash(2))
	store.save(srv.Scorer)
	srv.Scorer = store.load(t, srv.cfg)

	users := srv.localUsers(srv.keys.sourceKey(src), unixSeconds(srv.now))
	wantEqual(t, "users after ForgetName", users, 0)
	wantEqual(t, "hashes are stored after ForgetName", storedHasNames(t, srv, store, src), false)
}
