package cluster_test

import (
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// Automatic and manual blocks on one node apply on all nodes. So do unblocks, and both survive a restart.
func TestBlocksAndUnblocksAreReplicated(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)

	// With peers the verdict would wait for their scores, and the number of lines in its reason would vary.
	a := c.Add("")
	a.LogDictionaryAttack("198.18.0.1", 20)
	a.AwaitRule("198.18.0.1", block.RuleBlock)
	b := c.Add("allow: [198.18.9.0/24]")
	d := c.Add("")
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	w := b.Why("198.18.0.1")
	if w.Decision.By.Origin != "mx1" || w.Decision.By.Cause != block.Dictionary || w.Evidence != nil || !strings.Contains(w.Words, "because it tried to send mail to nonexistent recipients") || w.Grounds.Words != "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100" {
		t.Errorf("%+v", w)
	}
	there := a.Why("198.18.0.1")
	if there.Evidence == nil || strings.Contains(there.Words, "node") || !reflect.DeepEqual(there.Grounds, w.Grounds) || there.Evidence.Reason != w.Grounds.Reason {
		t.Errorf("got %+v, but the originating node has %+v", there, w)
	}

	// Any node can lift the block, which also resets the score on the node that created it.
	d.Unblock("198.18.0.1")
	c.AwaitRule("198.18.0.1", block.RuleCleared)
	a.Await("resets the score", func() bool {
		k := a.Why("198.18.0.1").Known
		return k == nil || k.Score < 1
	})
	w = a.Why("198.18.0.1")
	if !strings.Contains(w.Words, "unblocked on node mx3") || !slices.ContainsFunc(w.History, func(h control.Audit) bool { return h.Who == "node mx3" && h.Action == "unblock" }) {
		t.Errorf("%q %+v", w.Words, w.History)
	}
	// The grace period after an unblock also applies on the other nodes.
	b.LogDictionaryAttack("198.18.0.1", 30)
	b.Await("reads on", func() bool { return b.Status().Events["unknown_recipient"] >= 30 })
	c.AwaitRule("198.18.0.1", block.RuleCleared)

	// Manual blocks, allows and disallows are replicated.
	b.Block("198.18.1.0/24")
	c.AwaitRule("198.18.1.77", block.RuleManualBlock)
	var done control.Done
	d.Post("/v1/allow", control.BlockRequest{Prefix: "198.18.1.7"}, &done)
	c.AwaitRule("198.18.1.7", block.RuleManualAllow)
	a.Post("/v1/disallow", control.BlockRequest{Prefix: "198.18.1.7"}, &done)
	c.AwaitRule("198.18.1.7", block.RuleManualBlock)
	a.Unblock("198.18.1.0/24")
	c.AwaitRule("198.18.1.77", block.RuleCleared)

	// Unblocking a network on another node resets the scores of the addresses in it.
	b.LogDictionaryAttack("198.18.2.5", 6)
	b.Await("scores", func() bool { return b.Why("198.18.2.5").Known != nil })
	d.Unblock("198.18.2.0/24")
	b.Await("resets the score", func() bool {
		k := b.Why("198.18.2.5").Known
		return k == nil || k.Score < 1
	})

	// The allowlist in a node's config applies only on that node.
	a.Block("198.18.9.7")
	a.AwaitRule("198.18.9.7", block.RuleManualBlock)
	d.AwaitRule("198.18.9.7", block.RuleManualBlock)
	b.Await("has the entry too", func() bool { return len(b.Why("198.18.9.7").Entries) > 0 })
	b.AwaitRule("198.18.9.7", block.RuleConfig)

	// Peers are never blocked.
	never := func(s control.Status) bool {
		return slices.ContainsFunc(s.Never, func(n block.Never) bool {
			return n.Rule == "cluster peer mx3" && n.Prefix.Addr() == netip.MustParseAddrPort(d.Bind).Addr()
		})
	}
	a.Await("keeps mx3 open", func() bool { return never(a.Status()) })

	// A node that was down keeps its stored entries and catches up on the new ones.
	a.LogDictionaryAttack("198.18.0.2", 20)
	c.AwaitRule("198.18.0.2", block.RuleBlock)
	if here, there := a.Why("198.18.0.2").Grounds, b.Why("198.18.0.2").Grounds; here == nil || !reflect.DeepEqual(here, there) {
		t.Errorf("reason %+v, on the other node %+v", here, there)
	}
	known := len(listEntries(t, b))
	b.Await("has written all", func() bool { return entriesOnDisk(t, b) >= known })
	b.Stop()
	a.Unblock("198.18.0.2")
	d.LogDictionaryAttack("198.18.0.3", 20)
	b.Start()
	c.AwaitRule("198.18.0.1", block.RuleCleared)
	c.AwaitRule("198.18.0.2", block.RuleCleared)
	c.AwaitRule("198.18.0.3", block.RuleBlock)
	awaitSameEntries(t, c)
}

