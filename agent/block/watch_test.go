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

// watchClient consumes Watch as documented for Change: it keeps the last Change for each prefix and resets its state at
// WatchAll.
type watchClient struct {
	cursor string
	state  map[netip.Prefix]Change
	lines  []string
	resets int // number of WatchAll changes received
}

func (wc *watchClient) readAll(t *Table, limit int, now time.Time) {
	for wc.readBatch(t, limit, now) {
	}
}

func (wc *watchClient) readBatch(t *Table, limit int, now time.Time) (more bool) {
	list, place, _ := t.Watch(wc.cursor, limit, now)
	for _, c := range list {
		line := string(c.What)
		switch c.What {
		case WatchAll:
			wc.resets++
			wc.state = map[netip.Prefix]Change{}
		case WatchNow:
		case WatchFeed:
			line += fmt.Sprintf(" %s %d", c.Feed.Name, c.Feed.Prefixes)
		case WatchClear:
			delete(wc.state, c.Entry.Prefix)
			line += " " + c.Entry.Prefix.String()
		default:
			wc.state[c.Entry.Prefix] = c
			line += " " + c.Entry.Prefix.String()
		}
		wc.lines = append(wc.lines, line)
	}
	more = place != wc.cursor
	wc.cursor = place
	return more
}

// blockedScope returns the ports that a firewall fed by this client would close to a. An allow overrides the blocks
// that enclose it.
func (wc *watchClient) blockedScope(a netip.Addr, now time.Time) Scope {
	closed := ScopeNone
	for bits := range 33 {
		p, _ := a.Prefix(bits)
		switch c := wc.state[p]; {
		case !c.Entry.Until.IsZero() && !c.Entry.Until.After(now):
		case c.What == WatchAllow:
			closed = ScopeNone
		case c.What == WatchBlock:
			closed |= c.Entry.Scope
		}
	}
	return closed
}

func TestWatchReportsEachKindOfChange(t *testing.T) {
	x := New(Options{Origin: "mx1"})
	f := &watchClient{}
	now := t0
	do := func(want string, what func()) {
		t.Helper()
		what()
		x.Expire(now)
		f.lines = nil
		f.readAll(x, 100, now)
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
	clear := func(p string) Entry { return Entry{Prefix: mustPrefix(p), Kind: Clear, Until: now.Add(time.Hour)} }
	must(autoBlock("198.18.0.9", Dictionary, 2*time.Minute, now))()
	do("all block 198.18.0.9/32 now", func() {})
	do("", func() {})
	do("block 198.18.0.1/32 now", must(autoBlock("198.18.0.1", Dictionary, time.Hour, now)))
	do("block 198.18.0.1/32 now", must(autoBlock("198.18.0.1", Dictionary, 2*time.Hour, now))) // extends the block
	do("clear 198.18.0.1/32 now", must(clear("198.18.0.1")))
	do("clear 198.18.0.2/32 now", must(clear("198.18.0.2"))) // unblocks an unblocked address
	do("clear 198.18.0.9/32 now", func() { now = now.Add(3 * time.Minute) })
	do("block 198.18.1.0/24 now", must(manualBlock("198.18.1.0/24", time.Time{})))
	do("allow 198.18.1.7/32 now", must(clear("198.18.1.7"))) // creates an exception inside the /24 block
	do("allow 198.18.1.8/32 now", must(Entry{Prefix: mustPrefix("198.18.1.8"), Kind: Allow}))
	do("clear 198.18.1.0/24 clear 198.18.1.7/32 now", must(clear("198.18.1.0/24")))
	do("clear 198.18.1.8/32 now", must(Entry{Prefix: mustPrefix("198.18.1.8"), Kind: Disallow}))
	do("feed drop 2 now", func() {
		var l Prefixes
		l.Add(mustPrefix("198.18.8.0/24"))
		l.Add(mustPrefix("198.18.9.0/24"))
		if _, err := x.SetFeed(FeedList{Name: "drop", List: l}, now); err != nil {
			t.Fatal(err)
		}
	})
	do("feed drop 0 now", func() {
		if _, err := x.RemoveFeed("drop", now); err != nil {
			t.Fatal(err)
		}
	})
	_, _, more := x.Watch(f.cursor, 100, now)
	must(autoBlock("198.18.0.5", Dictionary, time.Hour, now))()
	select {
	case <-more:
	default:
		t.Error("the watcher was not woken by a new block")
	}
	now = now.Add(2 * time.Hour) // exceed the idle timeout
	do("all now", func() {})
}

// TestWatcherStateMatchesKernel applies random changes while a watcher reads slowly. The watcher must end up with all
// active blocks, and a firewall that it feeds must pass the same addresses as the kernel.
func TestWatcherStateMatchesKernel(t *testing.T) {
	for seed := range uint64(40) {
		r := rand.New(rand.NewPCG(seed, 1))
		s := newFakeSink()
		now := t0
		x := New(Options{Origin: "mx1", Sink: s})
		f := &watchClient{}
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
				_, _ = x.Merge(Entry{
					Origin: "mx2",
					Prefix: p,
					Kind:   Block,
					Cause:  Dictionary,
					Scope:  ScopeMX,
					Since:  now,
					Until:  end,
					Stamp:  StampAt(now),
					Seq:    uint64(step + 1),
				}, now)
			case 11:
				now = now.Add(time.Duration(r.IntN(600)) * time.Second)
				x.Expire(now)
			}
			if r.IntN(10) == 0 {
				f.readBatch(x, 1+r.IntN(20), now) // read only some of the pending changes
			}
		}
		x.Expire(now)
		f.readAll(x, 7, now)
		want := map[netip.Prefix]bool{}
		list, _ := x.List(Query{}, now)
		for _, e := range list {
			want[e.Prefix] = true
		}
		got := map[netip.Prefix]bool{}
		for p, c := range f.state {
			if c.What == WatchBlock {
				got[p] = true
			}
		}
		if !maps.Equal(got, want) {
			t.Errorf("seed %d: the watcher has %v, want %v", seed, slices.Collect(maps.Keys(got)), slices.Collect(maps.Keys(want)))
		}
		for i := range 3 * 256 {
			a := netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
			if got, want := f.blockedScope(a, now), s.scope(a, now); got != want {
				t.Errorf("seed %d: a firewall closes %s to %s, and the kernel %s; %+v", seed, got, a, want, x.Decide(mustPrefix(a.String()), now))
				break
			}
		}
	}
}

