package store

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// grown makes a state file as it looks after some work: trees of two levels, values longer than a page, free pages. It returns
// its bytes, and what is in it.
func grown(t *testing.T, entries int) ([]byte, contents) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "state.db")
	s := open1(t, path)
	for from := 0; from < entries; from += 100 {
		b := Batch{Scores: map[string][]byte{}, Evidence: map[netip.Prefix][]byte{}, Marks: map[string][]byte{"file:/var/log/mail.log": fmt.Appendf(nil, "mark %d", from)}}
		b.Extra = map[string][]byte{"parser": bytes.Repeat([]byte{byte(from)}, 6000)}
		for i := from; i < min(from+100, entries); i++ {
			e := entry(i)
			b.Entries = append(b.Entries, e)
			b.Scores[e.Prefix.String()] = bytes.Repeat([]byte{byte(i)}, 60)
			b.Evidence[e.Prefix] = []byte(`{"counts":{"unknown_recipient":10}}`)
			b.Audit = append(b.Audit, Audit{Time: t0, Who: "agent", Action: "block", Prefix: e.Prefix})
		}
		if err := s.Commit(&b); err != nil {
			t.Fatal(err)
		}
	}
	c := load(t, s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	file, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return file, c
}

// reopened opens the file and uses it in every way.
func reopened(t *testing.T, file []byte) (s *Store, c contents, aside string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "state.db")
	if err := os.WriteFile(path, file, 0o600); err != nil {
		t.Fatal(err)
	}
	s, aside, err := Open(path, t0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	if _, err := s.SetNode("mx1"); err != nil {
		t.Fatal(err)
	}
	c = load(t, s)
	if _, err := s.History(netip.Prefix{}, 1<<30); err != nil {
		t.Fatal(err)
	}
	e := entry(60_000)
	if err := s.Commit(&Batch{Entries: []block.Entry{e}, Scores: map[string][]byte{"new": {1}}, Audit: []Audit{{Time: t0, Who: "root"}}}); err != nil {
		t.Fatal(err)
	}
	s.garbage.Store(100_000)
	if _, err := s.Compact(0, func(*block.Entry) bool { return true }, func(netip.Prefix) bool { return true }); err != nil {
		t.Fatal(err)
	}
	if got := load(t, s); !slices.ContainsFunc(got.entries, func(o block.Entry) bool { return o.Prefix == e.Prefix }) {
		t.Fatal("what was written is not there")
	}
	return s, c, aside
}

// TestChangedBits: whatever one to three changed bits hit, the agent starts, and has all but a few records.
func TestChangedBits(t *testing.T) {
	rounds := 100
	if testing.Short() {
		rounds = 30
	}
	if os.Getenv("MXSHIELD_TEST_LONG") != "" {
		rounds = 10_000
	}
	r := rand.New(rand.NewPCG(seeds.Of(t), 0))
	file, want := grown(t, 1500)
	mended := 0
	for i := range rounds {
		damaged := slices.Clone(file)
		var where []int
		for range 1 + r.IntN(3) {
			bit := r.IntN(8 * len(file))
			damaged[bit/8] ^= 1 << (bit % 8)
			where = append(where, bit)
		}
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			s, got, aside := reopened(t, damaged)
			if aside != "" {
				mended++
				if s.Lost() == "" {
					t.Error("it does not say what it lost")
				}
			}
			// At most a page, or the last transaction.
			if n := len(want.entries) - len(got.entries); n > 100 {
				t.Errorf("bits %v: %d entries of %d are gone (%s)", where, n, len(want.entries), s.Lost())
			}
			if len(got.scores) < len(want.scores)-100 || len(got.marks) == 0 {
				t.Errorf("bits %v: %d scores of %d, %d marks (%s)", where, len(got.scores), len(want.scores), len(got.marks), s.Lost())
			}
		})
	}
	if mended == 0 {
		t.Error("no file was mended: the damage does not hit anything")
	}
	t.Logf("%d of %d files were mended", mended, rounds)
}

// pageOf finds a page of a tree: the root of the bucket's tree, or, with below, the first page under that.
func pageOf(t *testing.T, file []byte, bucket string, below bool) uint64 {
	t.Helper()
	list, err := trees(bytes.NewReader(file))
	if err != nil || len(list) == 0 {
		t.Fatal("no state in the file: ", err)
	}
	page := func(id uint64) []byte { return file[int64(id)*list[0].pageSize:][:list[0].pageSize] }
	top := page(list[0].root)
	for i := range int(native.Uint16(top[10:])) {
		e, ok := elementAt(top, i, true)
		if !ok || string(e.key) != bucket {
			continue
		}
		root := native.Uint64(e.value)
		if !below {
			return root
		}
		child, ok := elementAt(page(root), 0, false)
		if !ok || native.Uint16(page(root)[8:]) != branchPage {
			t.Fatalf("bucket %s has one page only", bucket)
		}
		return child.page
	}
	t.Fatalf("no bucket %s", bucket)
	return 0
}

