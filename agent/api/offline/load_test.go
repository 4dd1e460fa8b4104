package offline

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/bpf"
)

// randomPrefix returns an address or a network from small ranges, so that many of the results overlap.
func randomPrefix(random *rand.Rand, networkShare float64) netip.Prefix {
	network, host := random.IntN(24), 1+random.IntN(6)
	var text string
	var lengths []int // the first is that of one client
	switch random.IntN(8) {
	case 0:
		text, lengths = fmt.Sprintf("64:ff9b::198.18.%d.%d", network, host), []int{128}
	case 1, 2, 3:
		text, lengths = fmt.Sprintf("2001:db8:%x:%x::%x", network, host, host%2), []int{64, 128, 62, 48}
	default:
		text, lengths = fmt.Sprintf("198.18.%d.%d", network, host), []int{32, 30, 24, 23}
	}

	bits := lengths[0]
	if random.Float64() < networkShare {
		bits = lengths[random.IntN(len(lengths))]
	}
	return netip.PrefixFrom(netip.MustParseAddr(text), bits).Masked()
}

// randomEntries returns entries of every kind from this node and a peer, made during the hour before now.
func randomEntries(random *rand.Rand, now time.Time) (entries []block.Entry) {
	const count = 500
	for i := range count {
		at := now.Add(time.Duration(i-count) * 5 * time.Second)
		e := block.Entry{
			Origin: []string{"mx1", "mx2"}[random.IntN(2)],
			Prefix: randomPrefix(random, 0.15),
			Kind:   block.Block,
			Since:  at,
			Until:  now.Add(time.Duration(2*random.IntN(6)-1) * time.Hour),
			Stamp:  block.StampAt(at),
			Seq:    uint64(i + 1),
		}
		switch n := random.IntN(20); {
		case i == 50:
			e.Origin, e.Kind, e.Target, e.Prefix, e.Until = "mx1", block.OriginClear, "mx2", netip.Prefix{}, time.Time{}
		case n < 2:
			e.Kind = block.Clear
		case n < 4:
			e.Kind, e.Cause = block.Allow, block.Manual
		case n < 8:
			e.Cause, e.Scope = block.Manual, []block.Scope{block.ScopeMX, block.ScopeAll}[n%2]
		default:
			e.Cause, e.Scope = block.Dictionary, block.ScopeMX
		}
		entries = append(entries, e)
	}
	return entries
}

// commitEntries creates a state directory of the node mx1, and returns it with the open state file.
func commitEntries(t *testing.T, entries []block.Entry) (string, *store.Store) {
	t.Helper()
	dir := t.TempDir()
	state, _, err := store.Open(filepath.Join(dir, StateFile), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { state.Close() })
	if _, err := state.SetNode("mx1"); err != nil {
		t.Fatal(err)
	}
	if err := state.Commit(&store.Batch{Entries: entries}); err != nil {
		t.Fatal(err)
	}
	return dir, state
}

// newRandomHost creates the state file, a feed and the BPF maps of a stopped agent. The maps also have unsaved blocks.
func newRandomHost(t *testing.T, seed uint64, pins string, now time.Time) (dir string) {
	t.Helper()
	random := rand.New(rand.NewPCG(seed, 1))
	entries := randomEntries(random, now)
	dir, _ = commitEntries(t, entries)

	feed := block.FeedList{Name: "drop", Since: now.Add(-20 * time.Minute)}
	for range 20 {
		if err := feed.List.Add(randomPrefix(random, 0.3)); err != nil {
			t.Fatal(err)
		}
	}
	if err := store.WriteFeed(filepath.Join(dir, store.FeedDir, feed.Name+store.FeedSuffix), &feed); err != nil {
		t.Fatal(err)
	}

	shield, err := bpf.Open(bpf.Options{Pins: pins, Interfaces: []string{"none"}, MaxExact: 1000, MaxCIDRs: 1000})
	if err != nil {
		t.Fatal("BPF is unavailable:", err)
	}
	defer shield.Close()

	table := block.New(block.Options{Origin: "mx1", Sink: shield})
	for _, e := range entries {
		_, _ = table.Load(e) // some automatic blocks are too wide
	}
	if err := table.LoadFeed(feed); err != nil {
		t.Fatal(err)
	}
	noRules := func(func(block.Enforced) bool) error { return nil }
	if _, err := table.ResyncEach(noRules, now, false); err != nil {
		t.Fatal(err)
	}

	for range 60 {
		if p := randomPrefix(random, 0.3); table.Decide(p, now).Rule == block.RuleNone {
			if err := shield.Set(p, bpf.ScopeMX, time.Time{}); err != nil {
				t.Fatal(err)
			}
		}
	}
	return dir
}

