package offline

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/store"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func mustPrefix(s string) netip.Prefix { return netip.MustParsePrefix(s) }

// newStateDir creates the state directory of a still running agent that has blocked 198.18.0.1 and unblocked
// 198.18.0.2. The state file also gets entries, which are from peers if they have an origin.
func newStateDir(t *testing.T, entries ...block.Entry) (dir string) {
	t.Helper()
	dir = t.TempDir()
	now := time.Now()
	state, _, err := store.Open(filepath.Join(dir, StateFile), now)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { state.Close() })
	if _, err := state.SetNode("mx1"); err != nil {
		t.Fatal(err)
	}

	table := block.New(block.Options{Origin: "mx1"})
	for _, e := range entries {
		if e.Origin == "" {
			_, err = table.Apply(e, now)
		} else {
			_, err = table.Merge(e, now)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	blocked := mustPrefix("198.18.0.1/32")
	unblocked := mustPrefix("198.18.0.2/32")
	until := now.Add(time.Hour)
	for _, e := range []block.Entry{
		{Prefix: blocked, Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: until},
		{Prefix: unblocked, Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: until},
		{Prefix: unblocked, Kind: block.Clear},
	} {
		if _, err := table.Apply(e, now); err != nil {
			t.Fatal(err)
		}
	}

	const evidence = `{"words": "10 unknown recipients", "reason": "unknown-recipient 10x"}`
	const mxNames = `{"by_domain": {"ours.example": {
		"203.0.113.5": ["mx.ours.example"], "203.0.113.6": ["mx.filter.example"]}}}`
	batch := store.Batch{
		Entries: table.Drain(),
		Extra: map[string][]byte{
			"own_mx":             []byte(`{"ours.example": ["203.0.113.5", "203.0.113.6"]}`),
			"own_mx_names":       []byte(mxNames),
			store.MTARejectsKey:  []byte(`{"lists": {"mta.example.net": {}}}`),
			store.QueryCountsKey: []byte(`{"named.example.net": {"used": [1, 0]}}`),
		},
		Evidence: map[netip.Prefix][]byte{blocked: []byte(evidence)},
		Audit:    []store.Audit{{Time: now, Who: "agent", Action: "block", Prefix: blocked}},
	}
	if err := state.Commit(&batch); err != nil {
		t.Fatal(err)
	}
	return dir
}

// openAgent opens an Agent on the state directory of a host without pinned BPF maps.
func openAgent(t *testing.T, dir string) *Agent {
	t.Helper()
	a, err := Open(dir, filepath.Join(dir, "no-pins"), "ann (uid 7)")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.Close)
	return a
}

func mustWhy(t *testing.T, agent *Agent, p netip.Prefix) control.Why {
	t.Helper()
	why, err := agent.Why(p)
	if err != nil {
		t.Fatalf("Why(%s): %v", p, err)
	}
	return why
}

// wantOnlyEntry checks that q selects exactly one entry, which is for prefix and has the given reason.
func wantOnlyEntry(t *testing.T, agent *Agent, q block.Query, prefix, reason string) {
	t.Helper()
	list := agent.List(q)
	if list.Total != 1 {
		t.Fatalf("List = %+v, want one entry", list)
	}
	if got := list.Entries[0]; got.Prefix != mustPrefix(prefix) || got.Reason != reason {
		t.Errorf("List = %s with the reason %q, want %s with %q", got.Prefix, got.Reason, prefix, reason)
	}
}

// TestAgentReadsLockedStateFile checks that the state file is readable while a hung agent holds its lock.
func TestAgentReadsLockedStateFile(t *testing.T) {
	agent := openAgent(t, newStateDir(t))
	if agent.Trouble != nil {
		t.Errorf("Trouble = %v, want nil", agent.Trouble)
	}
	if agent.Saved.IsZero() {
		t.Error("Saved is zero, want the time of the last write")
	}
	wantOnlyEntry(t, agent, block.Query{Limit: 10}, "198.18.0.1/32", "unknown-recipient 10x")

	why := mustWhy(t, agent, mustPrefix("198.18.0.1/32"))
	if why.Evidence == nil {
		t.Error("Why returned no evidence, want that of the state file")
	}
	if len(why.History) != 1 {
		t.Errorf("Why returned the audit records %+v, want one", why.History)
	}
	if why.Decision.Drop {
		t.Error("without pinned maps, Drop = true, want false")
	}
	if want := "but the eBPF filter does not"; !strings.Contains(why.Words, want) {
		t.Errorf("without pinned maps, Why = %q, want it to contain %q", why.Words, want)
	}

	why = mustWhy(t, agent, mustPrefix("198.18.0.2/32"))
	if want := "it was unblocked at"; !strings.Contains(why.Words, want) {
		t.Errorf("for the unblocked address, Why = %q, want it to contain %q", why.Words, want)
	}
}

