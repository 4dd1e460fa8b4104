package block

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// follower does what Change says: it keeps the last Change of each prefix, and begins anew at WatchAll.
type follower struct {
	place string
	knows map[netip.Prefix]Change
	lines []string
	alls  int // how often it began anew
}

func (f *follower) read(t *Table, most int, now time.Time) {
	for f.readSome(t, most, now) {
	}
}

func (f *follower) readSome(t *Table, most int, now time.Time) (more bool) {
	list, place, _ := t.Watch(f.place, most, now)
	for _, c := range list {
		line := string(c.What)
		switch c.What {
		case WatchAll:
			f.alls++
			f.knows = map[netip.Prefix]Change{}
		case WatchNow:
		case WatchFeed:
			line += fmt.Sprintf(" %s %d", c.Feed.Name, c.Feed.Prefixes)
		case WatchClear:
			delete(f.knows, c.Entry.Prefix)
			line += " " + c.Entry.Prefix.String()
		default:
			f.knows[c.Entry.Prefix] = c
			line += " " + c.Entry.Prefix.String()
		}
		f.lines = append(f.lines, line)
	}
	more, f.place = place != f.place, place
	return more
}

// drops returns what a firewall does that knows only what the follower does: an allow opens what the blocks around it close.
func (f *follower) drops(a netip.Addr, now time.Time) Scope {
	closed := ScopeNone
	for bits := range 33 {
		p, _ := a.Prefix(bits)
		switch c := f.knows[p]; {
		case !c.Entry.Until.IsZero() && !c.Entry.Until.After(now):
		case c.What == WatchAllow:
			closed = ScopeNone
		case c.What == WatchBlock:
			closed |= c.Entry.Scope
		}
	}
	return closed
}

func TestWatch(t *testing.T) {
	x, f, now := New(Options{Origin: "mx1"}), &follower{}, t0
	do := func(want string, what func()) {
		t.Helper()
		what()
		x.Expire(now)
		f.lines = nil
		f.read(x, 100, now)
		if got := fmt.Sprint(f.lines); got != "["+want+"]" {
			t.Errorf("got %s, want [%s]", got, want)
		}
	}
	must := func(e Entry) func() {
		return func() {
			t.Helper()
			if _, err := x.Apply(e, now); err != nil {
				t.Fatal(err)
			}
		}
	}
	clear := func(p string) Entry { return Entry{Prefix: pfx(p), Kind: Clear, Until: now.Add(time.Hour)} }
	must(auto("198.18.0.9", Dictionary, 2*time.Minute, now))()
	do("all block 198.18.0.9/32 now", func() {})
	do("", func() {})
	do("block 198.18.0.1/32 now", must(auto("198.18.0.1", Dictionary, time.Hour, now)))
	do("block 198.18.0.1/32 now", must(auto("198.18.0.1", Dictionary, 2*time.Hour, now))) // it lasts longer
	do("clear 198.18.0.1/32 now", must(clear("198.18.0.1")))
	do("clear 198.18.0.2/32 now", must(clear("198.18.0.2"))) // a person says that it is good
	do("clear 198.18.0.9/32 now", func() { now = now.Add(3 * time.Minute) })
	do("block 198.18.1.0/24 now", must(manual("198.18.1.0/24", time.Time{})))
	do("allow 198.18.1.7/32 now", must(clear("198.18.1.7"))) // it passes, and the block around it stays
	do("allow 198.18.1.8/32 now", must(Entry{Prefix: pfx("198.18.1.8"), Kind: Allow}))
	do("clear 198.18.1.0/24 clear 198.18.1.7/32 now", must(clear("198.18.1.0/24")))
	do("clear 198.18.1.8/32 now", must(Entry{Prefix: pfx("198.18.1.8"), Kind: Disallow}))
	do("feed drop 2 now", func() {
		var l Prefixes
		l.Add(pfx("198.18.8.0/24"))
		l.Add(pfx("198.18.9.0/24"))
		if _, err := x.SetFeed(FeedList{Name: "drop", List: l}, now); err != nil {
			t.Fatal(err)
		}
	})
	do("feed drop 0 now", func() {
		if _, err := x.RemoveFeed("drop", now); err != nil {
			t.Fatal(err)
		}
	})
	_, _, more := x.Watch(f.place, 100, now)
	must(auto("198.18.0.5", Dictionary, time.Hour, now))()
	select {
	case <-more:
	default:
		t.Error("nobody was told of a block")
	}
	now = now.Add(2 * time.Hour) // nobody has watched for long
	do("all now", func() {})
}

