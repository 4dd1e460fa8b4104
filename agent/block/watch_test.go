package block

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// batchLimit is the number of changes that a test requests in one call of Watch.
const batchLimit = 100

// watchClient consumes Watch as documented for Change: it keeps the last Change for each prefix and resets its state at
// WatchAll.
type watchClient struct {
	cursor string
	state  map[netip.Prefix]Change
	lines  []string
	resets int // number of WatchAll changes received
}

func (wc *watchClient) readAll(tab *Table, limit int, now time.Time) {
	for wc.readBatch(tab, limit, now) {
	}
}

// readBatch calls Watch once, and reports whether the cursor has advanced.
func (wc *watchClient) readBatch(tab *Table, limit int, now time.Time) (more bool) {
	list, next, _ := tab.Watch(wc.cursor, limit, now)
	for _, c := range list {
		line := string(c.What)
		switch c.What {
		case WatchAll:
			wc.resets++
			wc.state = map[netip.Prefix]Change{}
			// This marks the end of the pending changes.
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

	more = next != wc.cursor
	wc.cursor = next
	return more
}

// blockedScope returns the ports that a firewall fed by this client would close to addr. An allow overrides the blocks
// that enclose it.
func (wc *watchClient) blockedScope(addr netip.Addr, now time.Time) Scope {
	closed := ScopeNone
	for bits := range addr.BitLen() + 1 { // from the widest prefix to the narrowest
		p, _ := addr.Prefix(bits)
		switch c := wc.state[p]; {
		case !c.Entry.Until.IsZero() && !c.Entry.Until.After(now):
			// The entry has expired.
		case c.What == WatchAllow:
			closed = ScopeNone
		case c.What == WatchBlock:
			closed |= c.Entry.Scope
		}
	}
	return closed
}

// wantChanges lists what the watcher receives: "all" begins a snapshot, and "now" says that the watcher has caught up.
func TestWatchReportsEachKindOfChange(t *testing.T) {
	tab := New(Options{Origin: "mx1"})
	client := &watchClient{}
	now := t0
	wantChanges := func(want string) {
		t.Helper()
		tab.Expire(now)
		client.lines = nil
		client.readAll(tab, batchLimit, now)
		if got := strings.Join(client.lines, " "); got != want {
			t.Errorf("the watcher received %q, want %q", got, want)
		}
	}
	unblock := func(p string) {
		t.Helper()
		mustApply(t, tab, manualUnblock(p, now.Add(time.Hour)), now)
	}

	// A new watcher receives a snapshot, and then nothing.
	mustApply(t, tab, autoBlock("198.18.0.9", Dictionary, 2*time.Minute, now), now)
	wantChanges("all block 198.18.0.9/32 now")
	wantChanges("")

	// A block is added, extended and cancelled.
	mustApply(t, tab, autoBlock("198.18.0.1", Dictionary, time.Hour, now), now)
	wantChanges("block 198.18.0.1/32 now")
	mustApply(t, tab, autoBlock("198.18.0.1", Dictionary, 2*time.Hour, now), now)
	wantChanges("block 198.18.0.1/32 now")
	unblock("198.18.0.1")
	wantChanges("clear 198.18.0.1/32 now")

	// An address without a block is unblocked, and the first block expires.
	unblock("198.18.0.2")
	wantChanges("clear 198.18.0.2/32 now")
	now = now.Add(3 * time.Minute)
	wantChanges("clear 198.18.0.9/32 now")

	// An unblock and an allow create exceptions inside a network.
	mustApply(t, tab, manualBlock("198.18.1.0/24", forever), now)
	wantChanges("block 198.18.1.0/24 now")
	unblock("198.18.1.7")
	wantChanges("allow 198.18.1.7/32 now")
	mustApply(t, tab, Entry{Prefix: mustPrefix("198.18.1.8"), Kind: Allow}, now)
	wantChanges("allow 198.18.1.8/32 now")

	// The first exception ends with the block around it, and the second with its allow.
	unblock("198.18.1.0/24")
	wantChanges("clear 198.18.1.0/24 clear 198.18.1.7/32 now")
	mustApply(t, tab, Entry{Prefix: mustPrefix("198.18.1.8"), Kind: Disallow}, now)
	wantChanges("clear 198.18.1.8/32 now")

	// A feed is loaded and removed.
	feed := FeedList{Name: "drop"}
	mustAdd(t, &feed.List, mustPrefix("198.18.8.0/24"))
	mustAdd(t, &feed.List, mustPrefix("198.18.9.0/24"))
	mustSetFeed(t, tab, feed, now)
	wantChanges("feed drop 2 now")
	if _, err := tab.RemoveFeed("drop", now); err != nil {
		t.Fatal(err)
	}
	wantChanges("feed drop 0 now")

	// A change wakes a waiting watcher.
	_, _, more := tab.Watch(client.cursor, batchLimit, now)
	mustApply(t, tab, autoBlock("198.18.0.5", Dictionary, time.Hour, now), now)
	wantWoken(t, more)

	// After the idle timeout of an hour, the watcher starts over.
	now = now.Add(2 * time.Hour)
	wantChanges("all now")
}

// wantWoken checks that a channel from Watch has been closed.
func wantWoken(t *testing.T, more <-chan struct{}) {
	t.Helper()
	select {
	case <-more:
	default:
		t.Error("the watcher is still waiting, want it woken by the change")
	}
}

// wantStartOver checks that Watch does not resume at the given cursor.
func wantStartOver(t *testing.T, tab *Table, cursor string) {
	t.Helper()
	if list, _, _ := tab.Watch(cursor, batchLimit, t0); len(list) == 0 || list[0].What != WatchAll {
		t.Errorf("Watch(%q) = %+v, want WatchAll first", cursor, list)
	}
}

// randomWatchedPrefix returns one of a few overlapping prefixes in 198.18.0.0/22.
func randomWatchedPrefix(rng *rand.Rand) netip.Prefix {
	addr := netip.AddrFrom4([4]byte{198, 18, byte(rng.IntN(3)), byte(rng.IntN(6))})
	lengths := []int{32, 32, 32, 32, 30, 24, 22}
	bits := lengths[rng.IntN(len(lengths))]
	return netip.PrefixFrom(addr, bits).Masked()
}

// randomChanges are the changes that makeRandomChange chooses from. The repeated one is more likely.
var randomChanges = []string{
	"block", "block", "block", "block", "brute-force block", "manual block", "unblock", "allow", "disallow",
	"never-block rules", "peer block", "time passes",
}

// makeRandomChange changes tab, or lets time pass, and returns the new time. It ignores errors, because the table
// rejects some of the entries. seq is the sequence number for an entry of a peer.
func makeRandomChange(rng *rand.Rand, tab *Table, seq uint64, now time.Time) time.Time {
	p := randomWatchedPrefix(rng)
	end := now.Add(time.Duration(rng.IntN(3600)) * time.Second)
	block := func(cause Cause) Entry {
		return Entry{Prefix: p, Kind: Block, Cause: cause, Scope: cause.Scope(), Until: end}
	}

	switch randomChanges[rng.IntN(len(randomChanges))] {
	case "block":
		_, _ = tab.Apply(block(Dictionary), now)
	case "brute-force block":
		_, _ = tab.Apply(block(AuthBrute), now)
	case "manual block":
		_, _ = tab.Apply(block(Manual), now)
	case "unblock":
		_, _ = tab.Apply(Entry{Prefix: p, Kind: Clear, Until: end}, now)
	case "allow":
		_, _ = tab.Apply(Entry{Prefix: p, Kind: Allow, Until: end}, now)
	case "disallow":
		_, _ = tab.Apply(Entry{Prefix: p, Kind: Disallow}, now)
	case "never-block rules":
		_ = tab.SetNever([]Never{
			{Prefix: p, Rule: "config", Config: true},
			{Prefix: randomWatchedPrefix(rng), Rule: "spf:example.org", Sender: true},
		}, now)
	case "peer block":
		e := createdBy(block(Dictionary), "mx2", now)
		e.Seq = seq
		_, _ = tab.Merge(e, now)
	case "time passes":
		now = now.Add(time.Duration(rng.IntN(600)) * time.Second)
		tab.Expire(now)
	}
	return now
}

// TestWatcherStateMatchesKernel applies random changes while a watcher reads slowly. The watcher must end up with all
// active blocks, and a firewall that it feeds must pass the same addresses as the kernel.
func TestWatcherStateMatchesKernel(t *testing.T) {
	for seed := range uint64(40) {
		rng := rand.New(rand.NewPCG(seed, 1))
		sink := newFakeSink()
		tab := New(Options{Origin: "mx1", Sink: sink})
		client := &watchClient{}

		now := t0
		for step := range uint64(400) {
			now = makeRandomChange(rng, tab, step+1, now)
			if rng.IntN(10) == 0 {
				client.readBatch(tab, 1+rng.IntN(20), now) // read only some of the pending changes
			}
		}
		tab.Expire(now)
		client.readAll(tab, 7, now) // in small batches

		want := map[netip.Prefix]bool{}
		rows, _ := tab.List(Query{}, now)
		for _, row := range rows {
			want[row.Prefix] = true
		}
		got := map[netip.Prefix]bool{}
		for p, change := range client.state {
			if change.What == WatchBlock {
				got[p] = true
			}
		}
		wantEqual(t, fmt.Sprintf("seed %d: blocks of the watcher", seed), got, want)

		for i := range 3 * 256 { // 198.18.0.0 to 198.18.2.255
			p := nthIPv4(i)
			got := client.blockedScope(p.Addr(), now)
			want := sink.scope(p.Addr(), now)
			if got != want {
				t.Errorf("seed %d: a firewall closes %s to %s, want %s like the kernel; decision %+v",
					seed, got, p, want, tab.Decide(p, now))
				break
			}
		}
	}
}

func TestLaggingWatcherRestartsFromSnapshot(t *testing.T) {
	tab := New(Options{Origin: "mx1"})
	client := &watchClient{}
	client.readAll(tab, batchLimit, t0)

	blocked := 0
	addBlocks := func(n int) {
		for range n {
			mustApply(t, tab, blockOfNthIPv4(blocked, time.Hour, t0), t0)
			blocked++
		}
	}

	// The table retains this many changes.
	addBlocks(minRetainedChanges)
	client.readAll(tab, 1000, t0)
	wantEqual(t, "snapshots received", client.resets, 1)
	wantEqual(t, "blocks of the watcher", len(client.state), blocked)

	// It does not retain more than twice as many.
	addBlocks(2*minRetainedChanges + 1)
	client.readAll(tab, 1000, t0)
	wantEqual(t, "snapshots received", client.resets, 2)
	wantEqual(t, "blocks of the watcher", len(client.state), blocked)

	// A malformed cursor, or one from the future, also causes a snapshot.
	for _, invalid := range []string{"x", "1.1", client.cursor + ".1.1", "1..", client.cursor + "0", "-1.1", ""} {
		wantStartOver(t, tab, invalid)
	}
}

// wait returns the channel on which the client would wait for the next change.
func (wc *watchClient) wait(tab *Table) <-chan struct{} {
	_, _, more := tab.Watch(wc.cursor, batchLimit, t0)
	return more
}

// wantBlockCount reads all pending changes, and checks how many blocks the client then has.
func (wc *watchClient) wantBlockCount(t *testing.T, tab *Table, want int) {
	t.Helper()
	wc.readAll(tab, batchLimit, t0)
	if len(wc.state) != want {
		t.Errorf("the watcher has %d blocks, want %d: %q", len(wc.state), want, wc.lines)
	}
}

func TestPausedWatchReportsEmptySet(t *testing.T) {
	tab := New(Options{Origin: "mx1"})
	client := &watchClient{}
	client.readAll(tab, batchLimit, t0)

	more := client.wait(tab)
	mustApply(t, tab, manualBlock("192.0.2.1", forever), t0)
	wantWoken(t, more)
	client.wantBlockCount(t, tab, 1)
	beforePause := client.cursor

	// The pause withdraws the block.
	more = client.wait(tab)
	tab.PauseWatch(true)
	wantWoken(t, more)
	client.wantBlockCount(t, tab, 0)

	// Neither a block nor a second pause is reported.
	mustApply(t, tab, manualBlock("192.0.2.2", forever), t0)
	tab.PauseWatch(true)
	changes, _, _ := tab.Watch(client.cursor, batchLimit, t0)
	wantEqual(t, "changes while paused", changes, nil)

	// All blocks are reported afterwards, also to a watcher that missed the pause.
	more = client.wait(tab)
	tab.PauseWatch(false)
	wantWoken(t, more)
	client.wantBlockCount(t, tab, 2)
	wantStartOver(t, tab, beforePause)
}