// TestLostPages: a page that is gone costs what stands in it, and a page that led to others costs nothing.
func TestLostPages(t *testing.T) {
	file, want := grown(t, 6000)
	const size = 4096
	fill := func(b []byte) []byte { // with what is no page
		for i := range b {
			b[i] = 0xa5
		}
		return b
	}
	for _, test := range []struct {
		name   string
		damage func([]byte) []byte
		most   int // entries that may be lost
	}{
		{"the page above all entries", func(b []byte) []byte { fill(b[pageOf(t, b, "entries", false)*size:][:size]); return b }, 0},
		{"a page with entries", func(b []byte) []byte { fill(b[pageOf(t, b, "entries", true)*size:][:size]); return b }, size / 40},
		{"the page above all buckets", func(b []byte) []byte {
			list, _ := trees(bytes.NewReader(b))
			fill(b[list[0].root*size:][:size])
			return b
		}, 100}, // those of the last transaction
		{"a page that leads to itself", func(b []byte) []byte {
			id := pageOf(t, b, "entries", false)
			native.PutUint64(b[id*size+pageHeader+8:], id)
			return b
		}, 0},
		{"the newest state's beginning", func(b []byte) []byte {
			list, _ := trees(bytes.NewReader(b))
			fill(b[list[0].txid%2*size:][:size])
			return b
		}, 100},
		{"both beginnings", func(b []byte) []byte { fill(b[:2*size]); return b }, len(want.entries)},
		{"the second half cut off", func(b []byte) []byte { return b[:len(b)/2] }, len(want.entries)},
		{"cut in the first page", func(b []byte) []byte { return b[:100] }, len(want.entries)},
	} {
		t.Run(test.name, func(t *testing.T) {
			s, got, aside := reopened(t, test.damage(slices.Clone(file)))
			t.Logf("%d of %d entries; lost: %s", len(got.entries), len(want.entries), s.Lost())
			if lost := len(want.entries) - len(got.entries); lost > test.most {
				t.Errorf("%d entries are gone", lost)
			}
			if aside == "" && test.name != "the newest state's beginning" { // that is what a power cut leaves: no damage
				t.Error("nothing was set aside")
			}
		})
	}
}

// TestCutWhileOpen: what the disk does not give back is an error, not the end of the agent.
func TestCutWhileOpen(t *testing.T) {
	file, _ := grown(t, 3000)
	path := filepath.Join(t.TempDir(), "state.db")
	if err := os.WriteFile(path, file, 0o600); err != nil {
		t.Fatal(err)
	}
	s := open1(t, path)
	if err := os.Truncate(path, 8192); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Evidence(entry(1).Prefix); err == nil {
		t.Error("evidence was read where nothing is")
	}
	if _, err := s.History(netip.Prefix{}, 10); err == nil {
		t.Error("history was read where nothing is")
	}
	if err := s.Commit(&Batch{Entries: []block.Entry{entry(1)}}); !errors.Is(err, ErrDamaged) {
		t.Errorf("written into a tree that is gone: %v", err)
	}
	if mended, aside, err := s.Mend(t0); !mended || aside == "" || err != nil {
		t.Fatalf("mended: %v, set aside: %q, error: %v", mended, aside, err)
	}
	if err := s.Commit(&Batch{Entries: []block.Entry{entry(1)}}); err != nil {
		t.Error(err)
	}
	if c := load(t, s); len(c.entries) != 1 {
		t.Errorf("%d entries", len(c.entries))
	}
	if mended, _, err := s.Mend(t0); mended || err != nil {
		t.Errorf("a good file was mended: %v, %v", mended, err)
	}
}

// TestRemovedWhileOpen: an agent whose file was removed would go on writing into what nobody will find.
func TestRemovedWhileOpen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := open1(t, path)
	if err := s.Commit(&Batch{Entries: []block.Entry{entry(1)}}); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if err := s.Commit(new(Batch)); !errors.Is(err, ErrDamaged) { // also if there is nothing to write
		t.Fatal("the loss is not noticed: ", err)
	}
	if mended, aside, err := s.Mend(t0); !mended || aside != "" || err != nil {
		t.Fatalf("mended: %v, set aside: %q, error: %v", mended, aside, err)
	}
	if err := s.Commit(&Batch{Entries: []block.Entry{entry(2)}}); err != nil {
		t.Fatal(err)
	}
	s.Close()
	if c := load(t, open1(t, path)); len(c.entries) != 1 {
		t.Errorf("%d entries", len(c.entries))
	}
}