// TestWatchKnowsAll: whatever happens, and however slowly somebody reads, he knows all blocks in force, and a firewall that he feeds lets
// pass what the kernel lets pass.
func TestWatchKnowsAll(t *testing.T) {
	for seed := range uint64(40) {
		r := rand.New(rand.NewPCG(seed, 1))
		s, now := newLPM(), t0
		x, f := New(Options{Origin: "mx1", Sink: s}), &follower{}
		prefix := func() netip.Prefix {
			a := netip.AddrFrom4([4]byte{198, 18, byte(r.IntN(3)), byte(r.IntN(6))})
			p, _ := a.Prefix([]int{32, 32, 32, 32, 30, 24, 22}[r.IntN(7)])
			return p
		}
		for step := range 400 {
			p := prefix()
			switch end := now.Add(time.Duration(r.IntN(3600)) * time.Second); r.IntN(12) {
			case 0, 1, 2, 3:
				_, _ = x.Apply(Entry{Prefix: p, Kind: Block, Cause: Dictionary, Scope: ScopeMX, Until: end}, now)
			case 4:
				_, _ = x.Apply(Entry{Prefix: p, Kind: Block, Cause: AuthBrute, Scope: ScopeAll, Until: end}, now)
			case 5:
				_, _ = x.Apply(Entry{Prefix: p, Kind: Block, Cause: Manual, Scope: ScopeAll, Until: end}, now)
			case 6:
				_, _ = x.Apply(Entry{Prefix: p, Kind: Clear, Until: end}, now)
			case 7:
				_, _ = x.Apply(Entry{Prefix: p, Kind: Allow, Until: end}, now)
			case 8:
				_, _ = x.Apply(Entry{Prefix: p, Kind: Disallow}, now)
			case 9:
				_ = x.SetNever([]Never{{Prefix: p, Rule: "config", Config: true}, {Prefix: prefix(), Rule: "spf:example.org", Sender: true}}, now)
			case 10:
				_, _ = x.Merge(Entry{Origin: "mx2", Prefix: p, Kind: Block, Cause: Dictionary, Scope: ScopeMX, Since: now, Until: end, Stamp: StampAt(now), Seq: uint64(step + 1)}, now)
			case 11:
				now = now.Add(time.Duration(r.IntN(600)) * time.Second)
				x.Expire(now)
			}
			if r.IntN(10) == 0 {
				f.readSome(x, 1+r.IntN(20), now) // a part of what there is
			}
		}
		x.Expire(now)
		f.read(x, 7, now)
		want := map[netip.Prefix]bool{}
		list, _ := x.List(Query{}, now)
		for _, e := range list {
			want[e.Prefix] = true
		}
		got := map[netip.Prefix]bool{}
		for p, c := range f.knows {
			if c.What == WatchBlock {
				got[p] = true
			}
		}
		if !maps.Equal(got, want) {
			t.Errorf("seed %d: knows %v, want %v", seed, slices.Collect(maps.Keys(got)), slices.Collect(maps.Keys(want)))
		}
		for i := range 3 * 256 {
			a := netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
			if got, want := f.drops(a, now), s.scope(a, now); got != want {
				t.Errorf("seed %d: a firewall closes %s to %s, and the kernel %s; %+v", seed, got, a, want, x.Decide(pfx(a.String()), now))
				break
			}
		}
	}
}

// TestWatchForgets: who is too far behind begins anew.
func TestWatchForgets(t *testing.T) {
	x, f := New(Options{Origin: "mx1"}), &follower{}
	f.read(x, 100, t0)
	block := func(i int) {
		p := netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18 + byte(i>>16), byte(i >> 8), byte(i)}), 32)
		if _, err := x.Apply(Entry{Prefix: p, Kind: Block, Cause: Dictionary, Scope: ScopeMX, Until: t0.Add(time.Hour)}, t0); err != nil {
			t.Fatal(err)
		}
	}
	for i := range watchKeep {
		block(i)
	}
	if f.read(x, 1000, t0); f.alls != 1 || len(f.knows) != watchKeep {
		t.Errorf("began %d times, and knows %d", f.alls, len(f.knows))
	}
	for i := range 2*watchKeep + 1 {
		block(watchKeep + i)
	}
	if f.read(x, 1000, t0); f.alls != 2 || len(f.knows) != 3*watchKeep+1 {
		t.Errorf("began %d times, and knows %d", f.alls, len(f.knows))
	}
	for _, place := range []string{"x", "1.1", f.place + ".1.1", "1..", f.place + "0", "-1.1", ""} {
		if list, _, _ := x.Watch(place, 1, t0); len(list) == 0 || list[0].What != WatchAll {
			t.Errorf("%q is taken for a place", place)
		}
	}
}

func TestPauseWatch(t *testing.T) {
	now := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	table, f := New(Options{Origin: "mx1"}), &follower{}
	block := func(p string) {
		t.Helper()
		if _, err := table.Apply(Entry{Prefix: netip.MustParsePrefix(p), Kind: Block, Cause: Manual, Scope: ScopeAll}, now); err != nil {
			t.Fatal(err)
		}
	}
	// change calls do while the follower waits, and checks that it is woken and then knows want blocks.
	change := func(want int, do func()) {
		t.Helper()
		_, _, more := table.Watch(f.place, 10, now)
		do()
		select {
		case <-more:
		default:
			t.Error("the watcher was not woken")
		}
		if f.read(table, 10, now); len(f.knows) != want {
			t.Errorf("the watcher knows %d blocks, want %d: %q", len(f.knows), want, f.lines)
		}
	}
	f.read(table, 10, now)
	change(1, func() { block("192.0.2.1/32") })
	beforePause := f.place
	change(0, func() { table.PauseWatch(true) })
	block("192.0.2.2/32")
	table.PauseWatch(true)
	if list, _, _ := table.Watch(f.place, 10, now); len(list) > 0 {
		t.Errorf("changes while paused: %+v", list)
	}
	change(2, func() { table.PauseWatch(false) })
	if list, _, _ := table.Watch(beforePause, 10, now); len(list) == 0 || list[0].What != WatchAll {
		t.Errorf("a watcher that missed the pause does not get the full set: %+v", list)
	}
}