// listEntries returns a sorted description of all entries that a node has.
func listEntries(t *testing.T, a *agenttest.Node) (list []string) {
	t.Helper()
	for _, kind := range []string{"block", "allow", "clear", "disallow"} {
		var l control.List
		a.Get("/v1/list", url.Values{"kind": {kind}, "all": {"1"}, "limit": {"0"}}, &l)
		for _, e := range l.Entries {
			list = append(list, fmt.Sprint(e.Origin, " ", e.Kind, " ", e.Prefix, " ", e.Cause, " ", e.Until.Unix(), " ", uint64(e.Stamp)))
		}
	}
	slices.Sort(list)
	return list
}

// entriesOnDisk returns the number of entries that would survive a crash of the agent. It reads a copy of the state
// file.
func entriesOnDisk(t *testing.T, a *agenttest.Node) int {
	t.Helper()
	dir, err := os.MkdirTemp("", "copy")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	b, err := os.ReadFile(a.Path("state.db"))
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "state.db")
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	s, quarantined, err := store.Open(path, time.Now())
	if err != nil {
		return 0
	}
	defer s.Close()
	if quarantined != "" {
		return 0 // the file was copied during a commit
	}
	keys := map[string]bool{}
	err = s.Load(store.LoadFuncs{
		Entry:      func(e block.Entry) { keys[fmt.Sprint(e.Origin, e.Kind, e.Prefix, e.Automatic())] = true },
		BadEntry:   func(err error) { t.Error(err) },
		Checkpoint: func(string, []byte) {},
		Extra:      func(string, []byte) {},
	})
	if err != nil {
		return 0
	}
	return len(keys)
}

// awaitSameEntries waits until all nodes have the same entries.
func awaitSameEntries(t *testing.T, c *agenttest.Cluster) {
	t.Helper()
	last := c.Nodes[len(c.Nodes)-1]
	for _, a := range c.Nodes {
		a.Await("the same entries as "+last.Name, func() bool {
			return slices.Equal(listEntries(t, a), listEntries(t, last))
		})
	}
}

