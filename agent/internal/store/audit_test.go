package store

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/scripts/testenv"
)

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
	s = mustOpen(t, path) // reopening recounts the stored records
	addAuditRecords(t, s, "agent", maxAuditRecords/2+20_000)

	// A search for one address must not decode all records.
	one := testing.AllocsPerRun(1, func() {
		if got := mustHistory(t, s, p, 20); len(got) != 1 || got[0] != manual {
			t.Errorf("History(%s) = %+v, want only %+v", p, got, manual)
		}
	})
	all := testing.AllocsPerRun(1, func() {
		if got := len(mustHistory(t, s, netip.Prefix{}, 3*maxAuditRecords)); got != maxAuditRecords+1 {
			t.Errorf("the whole history has %d records, want %d", got, maxAuditRecords+1)
		}
	})
	if one > all/100 {
		t.Errorf("a search for one address allocates %.0f times, want at most 1%% of the %.0f for all", one, all)
	}

	s.Close()
	s = mustOpen(t, path)
	if want := [2]int{1, maxAuditRecords}; s.auditCounts != want {
		t.Errorf("audit record counts after reopening = %v, want %v", s.auditCounts, want)
	}
}

// History returns manual and automatic records in write order regardless of their timestamps. That includes records
// from older files, which had one bucket and no prefix in the key.
func TestHistoryMergesAuditBucketsInWriteOrder(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))

	// Write record 0 in the old format.
	old := Audit{Time: t0, Who: "agent", Action: "block", Prefix: netip.MustParsePrefix("2001:db8::/64"), Detail: "0"}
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

	// Write records 1 to 9, each with an earlier time than the one before.
	for i := 1; i < 10; i++ {
		a := Audit{
			Time:   t0.Add(-time.Duration(i) * time.Hour),
			Who:    []string{"agent", "root (uid 0)"}[i/2%2],
			Action: "block",
			Detail: fmt.Sprint(i),
		}
		a.Prefix = netip.MustParsePrefix([]string{"2001:db8::1/128", "192.0.2.7/32", "2001:db8::/48"}[i%3])
		if i == 5 {
			a.Action = "off"
			a.Prefix = netip.Prefix{}
		}
		mustCommit(t, s, &Batch{Audit: []Audit{a}})
	}

	for text, want := range map[string]string{
		"":                  "9876543210",
		"2001:db8::1/128":   "986320",
		"192.0.2.0/24":      "741",
		"2001:db8:0:1::/64": "82",
		"::/0":              "986320",
		"198.51.100.1/32":   "",
	} {
		prefix, _ := netip.ParsePrefix(text) // the empty text gives an invalid prefix, which matches all records
		got := ""
		for _, record := range mustHistory(t, s, prefix, 100) {
			got += record.Detail
		}
		if got != want {
			t.Errorf("History(%q) has the records %q, want %q", text, got, want)
		}

		if got := len(mustHistory(t, s, prefix, 2)); got != min(2, len(want)) {
			t.Errorf("History(%q) with a limit of 2 has %d records, want %d", text, got, min(2, len(want)))
		}
	}
}
