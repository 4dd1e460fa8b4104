package score

import (
	"net/netip"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func storedHasNames(t *testing.T, srv *server, m memStore, a netip.Addr) bool {
	t.Helper()
	k := srv.keys.sourceKey(a)
	r, _, err := parseRecord(k, []byte(m.current[string(srv.keys.appendKey(nil, k))]))
	if err != nil {
		t.Fatalf("stored record of %s: %v", a, err)
	}

	details := m.legacy[string(srv.keys.appendDetailsKey(nil, k))]
	hasNameList := len(details) > storedCountsSize+storedHistoryDetailsSize
	return hasNameList || r.triedNames != 0 || r.recipients != sketch.Hashes128{}
}

func TestExpireDeletesDataOfInactiveHost(t *testing.T) {
	srv := newServer()
	m := newMemStore()
	srv.login(1, false)
	srv.login(2, true)
	srv.deliver(src, 3)
	srv.tryRecipient(4)
	srv.sendOutbound(2)

	expireAfter := func(days int) {
		srv.now = t0.AddDate(0, 0, days)
		srv.Expire(srv.now)
		m.save(srv.Scorer)
	}

	expireAfter(3)
	if !storedHasNames(t, srv, m, src) {
		t.Error("after 3 days, the hashes of names are gone, want them kept")
	}

	expireAfter(28)
	if storedHasNames(t, srv, m, src) {
		t.Error("after 28 days, the source still has hashes of names, want none")
	}
	if len(m.current) != 2 || len(m.legacy) != 1 {
		t.Errorf("after 28 days, %d + %d records are stored, want 2 + 1: the source, its network and its details",
			len(m.current), len(m.legacy))
	}

	expireAfter(-400)
	if srv.Len() != 1 {
		t.Errorf("with the clock set back, %d sources are left, want 1", srv.Len())
	}

	expireAfter(90)
	if len(m.current)+len(m.legacy) != 0 || srv.Len() != 0 {
		t.Errorf("after 90 days, %d records are stored and %d sources tracked, want none",
			len(m.current)+len(m.legacy), srv.Len())
	}
}

// Deleting a source moves another one within the table, together with its history and its unsaved changes.
func TestExpireKeepsActiveSources(t *testing.T) {
	for _, bits := range []int{64, 128} {
		srv := newServer()
		m := newMemStore()
		srv.cfg.IPv6Prefix = bits
		srv.configure(srv.cfg)

		offend := func(i int) {
			srv.observe(maillog.Event{Kind: maillog.SpamReject, Source: ipv6Source(0x20010db8, i)})
		}
		srv.repeat(300, 0, offend)
		m.save(srv.Scorer)

		srv.wait(91 * day)
		srv.repeat(100, 0, func(i int) { offend(3*i + 2) })
		srv.Expire(srv.now)
		m.save(srv.Scorer)

		for _, scorer := range []*Scorer{srv.Scorer, m.load(t, srv.cfg)} {
			for i := range 300 {
				status, ok := scorer.Lookup(ipv6Source(0x20010db8, i), srv.now)
				isActive := i%3 == 2
				if ok != isActive {
					t.Fatalf("/%d: source %d is found: %t, want %t", bits, i, ok, isActive)
				}

				hasNewOffence := status.Evidence.Score == 10 && status.Evidence.Last.Equal(srv.now)
				if isActive && !hasNewOffence {
					t.Fatalf("/%d: source %d has the evidence %+v, want only the new offence", bits, i, status.Evidence)
				}
			}
		}
	}
}

func TestExpireDeletesRecordsOfAnotherPrefixLength(t *testing.T) {
	srv := newServer()
	m := newMemStore()
	a := ipv6Source(0x20010db8, 1)
	srv.observe(maillog.Event{Kind: maillog.SpamReject, Source: a})
	m.save(srv.Scorer)
	key := string(srv.keys.appendKey(nil, srv.keys.sourceKey(a)))

	srv.cfg.IPv6Prefix = 56
	srv.configure(srv.cfg)
	err := srv.Load([]byte(key), []byte(m.current[key]))
	if err == nil {
		t.Fatal("a /64 was loaded although /56 is configured, want an error")
	}

	srv.Expire(t0.AddDate(0, 0, 28))
	m.save(srv.Scorer)
	if _, ok := m.current[key]; ok {
		t.Error("after 28 days, the record of the /64 is still stored, want it deleted")
	}
}

func TestFutureDatedRecentSetExpires(t *testing.T) {
	srv := newServer()
	m := newMemStore()
	srv.site.rejectedNames.add(recentKey{hash: 7}, unixSeconds(t0.AddDate(10, 0, 0)))
	m.save(srv.Scorer)

	srv.Expire(t0)
	m.save(srv.Scorer)
	if !m.load(t, srv.cfg).site.rejectedNames.has(recentKey{hash: 7}, unixSeconds(t0)) {
		t.Error("a key dated in the future was lost, want it kept for four weeks")
	}

	srv.Expire(t0.AddDate(0, 0, 28))
	m.save(srv.Scorer)
	if len(m.legacy) != 0 {
		t.Errorf("after 28 days, %d records are stored, want none", len(m.legacy))
	}
}

func TestForgetNameRemovesItsHashes(t *testing.T) {
	srv := newServer()
	m := newMemStore()
	srv.login(1, false)
	srv.login(2, true)
	m.save(srv.Scorer)

	srv.ForgetName(nameHash(1))
	srv.ForgetName(nameHash(2))
	m.save(srv.Scorer)
	srv.Scorer = m.load(t, srv.cfg)

	users := srv.site.userCount(srv.keys.sourceKey(src), unixSeconds(srv.now))
	wantEqual(t, "users after ForgetName", users, 0)
	wantEqual(t, "hashes are stored after ForgetName", storedHasNames(t, srv, m, src), false)
}