func TestLaggingWatcherRestartsFromSnapshot(t *testing.T) {
	x := New(Options{Origin: "mx1"})
	f := &watchClient{}
	f.readAll(x, 100, t0)
	block := func(i int) {
		p := netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18 + byte(i>>16), byte(i >> 8), byte(i)}), 32)
		if _, err := x.Apply(Entry{Prefix: p, Kind: Block, Cause: Dictionary, Scope: ScopeMX, Until: t0.Add(time.Hour)}, t0); err != nil {
			t.Fatal(err)
		}
	}
	for i := range minRetainedChanges {
		block(i)
	}
	f.readAll(x, 1000, t0)
	if f.resets != 1 || len(f.state) != minRetainedChanges {
		t.Errorf("the watcher was reset %d times and has %d blocks", f.resets, len(f.state))
	}
	for i := range 2*minRetainedChanges + 1 {
		block(minRetainedChanges + i)
	}
	f.readAll(x, 1000, t0)
	if f.resets != 2 || len(f.state) != 3*minRetainedChanges+1 {
		t.Errorf("the watcher was reset %d times and has %d blocks", f.resets, len(f.state))
	}
	for _, place := range []string{"x", "1.1", f.cursor + ".1.1", "1..", f.cursor + "0", "-1.1", ""} {
		if list, _, _ := x.Watch(place, 1, t0); len(list) == 0 || list[0].What != WatchAll {
			t.Errorf("%q was accepted as a cursor", place)
		}
	}
}

func TestPausedWatchReportsEmptySet(t *testing.T) {
	now := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	table := New(Options{Origin: "mx1"})
	f := &watchClient{}
	block := func(p string) {
		t.Helper()
		if _, err := table.Apply(Entry{Prefix: netip.MustParsePrefix(p), Kind: Block, Cause: Manual, Scope: ScopeAll}, now); err != nil {
			t.Fatal(err)
		}
	}
	// change calls do while the client is waiting, and checks that the client is woken and then has want blocks.
	change := func(want int, do func()) {
		t.Helper()
		_, _, more := table.Watch(f.cursor, 10, now)
		do()
		select {
		case <-more:
		default:
			t.Error("the watcher was not woken")
		}
		f.readAll(table, 10, now)
		if len(f.state) != want {
			t.Errorf("the watcher has %d blocks, want %d: %q", len(f.state), want, f.lines)
		}
	}
	f.readAll(table, 10, now)
	change(1, func() { block("192.0.2.1/32") })
	beforePause := f.cursor
	change(0, func() { table.PauseWatch(true) })
	block("192.0.2.2/32")
	table.PauseWatch(true)
	if list, _, _ := table.Watch(f.cursor, 10, now); len(list) > 0 {
		t.Errorf("changes while paused: %+v", list)
	}
	change(2, func() { table.PauseWatch(false) })
	if list, _, _ := table.Watch(beforePause, 10, now); len(list) == 0 || list[0].What != WatchAll {
		t.Errorf("a watcher that missed the pause does not get the full set: %+v", list)
	}
}