func TestPeerBlocksIncludeReasons(t *testing.T) {
	// The encoded score summary has three bytes: the category (dictionary), the rule (unknown-recipient) and its count.
	const tenUnknownRecipients = "\x00\x02\x0a"

	now := time.Now()
	p := mustPrefix("2001:db8:7::/64")
	agent := openAgent(t, newStateDir(t, block.Entry{
		Origin:  "mx2",
		Epoch:   7,
		Seq:     1,
		Stamp:   block.StampAt(now),
		Prefix:  p,
		Kind:    block.Block,
		Cause:   block.Dictionary,
		Scope:   block.ScopeMX,
		Since:   now,
		Until:   now.Add(time.Hour),
		Grounds: tenUnknownRecipients,
	}))

	wantOnlyEntry(t, agent, block.Query{Origin: "mx2"}, p.String(), "unknown-recipient 10x")

	const want = "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100"
	if got := mustWhy(t, agent, p).Grounds; got == nil || got.Words != want {
		t.Errorf("Why returned the grounds %+v, want %q", got, want)
	}
}

func TestDNSBLsAreNamedFromStateFile(t *testing.T) {
	now := time.Now()
	p := mustPrefix("198.18.0.9/32")
	for number, want := range map[uint16]string{ // the number of a list is a hash of its zone
		62442: "listed on mta.example.net",
		29555: "listed on named.example.net",
		300:   "listed on an unidentified DNSBL (ID 300)",
	} {
		agent := openAgent(t, newStateDir(t, block.Entry{
			Prefix: p,
			Kind:   block.Block,
			Cause:  block.DNSBL,
			Scope:  block.ScopeMX,
			Since:  now,
			Until:  now.Add(time.Hour),
			List:   number,
		}))
		wantOnlyEntry(t, agent, block.Query{Cause: block.DNSBL}, p.String(), want)
	}
}

func TestWhyReportsFeedBlocks(t *testing.T) {
	dir := newStateDir(t)
	feed := block.FeedList{Name: "drop", Since: time.Now(), Reason: "a list"}
	if err := feed.List.Add(mustPrefix("198.18.7.0/24")); err != nil {
		t.Fatal(err)
	}
	feedDir := filepath.Join(dir, store.FeedDir)
	if err := os.Mkdir(feedDir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := store.WriteFeed(filepath.Join(feedDir, "drop"+store.FeedSuffix), &feed); err != nil {
		t.Fatal(err)
	}

	why := mustWhy(t, openAgent(t, dir), mustPrefix("198.18.7.7/32"))
	if by := why.Decision.By; by == nil || by.Cause != block.Feed {
		t.Errorf("Why returned the entry %+v, want a block by a feed", by)
	}
}

// TestOrderIsSavedAfterStateDirIsDeleted checks that the next agent still receives an order if the state directory was
// deleted.
func TestOrderIsSavedAfterStateDirIsDeleted(t *testing.T) {
	dir := newStateDir(t)
	a := openAgent(t, dir)
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}

	if _, err := a.Unblock("", []netip.Prefix{mustPrefix("198.18.0.1/32")}, time.Hour, ""); err != nil {
		t.Fatal(err)
	}

	if orders := queuedOrders(t, dir); len(orders) != 1 {
		t.Errorf("queued changes = %+v, want the one unblock", orders)
	}
}

// queuedOrders checks that dir has exactly one valid file of queued changes, and returns its content.
func queuedOrders(t *testing.T, dir string) []Order {
	t.Helper()
	files, err := Orders(dir)
	if err != nil {
		t.Fatalf("Orders: %v", err)
	}
	if len(files) != 1 {
		t.Fatalf("Orders returned %d files, want 1", len(files))
	}
	if files[0].Err != nil {
		t.Fatalf("cannot read %s: %v", files[0].Path, files[0].Err)
	}
	return files[0].Orders
}

