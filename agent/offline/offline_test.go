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

func prefix(s string) netip.Prefix { return netip.MustParsePrefix(s) }

// saved makes the state file of an agent that has blocked 198.18.0.1 and unblocked 198.18.0.2, and still runs. others are entries of other
// nodes.
func saved(t *testing.T, others ...block.Entry) (dir string) {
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
	for _, e := range others {
		if _, err := table.Merge(e, now); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range []string{"198.18.0.1/32", "198.18.0.2/32"} {
		if _, err := table.Apply(block.Entry{Prefix: prefix(p), Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: now.Add(time.Hour)}, now); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := table.Apply(block.Entry{Prefix: prefix("198.18.0.2/32"), Kind: block.Clear}, now); err != nil {
		t.Fatal(err)
	}
	b := store.Batch{
		Entries:  table.Drain(),
		Extra:    map[string][]byte{"own_mx": []byte(`{"ours.example": ["203.0.113.5"]}`)},
		Evidence: map[netip.Prefix][]byte{prefix("198.18.0.1/32"): []byte(`{"words": "10 unknown recipients", "reason": "unknown-recipient 10x"}`)},
		Audit:    []store.Audit{{Time: now, Who: "agent", Action: "block", Prefix: prefix("198.18.0.1/32")}},
	}
	if err := s.Commit(&b); err != nil {
		t.Fatal(err)
	}
	return dir
}

func open(t *testing.T, dir string) *Agent {
	t.Helper()
	a, err := Open(dir, filepath.Join(dir, "no-pins"), "ann (uid 7)")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.Close)
	return a
}

// TestAnswers reads what an agent that hangs has saved: its lock is held.
func TestAnswers(t *testing.T) {
	a := open(t, saved(t))
	if a.Trouble != nil || a.Saved.IsZero() {
		t.Errorf("trouble %v, saved %v", a.Trouble, a.Saved)
	}
	l := a.List(block.Query{Limit: 10})
	if l.Total != 1 || l.Entries[0].Prefix != prefix("198.18.0.1/32") || l.Entries[0].Reason != "unknown-recipient 10x" {
		t.Errorf("list: %+v", l)
	}
	w, err := a.Why(prefix("198.18.0.1/32"))
	if err != nil || w.Evidence == nil || len(w.History) != 1 {
		t.Errorf("why: %+v, %v", w, err)
	}
	if w.Decision.Drop || !strings.Contains(w.Words, "the kernel does not have it") {
		t.Errorf("nothing is pinned, and why says %q", w.Words)
	}
	if w, _ := a.Why(prefix("198.18.0.2/32")); !strings.Contains(w.Words, "it was unblocked at") {
		t.Errorf("of the one that was unblocked: %q", w.Words)
	}
}

// TestReasonOfOthers: blocks of other nodes have their reasons too.
func TestReasonOfOthers(t *testing.T) {
	now, p := time.Now(), prefix("2001:db8:7::/64")
	a := open(t, saved(t, block.Entry{
		Origin: "mx2", Epoch: 7, Seq: 1, Stamp: block.StampAt(now), Prefix: p, Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX,
		Since: now, Until: now.Add(time.Hour), Grounds: "\x00\x02\x0a",
	}))
	if l := a.List(block.Query{Origin: "mx2"}); l.Total != 1 || l.Entries[0].Reason != "unknown-recipient 10x" {
		t.Errorf("%+v", l)
	}
	if w, err := a.Why(p); err != nil || w.Grounds == nil || w.Grounds.Words != "guesses recipients, 100 points: unknown-recipient 10x +100" {
		t.Errorf("%+v, %v", w, err)
	}
}

// TestFeeds: what a feed blocks is known by its name.
func TestFeeds(t *testing.T) {
	dir := saved(t)
	feed := block.FeedList{Name: "drop", Since: time.Now(), Reason: "a list"}
	if err := errors.Join(feed.List.Add(prefix("198.18.7.0/24")), os.Mkdir(filepath.Join(dir, store.FeedFolder), 0o700),
		store.WriteFeed(filepath.Join(dir, store.FeedFolder, "drop"+store.FeedSuffix), &feed)); err != nil {
		t.Fatal(err)
	}
	if w, err := open(t, dir).Why(prefix("198.18.7.7/32")); err != nil || w.Decision.By == nil || w.Decision.By.Cause != block.Feed {
		t.Errorf("%+v, %v", w, err)
	}
}

// TestWithoutStateFolder: somebody deleted it, and the next agent still learns what was ordered.
func TestWithoutStateFolder(t *testing.T) {
	dir := saved(t)
	a := open(t, dir)
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Unblock("", []netip.Prefix{prefix("198.18.0.1/32")}, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	if list, err := Orders(dir); err != nil || len(list) != 1 || list[0].Err != nil {
		t.Errorf("%+v, %v", list, err)
	}
}

// TestOrdersAreKnown: what was ordered counts in the next answer.
func TestOrdersAreKnown(t *testing.T) {
	dir := saved(t)
	if _, err := open(t, dir).Unblock("", []netip.Prefix{prefix("198.18.0.1/32"), prefix("0.0.0.0/0")}, time.Hour, ""); err == nil {
		t.Error("everything can be unblocked at once")
	}
	if _, err := open(t, dir).Block("", prefix("198.18.0.3/32"), 0, false, ""); err != nil {
		t.Fatal(err)
	}
	if l := open(t, dir).List(block.Query{Limit: 10}); l.Total != 1 || l.Entries[0].Prefix != prefix("198.18.0.3/32") {
		t.Errorf("list: %+v", l)
	}
}

// TestWithoutStateFile: there may be none, or something else in its place.
func TestWithoutStateFile(t *testing.T) {
	dir := t.TempDir()
	if _, err := Open(dir, filepath.Join(dir, "no-pins"), ""); err == nil {
		t.Error("an empty folder gives answers")
	}
	if err := os.WriteFile(filepath.Join(dir, StateFile), []byte(strings.Repeat("no state file ", 1000)), 0o600); err != nil {
		t.Fatal(err)
	}
	if a := open(t, dir); a.Trouble == nil || a.List(block.Query{Limit: 10}).Total != 0 {
		t.Errorf("with a damaged file: %v", a.Trouble)
	}
}

// TestListIsOneFile: what one command changes is one file, in which prefixes that are treated alike stand together.
func TestListIsOneFile(t *testing.T) {
	dir := saved(t)
	var body bytes.Buffer
	e := json.NewEncoder(&body)
	for i := range 3000 {
		o := control.Order{Kind: block.Block, Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 19, byte(i >> 8), byte(i)}), 32), For: "3h"}
		if i >= 2000 {
			o.Kind, o.For, o.Reason = block.Allow, "", "partner"
		}
		if err := e.Encode(o); err != nil {
			t.Fatal(err)
		}
	}
	body.WriteString(`{"kind":"clear","prefix":"198.18.0.1/32"} {"kind":"block","prefix":"0.0.0.0/0"} {"kind":"block","prefix":"198.18.0.7/32","until":"2020-01-01T00:00:00Z"}`)
	var sum control.Ordered
	if err := control.NewLocalClient(open(t, dir)).Send(t.Context(), http.MethodPost, "/v1/orders", nil, &body, &sum); err != nil {
		t.Fatal(err)
	}
	if sum.Done != 3001 || sum.Cancelled != 1 || sum.Refused != 1 || sum.Ended != 1 {
		t.Errorf("%+v", sum)
	}
	waiting, err := Orders(dir)
	if err != nil || len(waiting) != 1 || waiting[0].Err != nil || len(waiting[0].Orders) != 3 || len(waiting[0].Orders[0].Prefixes) != 2000 {
		t.Fatalf("%d files, %v", len(waiting), err)
	}
	if l := open(t, dir).List(block.Query{Limit: 10}); l.Total != 2000 {
		t.Errorf("%d blocks are known afterwards", l.Total)
	}
}
