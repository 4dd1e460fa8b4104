package trials

import (
	"net/netip"
	"testing"
	"time"
)

var t0 = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

func clientNumber(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{100, byte(i >> 16), byte(i >> 8), byte(i)}), 32)
}

func save(s *Schedule) map[string][]byte {
	saved := map[string][]byte{}
	s.Save(func(name string, value []byte) { saved[name] = value })
	return saved
}

func TestRecordsAreRestored(t *testing.T) {
	want := record{
		hadMail: true, hadLogin: true, wasLifted: true, blocks: 4, trials: 3, newNames: 2,
		blockedUntil: time.UnixMilli(t0.UnixMilli()), next: time.UnixMilli(t0.UnixMilli() + 5),
	}
	clients := []netip.Prefix{clientNumber(1), netip.MustParsePrefix("2001:db8::/64")}
	s := New(1)
	for _, p := range clients {
		s.records.put(p, want)
	}
	saved := save(s)
	if again := save(s); len(again) != 0 {
		t.Errorf("%d shards are saved without a change", len(again))
	}
	const corrupt = "trials/ff"
	saved[corrupt] = []byte{storeVersion, 0}

	s = New(1)
	if err := s.Restore(func(name string) []byte { return saved[name] }); err == nil {
		t.Error("Restore reports no error for a truncated shard")
	}
	for _, p := range clients {
		if got, _ := s.records.get(p); got != want {
			t.Errorf("%s is restored as %+v, want %+v", p, got, want)
		}
	}
	after := save(s)
	if value, ok := after[corrupt]; len(after) != 1 || !ok || value != nil {
		t.Errorf("the next Save writes %v, want only the deletion of %s", after, corrupt)
	}
}

func TestFullShardKeepsLatestBlocks(t *testing.T) {
	var s recordSet
	var clients []netip.Prefix
	for i := 0; len(clients) < maxRecordsPerShard+1; i++ {
		if p := clientNumber(i); shardOf(p) == 0 {
			clients = append(clients, p)
			s.put(p, record{blockedUntil: t0.Add(time.Duration(i))})
		}
	}
	for i, p := range clients {
		if _, found := s.get(p); found != (i > 0) {
			t.Errorf("record %d is kept: %t", i, found)
		}
	}
}

func TestRecordsExpire(t *testing.T) {
	s := New(1)
	s.RecordLift(clientNumber(1), Past{}, t0)
	for _, c := range []struct {
		days int
		want bool
	}{{30, true}, {31, false}} {
		now := t0.AddDate(0, 0, c.days)
		s.Expire(now, now)
		if _, found := s.records.get(clientNumber(1)); found != c.want {
			t.Errorf("after %d days, the record is kept: %t, want %t", c.days, found, c.want)
		}
	}
}