// activeRules returns the scope of each unexpired rule in the BPF maps.
func activeRules(t *testing.T, a *Agent) map[netip.Prefix]uint8 {
	t.Helper()
	rules := map[netip.Prefix]uint8{}
	err := a.kernel.maps.Each(func(r bpf.Rule) bool {
		if !isExpired(r.Until, time.Now().Add(time.Minute)) {
			rules[r.Prefix] = r.Scope
		}
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return rules
}

// runRandomRequest makes one request, and returns its name and its outcome.
func runRandomRequest(a *Agent, random *rand.Rand) []any {
	p := randomPrefix(random, 0.4)
	outcome := func(result any, err error) []any { return []any{p, result, fmt.Sprint(err)} }
	switch random.IntN(8) {
	case 0, 1:
		return append(outcome(a.Unblock("", []netip.Prefix{p, randomPrefix(random, 0)}, time.Hour, "")), "unblock")
	case 2:
		return append(outcome(a.Allow("", p, time.Hour, false, "")), "allow")
	case 3:
		return append(outcome(a.Disallow("", p)), "disallow")
	case 4:
		return append(outcome(a.BlockMX("", p, time.Hour, false, "")), "block")
	case 5:
		_, total := a.Inside(p, 5)
		return []any{p, total, a.ExemptInside(p), a.Decide(p), "inside"}
	}
	return append(outcome(a.Why(p)), "why")
}

// provisionalFields matches what the agent assigns again when it applies a queued change, and the times that come from
// the kernel's clock.
var provisionalFields = regexp.MustCompile(`"(stamp|seq)":[^,}]*|\d\d:\d\d(:\d\d(\.\d+)?)?`)

// TestPartialTablesActLikeWholeTable runs the same random commands on two equal hosts, of which one always loads
// everything. The answers and the BPF maps must be the same.
func TestPartialTablesActLikeWholeTable(t *testing.T) {
	bpfDir := mountBPFFS(t)
	for seed := range uint64(2) {
		now := time.Now().Truncate(time.Second)
		var dirs, pins [2]string
		for host := range dirs {
			pins[host] = filepath.Join(bpfDir, fmt.Sprint("pins-", seed, "-", host))
			dirs[host] = newRandomHost(t, seed, pins[host], now)
		}

		for command := range uint64(60) {
			var answers [2]string
			var rules [2]map[netip.Prefix]uint8
			for host := range dirs {
				a := openWithPins(t, dirs[host], pins[host])
				requests := rand.New(rand.NewPCG(seed, command))
				at := now.Add(time.Duration(command) * 10 * time.Millisecond)
				a.now = func() time.Time { return at }
				isWhole := host == 0
				if isWhole {
					a.wholeTable()
				}

				for range 3 {
					at = at.Add(time.Millisecond)
					answer, err := json.Marshal(runRandomRequest(a, requests))
					if err != nil {
						t.Fatal(err)
					}
					answers[host] += provisionalFields.ReplaceAllString(string(answer), "") + "\n"
				}
				if !isWhole && a.loaded.whole != nil {
					t.Fatalf("seed %d, command %d has loaded the whole table", seed, command)
				}
				rules[host] = activeRules(t, a)
				a.Close()
			}

			if answers[1] != answers[0] {
				t.Fatalf("seed %d, command %d: answers\n%swant\n%s", seed, command, answers[1], answers[0])
			}
			if !maps.Equal(rules[1], rules[0]) {
				t.Fatalf("seed %d, command %d: rules\n%v\nwant\n%v", seed, command, rules[1], rules[0])
			}
		}
	}
}

func botPrefix(n int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{100, 64 + byte(n>>16), byte(n >> 8), byte(n)}), 32)
}

// botBlocks returns blocks of the first bots, all made at the same time.
func botBlocks(count int, origin string, cause block.Cause, at time.Time) (entries []block.Entry) {
	for n := range count {
		entries = append(entries, block.Entry{
			Origin: origin, Prefix: botPrefix(n), Kind: block.Block, Cause: cause, Scope: block.ScopeMX,
			Since: at, Until: at.Add(time.Hour), Stamp: block.StampAt(at), Seq: uint64(n + 1),
		})
	}
	return entries
}

func TestRequestsLoadOnlyOverlappingEntries(t *testing.T) {
	dir, _ := commitEntries(t, botBlocks(5000, "mx2", block.Dictionary, time.Now()))
	a := openAgent(t, dir)

	for n := 0; n < 5000; n += 111 {
		if why := mustWhy(t, a, botPrefix(n)); len(why.Entries) != 1 {
			t.Fatalf("Why(%s) has the entries %v, want one", botPrefix(n), why.Entries)
		}
		if got := a.tableFor(botPrefix(n)).Count(time.Now()).Entries; got != 1 {
			t.Fatalf("the table for %s has %d entries, want 1", botPrefix(n), got)
		}
	}
}

func TestRequestSeesEntriesSavedAfterOpen(t *testing.T) {
	dir, state := commitEntries(t, nil)
	a := openAgent(t, dir)
	if err := state.Commit(&store.Batch{Entries: botBlocks(1, "mx1", block.Dictionary, time.Now())}); err != nil {
		t.Fatal(err)
	}

	if why := mustWhy(t, a, botPrefix(0)); len(why.Entries) != 1 {
		t.Errorf("Why has the entries %v, want the new one", why.Entries)
	}
}

func TestLimitsCountEntriesOfOtherPrefixes(t *testing.T) {
	t.Run("manual blocks", func(t *testing.T) {
		dir, _ := commitEntries(t, botBlocks(block.MaxManual, "mx1", block.Manual, time.Now()))
		if _, err := openAgent(t, dir).Block("", mustPrefix("192.0.2.1/32"), time.Hour, false, ""); err == nil {
			t.Error("Block has exceeded the limit")
		}
	})

	t.Run("blocks of a peer", func(t *testing.T) {
		now := time.Now()
		count := block.DefaultBudget.Minute + 5000
		dir, _ := commitEntries(t, botBlocks(count, "mx2", block.Dictionary, now))
		a := openAgent(t, dir)
		a.now = func() time.Time { return now }

		if why := mustWhy(t, a, botPrefix(count-1)); len(why.IgnoredEntries) != 1 {
			t.Errorf("Why ignores %v, want the block beyond the limit", why.IgnoredEntries)
		}
	})
}

func TestOpenForStatusReadsNoEntries(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, StateFile), []byte("not a database"), 0o600); err != nil {
		t.Fatal(err)
	}

	a, err := OpenForStatus(dir, filepath.Join(dir, "no-pins"))
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	if a.Saved.IsZero() || a.Trouble != nil {
		t.Errorf("Saved = %v, Trouble = %v, want the time of a file that has not been read", a.Saved, a.Trouble)
	}
}