// A node's entries can be suspended on one peer and resumed later, or cleared on all nodes.
func TestSuspendResumeAndClearOrigin(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a := c.Add("")
	b := c.Add("")
	d := c.Add("")
	var done control.Done
	a.LogDictionaryAttack("198.18.0.1", 20)
	a.Post("/v1/allow", control.BlockRequest{Prefix: "198.18.5.5"}, &done)
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	c.AwaitRule("198.18.5.5", block.RuleManualAllow)

	b.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: "mx1"}, &done)
	b.AwaitRule("198.18.0.1", block.RuleNone)
	b.AwaitRule("198.18.5.5", block.RuleNone)
	warned := func() bool {
		return slices.ContainsFunc(b.Status().Warnings, func(w string) bool {
			return strings.Contains(w, `"mx1" is suspended`) && strings.Contains(w, "origin clear mx1")
		})
	}
	if !warned() || !b.Peer("mx1").Suspended || d.Peer("mx1").Suspended {
		t.Errorf("%q %+v", b.Status().Warnings, b.Peer("mx1"))
	}
	d.AwaitRule("198.18.0.1", block.RuleBlock)
	a.LogDictionaryAttack("198.18.0.2", 20)
	d.AwaitRule("198.18.0.2", block.RuleBlock)
	b.Await("has the entry too", func() bool { return len(b.Why("198.18.0.2").Entries) > 0 })
	b.AwaitRule("198.18.0.2", block.RuleNone)
	b.Stop()
	b.Start()
	if !warned() {
		t.Error("the suspension was lost on restart")
	}
	b.AwaitRule("198.18.0.2", block.RuleNone)
	b.Post("/v1/origin", control.OriginRequest{Do: "resume", Node: "mx1"}, &done)
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	c.AwaitRule("198.18.0.2", block.RuleBlock)

	// Clearing the origin removes its entries on all nodes and resets its own scores.
	d.Post("/v1/origin", control.OriginRequest{Do: "clear", Node: "mx1"}, &done)
	for _, p := range []string{"198.18.0.1", "198.18.0.2", "198.18.5.5"} {
		c.AwaitRule(p, block.RuleNone)
	}
	a.Await("forgets the scores", func() bool {
		k := a.Why("198.18.0.1").Known
		return k == nil || k.Score < 1
	})
	a.LogDictionaryAttack("198.18.0.1", 20)
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	awaitSameEntries(t, c)

	mustReject(t, b, "/v1/origin", control.OriginRequest{Do: "suspend", Node: "mx2"})
	mustReject(t, b, "/v1/origin", control.OriginRequest{Do: "clear", Node: "mx9"})
}

// A peer that blocks sources whose mail this node has accepted is soon suspended. Clearing the origin removes its
// blocks.
func TestNodeThatBlocksKnownSendersIsSuspended(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a := c.Add("")
	b := c.Add("")
	d := c.Add("")
	good := func(i int) string { return fmt.Sprintf("101.%d.7.1", i) }
	for i := range 12 {
		b.Deliver(good(i), 3)
	}
	b.Await("the known senders are loaded", func() bool {
		k := b.Why(good(11)).Known
		return k != nil && k.Accepted >= 3
	})
	for i := range 12 {
		a.LogDictionaryAttack(good(i), 30) // these offences outweigh the mail that b has accepted
	}
	for i := range 12 {
		d.AwaitRule(good(i), block.RuleBlock)
	}
	b.Await("suspends mx1", func() bool { return b.Peer("mx1").Suspended })
	for i := range 12 {
		b.AwaitRule(good(i), block.RuleNone)
	}
	if w := b.Status().Warnings; !slices.ContainsFunc(w, func(w string) bool { return strings.Contains(w, `"mx1" is suspended because it blocked 1`) }) {
		t.Errorf("%q", w)
	}
	// Wait until all lines are read, so that only later events count below.
	a.Await("has read all", func() bool { return a.Status().Events["unknown_recipient"] == 12*30 })
	var done control.Done
	b.Post("/v1/origin", control.OriginRequest{Do: "clear", Node: "mx1"}, &done)
	for i := range 12 {
		c.AwaitRule(good(i), block.RuleNone)
	}
}

