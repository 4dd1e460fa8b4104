package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func storedHasNames(t *testing.T, x *server, m memStore, a netip.Addr) bool {
	t.Helper()
	k := x.keys.sourceKey(a)
	r, _, err := parseRecord(k, []byte(m.current[string(x.keys.appendKey(nil, k))]))
	if err != nil {
		t.Fatalf("stored record of %s: %v", a, err)
	}
	details := m.legacy[string(x.keys.appendDetailsKey(nil, k))]
	return len(details) > storedCountsSize+storedHistoryDetailsSize || r.triedNames != 0 || r.recipients != sketch.Hashes128{}
}

func TestExpireDeletesDataOfInactiveHost(t *testing.T) {
	x := newServer()
	m := newMemStore()
	x.login(1, false)
	x.login(2, true)
	x.deliver(src, 3)
	x.tryRecipient(4)
	x.sendOutbound(2)
	expireAfter := func(days int) {
		x.now = t0.AddDate(0, 0, days)
		x.Expire(x.now)
		m.save(x.Scorer)
	}

	expireAfter(3)
	if !storedHasNames(t, x, m, src) {
		t.Error("after 3 days, the hashes of names are gone, want them kept")
	}
	expireAfter(28)
	if storedHasNames(t, x, m, src) {
		t.Error("after 28 days, the source still has hashes of names, want none")
	}
	if len(m.current) != 2 || len(m.legacy) != 1 {
		t.Errorf("after 28 days, %d + %d records are stored, want 2 + 1: the source, its network and its details",
			len(m.current), len(m.legacy))
	}
	expireAfter(-400)
	if x.Len() != 1 {
		t.Errorf("with the clock set back, %d sources are left, want 1", x.Len())
	}
	expireAfter(90)
	if len(m.current)+len(m.legacy) != 0 || x.Len() != 0 {
		t.Errorf("after 90 days, %d records are stored and %d sources tracked, want none", len(m.current)+len(m.legacy), x.Len())
	}
}

// Deleting a source moves another one within the table, together with its history and its unsaved changes.
func TestExpireKeepsActiveSources(t *testing.T) {
	for _, bits := range []int{64, 128} {
		x := newServer()
		m := newMemStore()
		x.cfg.IPv6Prefix = bits
		x.configure(x.cfg)
		offend := func(i int) {
			x.observe(maillog.Event{Kind: maillog.SpamReject, Source: ipv6Source(0x20010db8, i)})
		}
		x.repeat(300, 0, offend)
		m.save(x.Scorer)
		x.wait(91 * 24 * time.Hour)
		x.repeat(100, 0, func(i int) { offend(3*i + 2) })
		x.Expire(x.now)
		m.save(x.Scorer)
		for _, s := range []*Scorer{x.Scorer, m.load(t, x.cfg)} {
			for i := range 300 {
				status, ok := s.Lookup(ipv6Source(0x20010db8, i), x.now)
				isActive := i%3 == 2
				if ok != isActive || ok && (status.Evidence.Score != 10 || !status.Evidence.Last.Equal(x.now)) {
					t.Fatalf("/%d, source %d: found %v with %+v; want found %v, with the new offence",
						bits, i, ok, status.Evidence, isActive)
				}
			}
		}
	}
}

func TestExpireDeletesRecordsOfAnotherPrefixLength(t *testing.T) {
	x := newServer()
	m := newMemStore()
	a := ipv6Source(0x20010db8, 1)
	x.observe(maillog.Event{Kind: maillog.SpamReject, Source: a})
	m.save(x.Scorer)
	key := string(x.keys.appendKey(nil, x.keys.sourceKey(a)))
	x.cfg.IPv6Prefix = 56
	x.configure(x.cfg)
	if err := x.Load([]byte(key), []byte(m.current[key])); err == nil {
		t.Fatal("a /64 was loaded although /56 is configured, want an error")
	}
	x.Expire(t0.AddDate(0, 0, 28))
	m.save(x.Scorer)
	if _, ok := m.current[key]; ok {
		t.Error("after 28 days, the record of the /64 is still stored, want it deleted")
	}
}

func TestFutureDatedRecentSetExpires(t *testing.T) {
	x := newServer()
	m := newMemStore()
	x.site.rejectedNames.add(recentKey{hash: 7}, unixSeconds(t0.AddDate(10, 0, 0)))
	m.save(x.Scorer)
	x.Expire(t0)
	m.save(x.Scorer)
	if !m.load(t, x.cfg).site.rejectedNames.has(recentKey{hash: 7}, unixSeconds(t0)) {
		t.Error("a key dated in the future was lost, want it kept for four weeks")
	}
	x.Expire(t0.AddDate(0, 0, 28))
	m.save(x.Scorer)
	if len(m.legacy) != 0 {
		t.Errorf("after 28 days, %d records are stored, want none", len(m.legacy))
	}
}

func TestForgetNameRemovesItsHashes(t *testing.T) {
	x := newServer()
	m := newMemStore()
	x.login(1, false)
	x.login(2, true)
	m.save(x.Scorer)
	x.ForgetName(nameHash(1))
	x.ForgetName(nameHash(2))
	m.save(x.Scorer)
	x.Scorer = m.load(t, x.cfg)
	users := x.site.userCount(x.keys.sourceKey(src), unixSeconds(x.now))
	if hasNames := storedHasNames(t, x, m, src); hasNames || users != 0 {
		t.Errorf("after ForgetName: hashes stored %v, %d users; want false, 0", hasNames, users)
	}
}
