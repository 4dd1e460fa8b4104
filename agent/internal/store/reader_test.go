package store

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
)

// A Reader returns the same data as the Store that has the file locked.
func TestReaderReadsFileLockedByAgent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	if _, err := s.SetNode("mx1"); err != nil {
		t.Fatal(err)
	}
	p := netip.MustParsePrefix("198.18.0.7/32")
	b := &Batch{Evidence: map[netip.Prefix][]byte{p: []byte("because")}}
	for i := range 3000 {
		b.Entries = append(b.Entries, testEntry(i))
		b.Audit = append(b.Audit, Audit{Time: t0, Who: "agent", Action: "block", Prefix: testEntry(i).Prefix})
	}
	b.Audit = append(b.Audit, Audit{Time: t0, Who: "root (uid 0)", Action: "unblock", Prefix: p})
	if err := s.Commit(b); err != nil {
		t.Fatal(err)
	}

	r, err := OpenReader(path)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	var got []block.Entry
	if err := r.Entries(func(e block.Entry) { got = append(got, e) }); err != nil {
		t.Fatal(err)
	}
	if want := loadAll(t, s).entries; !reflect.DeepEqual(got, want) {
		t.Errorf("%d entries, want %d", len(got), len(want))
	}
	if node, err := r.Node(); node != "mx1" || err != nil {
		t.Errorf("node %q, %v", node, err)
	}
	why := map[netip.Prefix]string{}
	if err := r.Evidence(func(p netip.Prefix, v []byte) { why[p] = string(v) }); err != nil || len(why) != 1 || why[p] != "because" {
		t.Errorf("evidence %v, %v", why, err)
	}
	want, _ := s.History(p, 20)
	if list, err := r.History(p, 20); err != nil || len(list) != 2 || !reflect.DeepEqual(list, want) {
		t.Errorf("history %v, %v, want %v", list, err, want)
	}
}

func TestReaderDetectsTruncationAndConcurrentWrites(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	b := new(Batch)
	for i := range 3000 {
		b.Entries = append(b.Entries, testEntry(i))
	}
	if err := s.Commit(b); err != nil {
		t.Fatal(err)
	}
	r, err := OpenReader(path)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	n := 0
	err = r.Entries(func(block.Entry) {
		n++
		if n <= 2 {
			if err := s.Commit(&Batch{Entries: []block.Entry{testEntry(5000 + n)}}); err != nil {
				t.Error(err)
			}
		}
	})
	if !errors.Is(err, ErrConcurrentWrite) {
		t.Errorf("after two concurrent transactions: %v, want %v", err, ErrConcurrentWrite)
	}
	s.Close()
	if err := os.Truncate(path, s.Size()/2); err != nil {
		t.Fatal(err)
	}
	if err := r.Entries(func(block.Entry) {}); !errors.Is(err, ErrDamaged) {
		t.Errorf("truncated file: %v, want %v", err, ErrDamaged)
	}
}