// A peer sends many false blocks, some of them for known senders. The nodes that accepted mail from these senders
// suspend the peer, so that mail keeps arriving. Clearing the origin removes the blocks on all nodes. With
// MXSHIELD_TEST_LONG=1, the test uses 300,000 blocks.
func TestPeerSendingManyFalseBlocksIsSuspended(t *testing.T) {
	flood := 30_000
	if testenv.Long.IsMet() {
		flood = 300_000
	}
	c := agenttest.NewCluster(t, daemon.Serve)
	a, b := c.Add(""), c.Add("")
	good := func(i int) string { return fmt.Sprintf("101.%d.7.1", i) }
	bogus := func(i int) string { return fmt.Sprintf("102.%d.%d.%d", i>>16, i>>8&255, i&255) }
	for i := range 12 {
		a.Deliver(good(i), 3)
		b.Deliver(good(i), 3)
	}
	for _, x := range c.Nodes {
		x.Await("the known senders are loaded", func() bool {
			k := x.Why(good(11)).Known
			return k != nil && k.Accepted >= 3
		})
	}
	faulty := c.AddReplica("mx8", gossip.Wire{Min: 1, Max: 1}, a.Bind)
	now := time.Now()
	apply := func(p string) {
		t.Helper()
		e := block.Entry{
			Prefix: netip.MustParsePrefix(p + "/32"),
			Kind:   block.Block,
			Cause:  block.Dictionary,
			Scope:  block.ScopeMX,
			Until:  now.Add(72 * time.Hour),
		}
		if _, err := faulty.Table.Apply(e, now); err != nil {
			t.Fatal(err)
		}
	}
	for i := range flood {
		apply(bogus(i))
		if i < 12 {
			apply(good(i))
		}
	}
	for _, x := range c.Nodes {
		x.Await("suspends the liar", func() bool { return x.Peer("mx8").Suspended })
		x.Await("has the same entries", func() bool {
			p := x.Peer("mx8")
			return p.Entries == flood+12 && p.Lag == 0
		})
		for i := range 12 {
			x.AwaitRule(good(i), block.RuleNone)
		}
		if s := x.Status(); s.Blocks.Blocks != 0 {
			t.Errorf("%s enforces %d blocks", x.Name, s.Blocks.Blocks)
		}
	}
	b.LogDictionaryAttack("198.18.0.1", 20) // the other nodes keep replicating normally
	a.AwaitRule("198.18.0.1", block.RuleBlock)

	var done control.Done
	a.Post("/v1/origin", control.OriginRequest{Do: "clear", Node: "mx8"}, &done)
	for _, x := range c.Nodes {
		x.Await("the change is replicated", func() bool {
			var d control.Done
			x.Post("/v1/origin", control.OriginRequest{Do: "resume", Node: "mx8"}, &d)
			return x.Status().Blocks.Blocks == 1
		})
		x.AwaitRule(bogus(7), block.RuleNone)
		x.AwaitRule(good(7), block.RuleNone)
	}
	apply("103.0.0.1") // new entries of the cleared node are enforced again
	c.AwaitRule("103.0.0.1", block.RuleBlock)
}

func TestUnblockReportsUnconfirmedPeers(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a := c.Add("")
	b := c.Add("")
	stopped := c.Add("")
	c.AwaitMembers()
	stopped.Stop()
	a.Block("198.18.0.1")
	b.AwaitRule("198.18.0.1", block.RuleManualBlock)
	a.Await("mx2 confirms", func() bool { // a busy machine may need more than one attempt
		got := a.Unblock("198.18.0.1").Cluster
		if got == nil || !slices.Contains(got.Unconfirmed, "mx3") {
			t.Fatalf("confirmation %+v", got)
		}
		return got.Confirmed == 1
	})
	if w := b.Why("198.18.0.1"); w.Decision.Drop {
		t.Errorf("mx2 confirmed the unblock but still reports: %s", w.Words)
	}
}

func TestSenderLookupSearchesLogsOfPeers(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a, b := c.Add(""), c.Add("")
	c.AwaitMembers()
	a.LogDictionaryAttack("198.18.0.1", 20) // the envelope sender is s@example.net
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	ask := func(at *agenttest.Node) (answer control.Answer) {
		at.Post("/v1/ask", control.AskRequest{Text: "s@example.net"}, &answer)
		return answer
	}
	if here, there := ask(a), ask(b); here.Result != control.ResultBlocked || there.Words != here.Words || !slices.Equal(there.PeersSearched, []string{"mx1"}) {
		t.Errorf("mx1 reports %q\nmx2 reports %q", here.Words, there.Words)
	}
	a.Stop()
	if got := ask(b); !slices.Equal(got.PeersNotSearched, []string{"mx1"}) || !strings.Contains(strings.Join(got.Notes, ""), "mx1 were not searched") {
		t.Errorf("with mx1 stopped: %+v", got)
	}
}
