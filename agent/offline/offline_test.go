package offline

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/store"
)

func mustPrefix(s string) netip.Prefix { return netip.MustParsePrefix(s) }

// newStateDir creates the state directory of a still running agent that has blocked 198.18.0.1 and unblocked
// 198.18.0.2. The state file also gets peerEntries, which come from other nodes.
func newStateDir(t *testing.T, peerEntries ...block.Entry) (dir string) {
	t.Helper()
	dir = t.TempDir()
	now := time.Now()
	s, _, err := store.Open(filepath.Join(dir, StateFile), now)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	if _, err := s.SetNode("mx1"); err != nil {
		t.Fatal(err)
	}
	table := block.New(block.Options{Origin: "mx1"})
	for _, e := range peerEntries {
		if _, err := table.Merge(e, now); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range []string{"198.18.0.1/32", "198.18.0.2/32"} {
		if _, err := table.Apply(block.Entry{Prefix: mustPrefix(p), Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: now.Add(time.Hour)}, now); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := table.Apply(block.Entry{Prefix: mustPrefix("198.18.0.2/32"), Kind: block.Clear}, now); err != nil {
		t.Fatal(err)
	}
	b := store.Batch{
		Entries:  table.Drain(),
		Extra:    map[string][]byte{"own_mx": []byte(`{"ours.example": ["203.0.113.5"]}`)},
		Evidence: map[netip.Prefix][]byte{mustPrefix("198.18.0.1/32"): []byte(`{"words": "10 unknown recipients", "reason": "unknown-recipient 10x"}`)},
		Audit:    []store.Audit{{Time: now, Who: "agent", Action: "block", Prefix: mustPrefix("198.18.0.1/32")}},
	}
	if err := s.Commit(&b); err != nil {
		t.Fatal(err)
	}
	return dir
}

func openAgent(t *testing.T, dir string) *Agent {
	t.Helper()
	a, err := Open(dir, filepath.Join(dir, "no-pins"), "ann (uid 7)")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.Close)
	return a
}

// TestAgentReadsLockedStateFile checks that the state file is readable while a hung agent holds its lock.
func TestAgentReadsLockedStateFile(t *testing.T) {
	a := openAgent(t, newStateDir(t))
	if a.Trouble != nil || a.Saved.IsZero() {
		t.Errorf("load error %v, saved at %v", a.Trouble, a.Saved)
	}
	l := a.List(block.Query{Limit: 10})
	if l.Total != 1 || l.Entries[0].Prefix != mustPrefix("198.18.0.1/32") || l.Entries[0].Reason != "unknown-recipient 10x" {
		t.Errorf("list: %+v", l)
	}
	w, err := a.Why(mustPrefix("198.18.0.1/32"))
	if err != nil || w.Evidence == nil || len(w.History) != 1 {
		t.Errorf("why: %+v, %v", w, err)
	}
	if w.Decision.Drop || !strings.Contains(w.Words, "but the eBPF filter does not") {
		t.Errorf("without pinned maps, Why returns %q", w.Words)
	}
	if w, _ := a.Why(mustPrefix("198.18.0.2/32")); !strings.Contains(w.Words, "it was unblocked at") {
		t.Errorf("for the unblocked address, Why returns %q", w.Words)
	}
}

func TestPeerBlocksIncludeReasons(t *testing.T) {
	now := time.Now()
	p := mustPrefix("2001:db8:7::/64")
	a := openAgent(t, newStateDir(t, block.Entry{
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
		Grounds: "\x00\x02\x0a",
	}))
	if l := a.List(block.Query{Origin: "mx2"}); l.Total != 1 || l.Entries[0].Reason != "unknown-recipient 10x" {
		t.Errorf("%+v", l)
	}
	if w, err := a.Why(p); err != nil || w.Grounds == nil || w.Grounds.Words != "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100" {
		t.Errorf("%+v, %v", w, err)
	}
}

func TestWhyReportsFeedBlocks(t *testing.T) {
	dir := newStateDir(t)
	feed := block.FeedList{Name: "drop", Since: time.Now(), Reason: "a list"}
	if err := errors.Join(feed.List.Add(mustPrefix("198.18.7.0/24")), os.Mkdir(filepath.Join(dir, store.FeedDir), 0o700),
		store.WriteFeed(filepath.Join(dir, store.FeedDir, "drop"+store.FeedSuffix), &feed)); err != nil {
		t.Fatal(err)
	}
	if w, err := openAgent(t, dir).Why(mustPrefix("198.18.7.7/32")); err != nil || w.Decision.By == nil || w.Decision.By.Cause != block.Feed {
		t.Errorf("%+v, %v", w, err)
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
	if list, err := Orders(dir); err != nil || len(list) != 1 || list[0].Err != nil {
		t.Errorf("%+v, %v", list, err)
	}
}

func TestListReflectsPendingOrders(t *testing.T) {
	dir := newStateDir(t)
	if _, err := openAgent(t, dir).Unblock("", []netip.Prefix{mustPrefix("198.18.0.1/32"), mustPrefix("0.0.0.0/0")}, time.Hour, ""); err == nil {
		t.Error("unblocking 0.0.0.0/0 succeeded, want an error")
	}
	if _, err := openAgent(t, dir).Block("", mustPrefix("198.18.0.3/32"), 0, false, ""); err != nil {
		t.Fatal(err)
	}
	if l := openAgent(t, dir).List(block.Query{Limit: 10}); l.Total != 1 || l.Entries[0].Prefix != mustPrefix("198.18.0.3/32") {
		t.Errorf("list: %+v", l)
	}
}

func TestOpenWithMissingOrCorruptStateFile(t *testing.T) {
	dir := t.TempDir()
	if _, err := Open(dir, filepath.Join(dir, "no-pins"), ""); err == nil {
		t.Error("Open succeeded on an empty directory")
	}
	if err := os.WriteFile(filepath.Join(dir, StateFile), []byte(strings.Repeat("no state file ", 1000)), 0o600); err != nil {
		t.Fatal(err)
	}
	if a := openAgent(t, dir); a.Trouble == nil || a.List(block.Query{Limit: 10}).Total != 0 {
		t.Errorf("with a corrupt state file: %v", a.Trouble)
	}
}

// TestBulkOrdersAreSavedInOneFile checks that one command writes one file, which groups the prefixes that get the same
// change.
func TestBulkOrdersAreSavedInOneFile(t *testing.T) {
	dir := newStateDir(t)
	var body bytes.Buffer
	e := json.NewEncoder(&body)
	for i := range 3000 {
		o := control.Order{
			Kind:   block.Block,
			Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 19, byte(i >> 8), byte(i)}), 32),
			For:    "3h",
		}
		if i >= 2000 {
			o.Kind = block.Allow
			o.For = ""
			o.Reason = "partner"
		}
		if err := e.Encode(o); err != nil {
			t.Fatal(err)
		}
	}
	body.WriteString(`{"kind":"clear","prefix":"198.18.0.1/32"} {"kind":"block","prefix":"0.0.0.0/0"} {"kind":"block","prefix":"198.18.0.7/32","until":"2020-01-01T00:00:00Z"}`)
	var sum control.OrderSummary
	if err := control.NewLocalClient(openAgent(t, dir)).Send(t.Context(), http.MethodPost, "/v1/orders", nil, &body, &sum); err != nil {
		t.Fatal(err)
	}
	if sum.Done != 3001 || sum.Cancelled != 1 || sum.Refused != 1 || sum.Ended != 1 {
		t.Errorf("%+v", sum)
	}
	waiting, err := Orders(dir)
	if err != nil || len(waiting) != 1 || waiting[0].Err != nil || len(waiting[0].Orders) != 3 || len(waiting[0].Orders[0].Prefixes) != 2000 {
		t.Fatalf("%d files, %v", len(waiting), err)
	}
	if l := openAgent(t, dir).List(block.Query{Limit: 10}); l.Total != 2000 {
		t.Errorf("got %d blocks after reopening, want 2000", l.Total)
	}
}
