package store

import (
	"encoding/json"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// addAuditRecords commits n records of blocks, in batches of 10,000.
func addAuditRecords(t *testing.T, s *Store, who string, n int) {
	t.Helper()
	for n > 0 {
		var b Batch
		for range min(n, 10_000) {
			a := netip.AddrFrom4([4]byte{198, 18, byte(n >> 8), byte(n)})
			b.Audit = append(b.Audit, Audit{Time: t0, Who: who, Action: "block", Prefix: netip.PrefixFrom(a, 32)})
			n--
		}
		mustCommit(t, s, &b)
	}
}

// A flood of automatic blocks must not evict the audit record of a manual change, and searching for that record must
// not decode all the others.
func TestAutomaticBlocksDoNotEvictManualAuditRecords(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	p := netip.MustParsePrefix("203.0.113.7/32")
	manual := Audit{Time: t0, Who: "postmaster (uid 1000)", Action: "unblock", Prefix: p, Detail: "customer called"}

	mustCommit(t, s, &Batch{Audit: []Audit{manual}})
	addAuditRecords(t, s, "agent", maxAuditRecords/2)
	s.Close()
	s = mustOpen(t, path)                                    // reopening recounts the stored records
	addAuditRecords(t, s, "agent", maxAuditRecords/2+20_000) // exceeds the limit

	// A search for one address must not decode all records.
	allocsForOne := testing.AllocsPerRun(1, func() {
		if got := mustHistory(t, s, p, 20); len(got) != 1 || got[0] != manual {
			t.Errorf("History(%s) = %+v, want only %+v", p, got, manual)
		}
	})
	allocsForAll := testing.AllocsPerRun(1, func() {
		if got := len(mustHistory(t, s, netip.Prefix{}, 3*maxAuditRecords)); got != maxAuditRecords+1 {
			t.Errorf("the whole history has %d records, want %d", got, maxAuditRecords+1)
		}
	})
	if allocsForOne > allocsForAll/100 {
		t.Errorf("a search for one address allocates %.0f times, want at most 1%% of the %.0f for all",
			allocsForOne, allocsForAll)
	}

	s.Close()
	s = mustOpen(t, path)
	if want := (auditCounts{manualAudit: 1, automaticAudit: maxAuditRecords}); s.auditCounts != want {
		t.Errorf("audit record counts after reopening = %v, want %v", s.auditCounts, want)
	}
}

// putOldAuditRecord writes a record as older versions did, which had one bucket and no prefix in the key.
func putOldAuditRecord(t *testing.T, s *Store, old Audit) {
	t.Helper()
	err := s.update(func(tx *bolt.Tx) error {
		b := tx.Bucket(auditBuckets[manualAudit])
		n, err := b.NextSequence()
		if err != nil {
			return err
		}
		v, err := json.Marshal(old)
		if err != nil {
			return err
		}
		return b.Put(seqKey(n), v)
	})
	if err != nil {
		t.Fatal(err)
	}
}

// History returns manual and automatic records in write order, the newest first, regardless of their timestamps. That
// includes records in the old format.
func TestHistoryMergesAuditBucketsInWriteOrder(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	const agent, root = "agent", "root (uid 0)" // their records are in different buckets
	v4 := netip.MustParsePrefix("192.0.2.7/32")
	v6 := netip.MustParsePrefix("2001:db8::1/128")
	v6Net64 := netip.MustParsePrefix("2001:db8::/64")
	v6Net48 := netip.MustParsePrefix("2001:db8::/48")

	// The detail of each record is its number. Each has an earlier time than the one before.
	putOldAuditRecord(t, s, Audit{Time: t0, Detail: "0", Who: agent, Action: "block", Prefix: v6Net64})
	at := t0
	for _, record := range []Audit{
		{Detail: "1", Who: agent, Action: "block", Prefix: v4},
		{Detail: "2", Who: root, Action: "block", Prefix: v6Net48},
		{Detail: "3", Who: root, Action: "block", Prefix: v6},
		{Detail: "4", Who: agent, Action: "block", Prefix: v4},
		{Detail: "5", Who: agent, Action: "off"},
		{Detail: "6", Who: root, Action: "block", Prefix: v6},
		{Detail: "7", Who: root, Action: "block", Prefix: v4},
		{Detail: "8", Who: agent, Action: "block", Prefix: v6Net48},
		{Detail: "9", Who: agent, Action: "block", Prefix: v6},
	} {
		at = at.Add(-time.Hour)
		record.Time = at
		mustCommit(t, s, &Batch{Audit: []Audit{record}})
	}

	for _, tt := range []struct {
		prefix netip.Prefix
		want   string // the numbers of the records that overlap the prefix
	}{
		{netip.Prefix{}, "9876543210"}, // the zero prefix matches all records
		{v6, "986320"},
		{netip.MustParsePrefix("192.0.2.0/24"), "741"},
		{netip.MustParsePrefix("2001:db8:0:1::/64"), "82"},
		{netip.MustParsePrefix("::/0"), "986320"},
		{netip.MustParsePrefix("198.51.100.1/32"), ""},
	} {
		got := ""
		for _, record := range mustHistory(t, s, tt.prefix, noLimit) {
			got += record.Detail
		}
		if got != tt.want {
			t.Errorf("History(%s) has the records %q, want %q", tt.prefix, got, tt.want)
		}

		const limit = 2
		limited := mustHistory(t, s, tt.prefix, limit)
		if want := min(limit, len(tt.want)); len(limited) != want {
			t.Errorf("History(%s) with a limit of %d has %d records, want %d", tt.prefix, limit, len(limited), want)
		}
	}
}