func TestListReflectsPendingOrders(t *testing.T) {
	dir := newStateDir(t)

	// The invalid prefix does not prevent the unblock of the other.
	prefixes := []netip.Prefix{mustPrefix("198.18.0.1/32"), mustPrefix("0.0.0.0/0")}
	if _, err := openAgent(t, dir).Unblock("", prefixes, time.Hour, ""); err == nil {
		t.Error("unblocking 0.0.0.0/0 succeeded, want an error")
	}
	if _, err := openAgent(t, dir).Block("", mustPrefix("198.18.0.3/32"), 0, false, ""); err != nil {
		t.Fatal(err)
	}

	wantOnlyEntry(t, openAgent(t, dir), block.Query{Limit: 10}, "198.18.0.3/32", "")
}

func TestOpenWithMissingOrCorruptStateFile(t *testing.T) {
	dir := t.TempDir()
	if _, err := Open(dir, filepath.Join(dir, "no-pins"), ""); err == nil {
		t.Error("Open succeeded on an empty directory, want an error")
	}

	garbage := strings.Repeat("no state file ", 1000)
	if err := os.WriteFile(filepath.Join(dir, StateFile), []byte(garbage), 0o600); err != nil {
		t.Fatal(err)
	}
	agent := openAgent(t, dir)
	if agent.Trouble == nil {
		t.Error("with a corrupt state file, Trouble = nil, want an error")
	}
	if n := agent.List(block.Query{Limit: 10}).Total; n != 0 {
		t.Errorf("with a corrupt state file, List has %d entries, want 0", n)
	}
}

// encodeOrders appends n copies of order to body, for consecutive addresses from first.
func encodeOrders(t *testing.T, body *bytes.Buffer, n int, first string, order control.Order) {
	t.Helper()
	addr := netip.MustParseAddr(first)
	for range n {
		order.Prefix = netip.PrefixFrom(addr, 32)
		if err := json.NewEncoder(body).Encode(order); err != nil {
			t.Fatal(err)
		}
		addr = addr.Next()
	}
}

// TestBulkOrdersAreSavedInOneFile checks that one command writes one file, which groups the prefixes that get the same
// change.
func TestBulkOrdersAreSavedInOneFile(t *testing.T) {
	const (
		blocks, allows, unblocks = 2000, 1000, 1

		unblock = `{"kind":"clear","prefix":"198.18.0.1/32"}` // cancels the block of newStateDir
		tooWide = `{"kind":"block","prefix":"0.0.0.0/0"}`
		expired = `{"kind":"block","prefix":"198.18.0.7/32","until":"2020-01-01T00:00:00Z"}`
	)
	dir := newStateDir(t)
	var body bytes.Buffer
	encodeOrders(t, &body, blocks, "198.19.0.0", control.Order{Kind: block.Block, For: "3h"})
	encodeOrders(t, &body, allows, "198.19.128.0", control.Order{Kind: block.Allow, Reason: "partner"})
	body.WriteString(unblock + "\n" + tooWide + "\n" + expired)

	var sum control.OrderSummary
	client := control.NewLocalClient(openAgent(t, dir))
	if err := client.Send(t.Context(), http.MethodPost, "/v1/orders", nil, &body, &sum); err != nil {
		t.Fatalf("POST /v1/orders: %v", err)
	}

	type counts struct{ done, canceled, rejected, expired int }
	got := counts{done: sum.Done, canceled: sum.Cancelled, rejected: sum.Refused, expired: sum.Ended}
	want := counts{done: blocks + allows + unblocks, canceled: 1, rejected: 1, expired: 1}
	if got != want {
		t.Errorf("POST /v1/orders = %+v, want %+v", got, want)
	}

	var sizes []int
	for _, order := range queuedOrders(t, dir) {
		sizes = append(sizes, len(order.Prefixes))
	}
	if want := []int{blocks, allows, unblocks}; !slices.Equal(sizes, want) {
		t.Errorf("the file has orders of %v prefixes, want %v", sizes, want)
	}

	reopened := openAgent(t, dir)
	if list := reopened.List(block.Query{Limit: 10}); list.Total != blocks {
		t.Errorf("got %d blocks after reopening, want %d", list.Total, blocks)
	}
}
