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

// parts reads a list in parts. It writes and parses each place in between.
func parts(t *testing.T, tab *Table, q Query, now time.Time) (all []Listed) {
	t.Helper()
	for {
		rows, total := tab.List(q, now)
		if all = append(all, rows...); total <= len(rows) {
			return all
		}
		if len(rows) == 0 {
			t.Fatalf("%d more, and none of them", total)
		}
		b, err := json.Marshal(rows[len(rows)-1].Place())
		if err = errors.Join(err, json.Unmarshal(b, &q.After)); err != nil {
			t.Fatal(err)
		}
	}
}

// TestListInParts: together, the parts have all entries, also if entries have the same stamp, and where the feeds begin.
func TestListInParts(t *testing.T) {
	tab, _ := newTable(t)
	for i := range 300 {
		e := auto("198.18.0.1", Dictionary, time.Hour, t0)
		e.Prefix = v4(i * 7 % 300)
		apply(t, tab, e, t0)
		e.Origin, e.Stamp, e.Epoch, e.Seq = "mx2", StampAt(t0), 1, uint64(i+1) // all have the same stamp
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
	for _, q := range []Query{{}, {Cause: Feed}, {Within: pfx("203.0.0.0/19")}, {Within: pfx("203.0.7.97")}, {Origin: "mx2"}, {Within: pfx("0.0.0.0/0")}} {
		whole, total := tab.List(q, t0)
		if len(whole) == 0 || total != len(whole) {
			t.Errorf("%+v: %d of %d", q, len(whole), total)
		}
		for _, q.Limit = range []int{1, 7, 50, 100, 299, 1000} {
			if got := parts(t, tab, q, t0); !reflect.DeepEqual(got, whole) {
				t.Errorf("%+v: %d entries in parts, %d in one", q, len(got), len(whole))
			}
		}
	}
}

// TestListOfAnyOrder: the order in which the entries came into the table does not matter.
func TestListOfAnyOrder(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	want, _ := fill(t, nil, 2000).List(Query{}, t0)
	for range 5 {
		tab := New(Options{Origin: "mx1"})
		for _, i := range r.Perm(len(want)) {
			if _, err := tab.Load(want[i].Entry); err != nil {
				t.Fatal(err)
			}
		}
		for _, limit := range []int{10, 100, 900} {
			if got := parts(t, tab, Query{Limit: limit}, t0); !reflect.DeepEqual(got, want) {
				t.Errorf("in parts of %d: %d entries, want %d in their order", limit, len(got), len(want))
			}
		}
	}
}

// TestAllowedByHand: an allow that a manual block overrides still exists, and can be taken back.
func TestAllowedByHand(t *testing.T) {
	tab, _ := newTable(t)
	p, at := pfx("198.51.100.7"), t0
	for _, step := range []struct {
		kind Kind
		want bool
	}{{Allow, true}, {Block, true}, {Disallow, false}, {Allow, true}} {
		at = at.Add(time.Second)
		e := Entry{Prefix: p, Kind: step.kind, Until: at.Add(time.Hour)}
		if step.kind == Block {
			e.Cause, e.Scope = Manual, ScopeAll
		}
		apply(t, tab, e, at)
		if got := tab.Allowed(p, at); got != step.want {
			t.Errorf("after %s: %v", step.kind, got)
		}
	}
	if tab.Allowed(pfx("198.51.100.0/24"), at) || tab.Allowed(p, at.Add(2*time.Hour)) {
		t.Error("another prefix, or after its time")
	}
}

// BenchmarkListAll reads a million entries in parts, as mxshieldctl does. After a start they may stand in the table in either order.
func BenchmarkListAll(b *testing.B) {
	const n = 1 << 20
	upwards := fill(b, new(drain), n)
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
				q, got := Query{Limit: 10_000}, 0
				for {
					rows, total := tab.List(q, t0)
					if got += len(rows); total <= len(rows) {
						break
					}
					q.After = rows[len(rows)-1].Place()
				}
				if got != n {
					b.Fatalf("%d entries", got)
				}
			}
		})
	}
}
