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

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// awaitScoreReset waits until the node has no score for the client, or one below a point.
func awaitScoreReset(node *agenttest.Node, client string) {
	node.Await("resets the score of "+client, func() bool {
		known := node.Why(client).Known
		return known == nil || known.Score < 1
	})
}

// awaitAccepted waits until the node has credited the client with at least the given number of messages.
func awaitAccepted(node *agenttest.Node, client string, messages float64) {
	node.Await("credits the mail of "+client, func() bool {
		known := node.Why(client).Known
		return known != nil && float64(known.Accepted) >= messages
	})
}

// checkExplanations compares how the node that made a dictionary block and one of its peers explain it.
func checkExplanations(t *testing.T, atOrigin, atPeer control.Why) {
	t.Helper()
	if by := atPeer.Decision.By; by.Origin != "mx1" || by.Cause != block.Dictionary {
		t.Errorf("the peer has the block %+v, want one by mx1 for a dictionary attack", by)
	}
	if atPeer.Evidence != nil {
		t.Errorf("the peer has the evidence %+v, want none", atPeer.Evidence)
	}
	wantContains(t, "the peer's answer", atPeer.Words, "because it tried to send mail to nonexistent recipients")
	const wantGrounds = "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100"
	if got := atPeer.Grounds.Words; got != wantGrounds {
		t.Errorf("the peer's grounds = %q, want %q", got, wantGrounds)
	}

	if diff := cmp.Diff(atOrigin.Grounds, atPeer.Grounds); diff != "" {
		t.Errorf("grounds mismatch (-origin +peer):\n%s", diff)
	}
	if atOrigin.Evidence == nil || atOrigin.Evidence.Reason != atPeer.Grounds.Reason {
		t.Errorf("the origin's evidence = %+v, want the reason %v", atOrigin.Evidence, atPeer.Grounds.Reason)
	}
	if strings.Contains(atOrigin.Words, "node") {
		t.Errorf("the origin's answer = %q, want it to name no node", atOrigin.Words)
	}
}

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
	checkExplanations(t, a.Why("198.18.0.1"), b.Why("198.18.0.1"))

	// Any node can lift the block, which also resets the score on the node that created it.
	d.Unblock("198.18.0.1")
	c.AwaitRule("198.18.0.1", block.RuleCleared)
	awaitScoreReset(a, "198.18.0.1")
	why := a.Why("198.18.0.1")
	wantContains(t, "answer after the unblock", why.Words, "unblocked on node mx3")
	isUnblock := func(h control.Audit) bool { return h.Who == "node mx3" && h.Action == "unblock" }
	if !slices.ContainsFunc(why.History, isUnblock) {
		t.Errorf("history after the unblock = %+v, want an unblock by node mx3", why.History)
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
	awaitScoreReset(b, "198.18.2.5")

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
	here, there := a.Why("198.18.0.2").Grounds, b.Why("198.18.0.2").Grounds
	if here == nil || !reflect.DeepEqual(here, there) {
		t.Errorf("the nodes have the grounds %+v and %+v, want the same ones", here, there)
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
func listEntries(t *testing.T, node *agenttest.Node) (list []string) {
	t.Helper()
	for _, kind := range []string{"block", "allow", "clear", "disallow"} {
		var page control.List
		node.Get("/v1/list", url.Values{"kind": {kind}, "all": {"1"}, "limit": {"0"}}, &page)
		for _, e := range page.Entries {
			list = append(list, fmt.Sprintln(e.Origin, e.Kind, e.Prefix, e.Cause, e.Until.Unix(), uint64(e.Stamp)))
		}
	}
	slices.Sort(list)
	return list
}

// entriesOnDisk returns the number of entries that would survive a crash of the agent. It reads a copy of the state
// file.
func entriesOnDisk(t *testing.T, node *agenttest.Node) int {
	t.Helper()
	dir, err := os.MkdirTemp("", "copy")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)

	content, err := os.ReadFile(node.Path("state.db"))
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "state.db")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}

	file, quarantined, err := store.Open(path, time.Now())
	if err != nil {
		return 0
	}
	defer file.Close()
	if quarantined != "" {
		return 0 // the file was copied during a commit
	}

	keys := map[string]bool{}
	err = file.Load(store.LoadFuncs{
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

	// A suspension applies only on the node that has ordered it.
	b.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: "mx1"}, &done)
	b.AwaitRule("198.18.0.1", block.RuleNone)
	b.AwaitRule("198.18.5.5", block.RuleNone)
	warned := func() bool {
		return slices.ContainsFunc(b.Status().Warnings, func(w string) bool {
			return strings.Contains(w, `"mx1" is suspended`) && strings.Contains(w, "origin clear mx1")
		})
	}
	if !warned() {
		t.Errorf("mx2 has the warnings %q, want one about the suspension of mx1", b.Status().Warnings)
	}
	if onB, onD := b.Peer("mx1").Suspended, d.Peer("mx1").Suspended; !onB || onD {
		t.Errorf("mx1 is suspended on mx2: %t, on mx3: %t, want true, false", onB, onD)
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
	awaitScoreReset(a, "198.18.0.1")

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
	awaitAccepted(b, good(11), 3)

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
	wantWarning(t, b, `"mx1" is suspended because it blocked 1`)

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
	for _, node := range c.Nodes {
		awaitAccepted(node, good(11), 3)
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

	for _, node := range c.Nodes {
		node.Await("suspends the faulty peer", func() bool { return node.Peer("mx8").Suspended })
		node.Await("has the same entries", func() bool {
			p := node.Peer("mx8")
			return p.Entries == flood+12 && p.Lag == 0
		})
		for i := range 12 {
			node.AwaitRule(good(i), block.RuleNone)
		}
		if s := node.Status(); s.Blocks.Blocks != 0 {
			t.Errorf("%s enforces %d blocks, want 0", node.Name, s.Blocks.Blocks)
		}
	}

	b.LogDictionaryAttack("198.18.0.1", 20) // the other nodes keep replicating normally
	a.AwaitRule("198.18.0.1", block.RuleBlock)

	var done control.Done
	a.Post("/v1/origin", control.OriginRequest{Do: "clear", Node: "mx8"}, &done)
	for _, node := range c.Nodes {
		node.Await("the change is replicated", func() bool {
			var d control.Done
			node.Post("/v1/origin", control.OriginRequest{Do: "resume", Node: "mx8"}, &d)
			return node.Status().Blocks.Blocks == 1
		})
		node.AwaitRule(bogus(7), block.RuleNone)
		node.AwaitRule(good(7), block.RuleNone)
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
			t.Fatalf("confirmation = %+v, want the stopped mx3 as unconfirmed", got)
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
	here, there := ask(a), ask(b)
	if here.Result != control.ResultBlocked {
		t.Errorf("mx1 answers %q, want a block", here.Words)
	}
	if there.Words != here.Words {
		t.Errorf("mx2 answers %q, want the answer of mx1, %q", there.Words, here.Words)
	}
	if !slices.Equal(there.PeersSearched, []string{"mx1"}) {
		t.Errorf("mx2 has searched the peers %q, want mx1", there.PeersSearched)
	}

	a.Stop()
	got := ask(b)
	if !slices.Equal(got.PeersNotSearched, []string{"mx1"}) {
		t.Errorf("with mx1 stopped, the peers not searched are %q, want mx1", got.PeersNotSearched)
	}
	wantContains(t, "notes with mx1 stopped", strings.Join(got.Notes, ""), "mx1 were not searched")
}
