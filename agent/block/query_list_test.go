package block

import (
	"encoding/json"
	"errors"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"testing"
	"time"
)

// listPaged reads a list page by page, passing each cursor through its JSON encoding.
func listPaged(t *testing.T, tab *Table, q Query, now time.Time) (all []Listed) {
	t.Helper()
	for {
		rows, total := tab.List(q, now)
		all = append(all, rows...)
		if total <= len(rows) {
			return all
		}
		if len(rows) == 0 {
			t.Fatalf("got an empty page although %d entries remain", total)
		}
		b, err := json.Marshal(rows[len(rows)-1].Cursor())
		if err = errors.Join(err, json.Unmarshal(b, &q.After)); err != nil {
			t.Fatal(err)
		}
	}
}

// TestPagedListReturnsEveryEntry includes entries with equal timestamps and the boundary between entries and feeds.
func TestPagedListReturnsEveryEntry(t *testing.T) {
	tab, _ := newTable(t)
	for i := range 300 {
		e := autoBlock("198.18.0.1", Dictionary, time.Hour, t0)
		e.Prefix = nthIPv4(i * 7 % 300)
		mustApply(t, tab, e, t0)
		e.Origin, e.Stamp, e.Epoch, e.Seq = "mx2", StampAt(t0), 1, uint64(i+1) // all peer entries share one timestamp
		if _, err := tab.Merge(e, t0); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"a", "b"} {
		f := FeedList{Name: name, Since: t0}
		for i := range 50 {
			if err := f.List.Add(netip.PrefixFrom(netip.AddrFrom4([4]byte{203, 0, byte(i), name[0]}), 32)); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := tab.SetFeed(f, t0); err != nil {
			t.Fatal(err)
		}
	}
	for _, q := range []Query{{}, {Cause: Feed}, {Within: mustPrefix("203.0.0.0/19")}, {Within: mustPrefix("203.0.7.97")}, {Origin: "mx2"}, {Within: mustPrefix("0.0.0.0/0")}} {
		whole, total := tab.List(q, t0)
		if len(whole) == 0 || total != len(whole) {
			t.Errorf("%+v: %d of %d", q, len(whole), total)
		}
		for _, q.Limit = range []int{1, 7, 50, 100, 299, 1000} {
			if got := listPaged(t, tab, q, t0); !reflect.DeepEqual(got, whole) {
				t.Errorf("%+v: %d entries when paged, %d in a single call", q, len(got), len(whole))
			}
		}
	}
}

func TestListOrderIsIndependentOfInsertionOrder(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	want, _ := newFilledTable(t, nil, 2000).List(Query{}, t0)
	for range 5 {
		tab := New(Options{Origin: "mx1"})
		for _, i := range r.Perm(len(want)) {
			if _, err := tab.Load(want[i].Entry); err != nil {
				t.Fatal(err)
			}
		}
		for _, limit := range []int{10, 100, 900} {
			if got := listPaged(t, tab, Query{Limit: limit}, t0); !reflect.DeepEqual(got, want) {
				t.Errorf("page size %d: %d entries, want %d in the original order", limit, len(got), len(want))
			}
		}
	}
}

// TestAllowedReportsOverriddenManualAllow checks that an allow still exists, and can be revoked, while a manual block
// overrides it.
func TestAllowedReportsOverriddenManualAllow(t *testing.T) {
	tab, _ := newTable(t)
	p := mustPrefix("198.51.100.7")
	at := t0
	for _, step := range []struct {
		kind Kind
		want bool
	}{{Allow, true}, {Block, true}, {Disallow, false}, {Allow, true}} {
		at = at.Add(time.Second)
		e := Entry{Prefix: p, Kind: step.kind, Until: at.Add(time.Hour)}
		if step.kind == Block {
			e.Cause = Manual
			e.Scope = ScopeAll
		}
		mustApply(t, tab, e, at)
		if got := tab.Allowed(p, at); got != step.want {
			t.Errorf("after %s: %v", step.kind, got)
		}
	}
	if tab.Allowed(mustPrefix("198.51.100.0/24"), at) || tab.Allowed(p, at.Add(2*time.Hour)) {
		t.Error("Allowed is true for a different prefix or an expired allow")
	}
}

// BenchmarkListAll pages through a million entries, as mxshieldctl does. After a restart, they may be stored either
// oldest first or newest first.
func BenchmarkListAll(b *testing.B) {
	const n = 1 << 20
	upwards := newFilledTable(b, new(discardSink), n)
	all, _ := upwards.List(Query{}, t0)
	downwards := New(Options{Origin: "mx1"})
	for i := range all {
		if _, err := downwards.Load(all[i].Entry); err != nil {
			b.Fatal(err)
		}
	}
	all = nil
	for name, tab := range map[string]*Table{"oldest first": upwards, "newest first": downwards} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				q := Query{Limit: 10_000}
				got := 0
				for {
					rows, total := tab.List(q, t0)
					got += len(rows)
					if total <= len(rows) {
						break
					}
					q.After = rows[len(rows)-1].Cursor()
				}
				if got != n {
					b.Fatalf("%d entries", got)
				}
			}
		})
	}
}
