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
		if err := s.Commit(&b); err != nil {
			t.Fatal(err)
		}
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
	if err := s.Commit(&Batch{Audit: []Audit{manual}}); err != nil {
		t.Fatal(err)
	}
	addAuditRecords(t, s, "agent", maxAuditRecords/2)
	s.Close()
	s = mustOpen(t, path) // reopening recounts the stored records
	addAuditRecords(t, s, "agent", maxAuditRecords/2+20_000)
	one := testing.AllocsPerRun(1, func() {
		h, err := s.History(p, 20)
		if err != nil || len(h) != 1 || h[0] != manual {
			t.Errorf("%+v, %v", h, err)
		}
	})
	all := testing.AllocsPerRun(1, func() {
		if h, err := s.History(netip.Prefix{}, 3*maxAuditRecords); err != nil || len(h) != maxAuditRecords+1 {
			t.Errorf("%d records, %v; want %d", len(h), err, maxAuditRecords+1)
		}
	})
	// A search for one address must not decode all records.
	if one > all/100 {
		t.Errorf("searching for one address among %d records allocates %.0f times, reading them all %.0f times", maxAuditRecords, one, all)
	} else {
		t.Logf("search allocates %.4f of what reading all does", one/all)
	}
	s.Close()
	s = mustOpen(t, path)
	if s.auditCounts != [2]int{1, maxAuditRecords} {
		t.Errorf("audit record counts: %v", s.auditCounts)
	}
}

// History returns manual and automatic records in write order regardless of their timestamps. That includes records
// from older files, which had one bucket and no prefix in the key.
func TestHistoryMergesAuditBucketsInWriteOrder(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	old := Audit{Time: t0, Who: "agent", Action: "block", Prefix: netip.MustParsePrefix("2001:db8::/64"), Detail: "0"}
	if err := s.update(func(tx *bolt.Tx) error {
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
	}); err != nil {
		t.Fatal(err)
	}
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
		if err := s.Commit(&Batch{Audit: []Audit{a}}); err != nil {
			t.Fatal(err)
		}
	}
	for p, want := range map[string]string{
		"": "9876543210", "2001:db8::1/128": "986320", "192.0.2.0/24": "741", "2001:db8:0:1::/64": "82", "::/0": "986320", "198.51.100.1/32": "",
	} {
		var of netip.Prefix
		if p != "" {
			of = netip.MustParsePrefix(p)
		}
		h, err := s.History(of, 100)
		got := ""
		for _, a := range h {
			got += a.Detail
		}
		if got != want || err != nil {
			t.Errorf("%s: %q, %v; want %q", p, got, err, want)
		}
		if h, _ := s.History(of, 2); len(h) != min(2, len(want)) {
			t.Errorf("%s: %d with a limit of 2", p, len(h))
		}
	}
}
