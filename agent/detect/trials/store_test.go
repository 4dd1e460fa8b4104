package trials

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

var t0 = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

// clientNumber returns address i of 100.0.0.0/8.
func clientNumber(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{100, byte(i >> 16), byte(i >> 8), byte(i)}), 32)
}

// save returns the shards that have changed since the last call, by their keys in the state file.
func save(s *Schedule) map[string][]byte {
	saved := map[string][]byte{}
	s.Save(func(name string, value []byte) { saved[name] = value })
	return saved
}

func TestRecordsAreRestored(t *testing.T) {
	// Each field has a value of its own.
	at := func(ms int64) time.Time { return time.UnixMilli(t0.UnixMilli() + ms) }
	want := record{
		Past:         Past{HadMail: true, HadLogin: true},
		createdAt:    at(8),
		since:        at(1),
		until:        at(2),
		pauseEnd:     at(3),
		needsLogin:   true,
		isLifted:     true,
		wasLifted:    true,
		attempts:     attempts{at(7), 2},
		triesAccount: true,
		nextDaily:    at(5),
		daily:        dailyTrial{Trial{Running, at(6), 12.5, maillog.Trap}, 4, dayCounts{2, 30, 1}},
		backlog:      9,
		trials:       3,
		pausePoints:  62.5,
		recipients:   []uint32{7, 8},
		last:         Trial{Outcome: Failed, End: at(4), Points: 52.5, Offence: maillog.AuthFailure},
	}

	clients := []netip.Prefix{clientNumber(1), netip.MustParsePrefix("2001:db8::/64")}
	s := New(1)
	for _, p := range clients {
		s.records.put(p, want)
	}

	saved := save(s)
	if again := save(s); len(again) != 0 {
		t.Errorf("Save without a change writes %d shards, want none", len(again))
	}

	// A corrupt shard does not affect the others.
	const corrupt = "probation/ff" // the last shard, which holds neither client
	saved[corrupt] = []byte{storeVersion, 0}
	s = New(1)
	err := s.Restore(func(name string) []byte { return saved[name] })
	if err == nil {
		t.Error("Restore with a truncated shard succeeded, want an error")
	}
	for _, p := range clients {
		got, _ := s.records.get(p)
		if diff := cmp.Diff(want, got, cmp.AllowUnexported(record{}, dailyTrial{}, attempts{})); diff != "" {
			t.Errorf("restored record of %s mismatch (-want +got):\n%s", p, diff)
		}
	}

	// The next Save deletes the corrupt shard.
	deleted := map[string][]byte{corrupt: nil, extensionKey(0xff): nil, dayKey(0xff): nil, attemptsKey(0xff): nil}
	if diff := cmp.Diff(deleted, save(s)); diff != "" {
		t.Errorf("Save after Restore mismatch (-want +got):\n%s", diff)
	}
}

// A state file can have an extension whose record has been deleted.
func TestExtensionWithoutRecordIsIgnored(t *testing.T) {
	client := clientNumber(1)
	s := New(1)
	s.records.put(client, record{until: t0, nextDaily: t0})
	saved := save(s)
	delete(saved, shardKey(shardOf(client)))

	s = New(1)
	if err := s.Restore(func(name string) []byte { return saved[name] }); err != nil {
		t.Fatalf("Restore: %v", err)
	}
	if r, found := s.records.get(client); found {
		t.Errorf("Restore has made the record %+v, want none", r)
	}
}

func TestFullShardKeepsLatestBlocks(t *testing.T) {
	// One shard gets one record too many. The first record has the block that ends first.
	var s recordSet
	var clients []netip.Prefix
	for i := 0; len(clients) < maxRecordsPerShard+1; i++ {
		if p := clientNumber(i); shardOf(p) == 0 {
			clients = append(clients, p)
			s.put(p, record{until: t0.Add(time.Duration(i))})
		}
	}

	// An update needs no room.
	s.put(clients[maxRecordsPerShard], record{until: t0.Add(time.Hour)})

	for i, p := range clients {
		if _, found := s.get(p); found != (i > 0) {
			t.Errorf("record %d is kept: %t, want %t", i, found, i > 0)
		}
	}
}

// A record is kept for 30 days after the end of its block.
func TestRecordsExpire(t *testing.T) {
	s := New(1)
	s.RecordLift(&Block{Client: clientNumber(1), Until: t0}, Past{}, t0)

	for _, tt := range []struct {
		days int
		want bool
	}{
		{days: 30, want: true},
		{days: 31, want: false},
	} {
		now := t0.AddDate(0, 0, tt.days)
		s.Expire(now, now, nil)
		if _, found := s.records.get(clientNumber(1)); found != tt.want {
			t.Errorf("after %d days, the record is kept: %t, want %t", tt.days, found, tt.want)
		}
	}
}

func TestInvalidShardIsReported(t *testing.T) {
	for name, shard := range map[string][]byte{
		"no version":               {},
		"an unknown version":       {storeVersion + 1},
		"missing recipients":       appendStored(nil, storedRecord{Names: 1}),
		"an invalid prefix length": appendStored(nil, storedRecord{Bits: 129}),
		"an unknown offence":       appendStored(nil, storedRecord{Offence: maillog.NumKinds}),
	} {
		saved := map[string][]byte{shardKey(0): shard}
		err := New(1).Restore(func(key string) []byte { return saved[key] })
		if !errors.Is(err, errInvalidRecord) {
			t.Errorf("Restore of a shard with %s returned %v, want %v", name, err, errInvalidRecord)
		}
	}
}

func TestMessageInDailyTrialIsSaved(t *testing.T) {
	c := inDailyTrial(t, sender)
	c.save()
	c.pass(message)

	c.restart()
	c.wait(0)
	c.wait(dailyPeriod)
	check(t, "lifts", len(c.passed), 1)
}

func TestUnblockIsSaved(t *testing.T) {
	for _, tt := range []struct {
		unblocked  string
		wantTrials int
	}{
		{"100.0.0.1/32", 0},
		{"100.0.0.0/24", 0},
		{"100.0.1.0/24", 1},
	} {
		c := inTrial(t, unknown)
		c.save()
		other := c.addClient(unknown)
		other.block = *blockOf(netip.MustParsePrefix("192.0.2.1/32"))
		other.connect(smtp)

		c.schedule.Forget([]netip.Prefix{netip.MustParsePrefix(tt.unblocked)}, c.now)
		c.restart()
		check(t, "trials of 100.0.0.1 after unblocking "+tt.unblocked, c.status().Trials, tt.wantTrials)
		check(t, "trials of 192.0.2.1 after unblocking "+tt.unblocked, other.status().Trials, 1)
	}
}
