package trials

import (
	"encoding/binary"
	"maps"
	"net/netip"
	"reflect"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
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
	at := func(ms int64) time.Time { return time.UnixMilli(t0.UnixMilli() + ms) }
	want := record{
		Past:       Past{HadMail: true, HadLogin: true},
		since:      at(1),
		until:      at(2),
		next:       at(3),
		needsLogin: true,
		isLifted:   true,
		wasLifted:  true,
		trials:     3,
		spent:      62.5,
		names:      []uint32{7, 8},
		last:       Trial{Outcome: Failed, End: at(4), Points: 52.5, Offence: maillog.AuthFailure},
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
	const corrupt = "probation/ff"
	saved[corrupt] = []byte{storeVersion, 0}

	s = New(1)
	if err := s.Restore(func(name string) []byte { return saved[name] }); err == nil {
		t.Error("Restore reports no error for a truncated shard")
	}
	for _, p := range clients {
		if got, _ := s.records.get(p); !reflect.DeepEqual(got, want) {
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
			s.put(p, record{until: t0.Add(time.Duration(i))})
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
	s.RecordLift(&Block{Client: clientNumber(1), Until: t0}, Past{}, t0)
	for _, c := range []struct {
		days int
		want bool
	}{{30, true}, {31, false}} {
		now := t0.AddDate(0, 0, c.days)
		s.Expire(now, now, nil)
		if _, found := s.records.get(clientNumber(1)); found != c.want {
			t.Errorf("after %d days, the record is kept: %t, want %t", c.days, found, c.want)
		}
	}
}

func TestLegacyShardIsConverted(t *testing.T) {
	client := clientNumber(1)
	b := &Block{Client: client, Prefix: client, Since: t0, Until: t0.AddDate(0, 0, 3)}
	next := t0.Add(5 * time.Hour)
	old := legacyRecord{
		Addr:   client.Addr().As16(),
		Bits:   32,
		Trials: 2,
		Until:  b.Until.UnixMilli(),
		Next:   next.UnixMilli(),
	}
	key := legacyKey(shardOf(client))
	saved := map[string][]byte{}
	saved[key], _ = binary.Append([]byte{storeVersion}, binary.LittleEndian, old)

	for start := range 2 {
		s := New(1)
		if err := s.Restore(func(name string) []byte { return saved[name] }); err != nil {
			t.Fatalf("start %d: Restore: %v", start, err)
		}
		if got := s.Status(b, Past{}, t0); got.Trials != 2 || !got.Next.Equal(next) {
			t.Errorf("start %d: the status is %+v, want 2 trials and the next at %v", start, got, next)
		}
		maps.Copy(saved, save(s))
		if saved[key] != nil {
			t.Errorf("start %d: %s is not deleted", start, key)
		}
	}
}
