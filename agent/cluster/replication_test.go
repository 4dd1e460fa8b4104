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
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// These are numbers of unknown recipients for LogDictionaryAttack. Each counts 10 points unless it is taken for a
// repeat, and 100 points cause a block.
const (
	enoughToBlock = 20
	tooFewToBlock = 8
)

// defaultConfig adds no keys to the config of a node. The nodes of a cluster are named mx1, mx2 and so on.
const defaultConfig = ""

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
	mx1 := c.Add(defaultConfig)
	mx1.LogDictionaryAttack("198.18.0.1", enoughToBlock)
	mx1.AwaitRule("198.18.0.1", block.RuleBlock)
	mx1.AwaitLog(`"client blocked" dry_run=true prefix=198.18.0.1/32`)
	mx2 := c.Add("allow: [198.18.9.0/24]")
	mx3 := c.Add(defaultConfig)
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	checkExplanations(t, mx1.Why("198.18.0.1"), mx2.Why("198.18.0.1"))

	// Any node can lift the block, which also resets the score on the node that created it.
	mx3.Unblock("198.18.0.1")
	c.AwaitRule("198.18.0.1", block.RuleCleared)
	awaitScoreReset(mx1, "198.18.0.1")
	why := mx1.Why("198.18.0.1")
	wantContains(t, "answer after the unblock", why.Words, "unblocked on node mx3")
	isUnblock := func(h control.Audit) bool { return h.Who == "node mx3" && h.Action == "unblock" }
	mx1.Await("records the unblock by mx3 in its history", func() bool {
		return slices.ContainsFunc(mx1.Why("198.18.0.1").History, isUnblock)
	})
	mx1.AwaitLog(`"manual change replicated from peer" node=mx3`)

	// The grace period after an unblock also applies on the other nodes.
	const recipientsInGracePeriod = 30
	mx2.LogDictionaryAttack("198.18.0.1", recipientsInGracePeriod)
	mx2.Await("reads on", func() bool { return mx2.Status().Events["unknown_recipient"] >= recipientsInGracePeriod })
	c.AwaitRule("198.18.0.1", block.RuleCleared)

	// Manual blocks, allows and disallows are replicated.
	mx2.Block("198.18.1.0/24")
	c.AwaitRule("198.18.1.77", block.RuleManualBlock)
	var done control.Done
	mx3.Post("/v1/allow", control.BlockRequest{Prefix: "198.18.1.7"}, &done)
	c.AwaitRule("198.18.1.7", block.RuleManualAllow)
	mx1.Post("/v1/disallow", control.BlockRequest{Prefix: "198.18.1.7"}, &done)
	c.AwaitRule("198.18.1.7", block.RuleManualBlock)
	mx1.Unblock("198.18.1.0/24")
	c.AwaitRule("198.18.1.77", block.RuleCleared)

	// Unblocking a network on another node resets the scores of the addresses in it.
	mx2.LogDictionaryAttack("198.18.2.5", 6) // 60 points, which cause no block
	mx2.Await("scores", func() bool { return mx2.Why("198.18.2.5").Known != nil })
	mx3.Unblock("198.18.2.0/24")
	awaitScoreReset(mx2, "198.18.2.5")

	// The allowlist in a node's config applies only on that node.
	mx1.Block("198.18.9.7")
	mx1.AwaitRule("198.18.9.7", block.RuleManualBlock)
	mx3.AwaitRule("198.18.9.7", block.RuleManualBlock)
	mx2.Await("has the entry too", func() bool { return len(mx2.Why("198.18.9.7").Entries) > 0 })
	mx2.AwaitRule("198.18.9.7", block.RuleConfig)

	// Peers are never blocked.
	mx3Addr := netip.MustParseAddrPort(mx3.Bind).Addr()
	exemptsMX3 := func(n block.Never) bool { return n.Rule == "cluster peer mx3" && n.Prefix.Addr() == mx3Addr }
	mx1.Await("keeps mx3 open", func() bool { return slices.ContainsFunc(mx1.Status().Never, exemptsMX3) })

	// A block that is made while the peers are up arrives with its grounds too.
	mx1.LogDictionaryAttack("198.18.0.2", enoughToBlock)
	c.AwaitRule("198.18.0.2", block.RuleBlock)
	onMX1 := mx1.Why("198.18.0.2").Grounds
	onMX2 := mx2.Why("198.18.0.2").Grounds
	if onMX1 == nil || !reflect.DeepEqual(onMX1, onMX2) {
		t.Errorf("mx1 has the grounds %+v and mx2 has %+v, want the same ones", onMX1, onMX2)
	}

	// A node that was down keeps its stored entries and catches up on the new ones.
	known := len(listEntries(t, mx2))
	mx2.Await("has written all", func() bool { return entriesOnDisk(t, mx2) >= known })
	mx2.Stop()
	mx1.Unblock("198.18.0.2")
	mx3.LogDictionaryAttack("198.18.0.3", enoughToBlock)
	mx2.Start()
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

// warnsOfSuspendedMX1 reports whether the node warns that mx1 is suspended, and says how to clear its entries.
func warnsOfSuspendedMX1(node *agenttest.Node) bool {
	return slices.ContainsFunc(node.Status().Warnings, func(w string) bool {
		return strings.Contains(w, `"mx1" is suspended`) && strings.Contains(w, "origin clear mx1")
	})
}

// A node's entries can be suspended on one peer and resumed later, or cleared on all nodes.
func TestSuspendResumeAndClearOrigin(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(defaultConfig)
	mx2 := c.Add(defaultConfig)
	mx3 := c.Add(defaultConfig)

	var done control.Done
	mx1.LogDictionaryAttack("198.18.0.1", enoughToBlock)
	mx1.Post("/v1/allow", control.BlockRequest{Prefix: "198.18.5.5"}, &done)
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	c.AwaitRule("198.18.5.5", block.RuleManualAllow)

	// A suspension applies only on the node that has ordered it.
	mx2.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: "mx1"}, &done)
	mx2.AwaitRule("198.18.0.1", block.RuleNone)
	mx2.AwaitRule("198.18.5.5", block.RuleNone)
	if !warnsOfSuspendedMX1(mx2) {
		t.Errorf("mx2 has the warnings %q, want one about the suspension of mx1", mx2.Status().Warnings)
	}
	if !mx2.Peer("mx1").Suspended {
		t.Error("mx2 does not list mx1 as suspended, want it suspended")
	}
	if mx3.Peer("mx1").Suspended {
		t.Error("mx3 lists mx1 as suspended, want it suspended only on mx2")
	}

	// New blocks of mx1 still reach both peers, but only mx3 enforces them.
	mx3.AwaitRule("198.18.0.1", block.RuleBlock)
	mx1.LogDictionaryAttack("198.18.0.2", enoughToBlock)
	mx3.AwaitRule("198.18.0.2", block.RuleBlock)
	mx2.Await("has the entry too", func() bool { return len(mx2.Why("198.18.0.2").Entries) > 0 })
	mx2.AwaitRule("198.18.0.2", block.RuleNone)

	// The suspension survives a restart.
	mx2.Stop()
	mx2.Start()
	if !warnsOfSuspendedMX1(mx2) {
		t.Error("the suspension was lost on restart")
	}
	mx2.AwaitRule("198.18.0.2", block.RuleNone)

	// After resuming, mx2 enforces both blocks.
	mx2.Post("/v1/origin", control.OriginRequest{Do: "resume", Node: "mx1"}, &done)
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	c.AwaitRule("198.18.0.2", block.RuleBlock)

	// Clearing the origin removes its entries on all nodes and resets its own scores.
	mx3.Post("/v1/origin", control.OriginRequest{Do: "clear", Node: "mx1"}, &done)
	for _, p := range []string{"198.18.0.1", "198.18.0.2", "198.18.5.5"} {
		c.AwaitRule(p, block.RuleNone)
	}
	awaitScoreReset(mx1, "198.18.0.1")

	// Later blocks of mx1 are enforced again.
	mx1.LogDictionaryAttack("198.18.0.1", enoughToBlock)
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	awaitSameEntries(t, c)

	// A node can neither suspend itself nor clear an unknown node.
	mustReject(t, mx2, "/v1/origin", control.OriginRequest{Do: "suspend", Node: "mx2"})
	mustReject(t, mx2, "/v1/origin", control.OriginRequest{Do: "clear", Node: "mx9"})
}

// Blocks of this many senders, each of which has delivered this many messages, are enough to get a node suspended.
const (
	knownSenders      = 12
	messagesPerSender = 3
)

// knownSender returns the address of known sender number i. Each is in a different network.
func knownSender(i int) string { return fmt.Sprintf("101.%d.7.1", i) }

// A peer that blocks sources whose mail this node has accepted is soon suspended. Clearing the origin removes its
// blocks.
func TestNodeThatBlocksKnownSendersIsSuspended(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(defaultConfig)
	mx2 := c.Add(defaultConfig)
	mx3 := c.Add(defaultConfig)

	// The senders deliver mail to mx2.
	for i := range knownSenders {
		mx2.Deliver(knownSender(i), messagesPerSender)
	}
	awaitAccepted(mx2, knownSender(knownSenders-1), messagesPerSender)

	// mx1 blocks them, because their offences outweigh the mail that mx2 has accepted. mx3 enforces the blocks.
	const recipientsPerSender = 30
	for i := range knownSenders {
		mx1.LogDictionaryAttack(knownSender(i), recipientsPerSender)
	}
	for i := range knownSenders {
		mx3.AwaitRule(knownSender(i), block.RuleBlock)
	}

	// mx2 does not.
	mx2.Await("suspends mx1", func() bool { return mx2.Peer("mx1").Suspended })
	for i := range knownSenders {
		mx2.AwaitRule(knownSender(i), block.RuleNone)
	}
	wantWarning(t, mx2, `"mx1" is suspended because it blocked 1`)

	// Clear the origin once it has read all lines, so that none of them causes a new block.
	const allRecipients = knownSenders * recipientsPerSender
	mx1.Await("has read all", func() bool { return mx1.Status().Events["unknown_recipient"] == allRecipients })
	mx2.Post("/v1/origin", control.OriginRequest{Do: "clear", Node: "mx1"}, new(control.Done))
	for i := range knownSenders {
		c.AwaitRule(knownSender(i), block.RuleNone)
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
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	unknownClient := func(i int) string { return fmt.Sprintf("102.%d.%d.%d", i>>16, i>>8&255, i&255) }

	for i := range knownSenders {
		mx1.Deliver(knownSender(i), messagesPerSender)
		mx2.Deliver(knownSender(i), messagesPerSender)
	}
	for _, node := range c.Nodes {
		awaitAccepted(node, knownSender(knownSenders-1), messagesPerSender)
	}

	// The faulty peer blocks many unknown clients, and the known senders among the first of them.
	faulty := c.AddReplica("mx8", agenttest.CurrentWire, mx1.Bind)
	now := time.Now()
	blockOnFaultyPeer := func(p string) {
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
		blockOnFaultyPeer(unknownClient(i))
		if i < knownSenders {
			blockOnFaultyPeer(knownSender(i))
		}
	}

	// Both nodes receive all of its blocks, and enforce none.
	for _, node := range c.Nodes {
		node.Await("suspends the faulty peer", func() bool { return node.Peer("mx8").Suspended })
		node.Await("has the same entries", func() bool {
			p := node.Peer("mx8")
			return p.Entries == flood+knownSenders && p.Lag == 0
		})
		for i := range knownSenders {
			node.AwaitRule(knownSender(i), block.RuleNone)
		}
		if s := node.Status(); s.Blocks.Blocks != 0 {
			t.Errorf("%s enforces %d blocks, want 0", node.Name, s.Blocks.Blocks)
		}
	}

	mx2.LogDictionaryAttack("198.18.0.1", enoughToBlock) // the other nodes keep replicating normally
	mx1.AwaitRule("198.18.0.1", block.RuleBlock)

	// After its entries are cleared, the peer can be resumed. Only the block that mx2 has made is left.
	var done control.Done
	mx1.Post("/v1/origin", control.OriginRequest{Do: "clear", Node: "mx8"}, &done)
	for _, node := range c.Nodes {
		node.Await("the change is replicated", func() bool {
			node.Post("/v1/origin", control.OriginRequest{Do: "resume", Node: "mx8"}, new(control.Done))
			return node.Status().Blocks.Blocks == 1
		})
		node.AwaitRule(unknownClient(7), block.RuleNone)
		node.AwaitRule(knownSender(7), block.RuleNone)
	}

	blockOnFaultyPeer("103.0.0.1") // new entries of the cleared node are enforced again
	c.AwaitRule("103.0.0.1", block.RuleBlock)
}

// The response to an unblock counts the peers that have applied it, and names those that have not answered.
func TestUnblockReportsUnconfirmedPeers(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(defaultConfig)
	mx2 := c.Add(defaultConfig)
	stopped := c.Add(defaultConfig)
	c.AwaitMembers()
	stopped.Stop()

	mx1.Block("198.18.0.1")
	mx2.AwaitRule("198.18.0.1", block.RuleManualBlock)
	mx1.Await("mx2 confirms", func() bool { // a busy machine may need more than one attempt
		got := mx1.Unblock("198.18.0.1").Cluster
		if got == nil || !slices.Contains(got.Unconfirmed, "mx3") {
			t.Fatalf("confirmation = %+v, want the stopped mx3 as unconfirmed", got)
		}
		return got.Confirmed == 1
	})
	if w := mx2.Why("198.18.0.1"); w.Decision.Drop {
		t.Errorf("mx2 confirmed the unblock but still reports: %s", w.Words)
	}
}

// A node that is asked about an envelope sender searches the logs of its peers, and says so if it cannot.
func TestSenderLookupSearchesLogsOfPeers(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	mx1.LogDictionaryAttack("198.18.0.1", enoughToBlock) // the envelope sender is s@example.net
	c.AwaitRule("198.18.0.1", block.RuleBlock)

	here := ask(mx1, "s@example.net")
	there := ask(mx2, "s@example.net")
	if here.Result != control.ResultBlocked {
		t.Errorf("mx1 answers %q, want a block", here.Words)
	}
	if there.Words != here.Words {
		t.Errorf("mx2 answers %q, want the answer of mx1, %q", there.Words, here.Words)
	}
	if !slices.Equal(there.PeersSearched, []string{"mx1"}) {
		t.Errorf("mx2 has searched the peers %q, want mx1", there.PeersSearched)
	}

	mx1.Stop()
	got := ask(mx2, "s@example.net")
	if !slices.Equal(got.PeersNotSearched, []string{"mx1"}) {
		t.Errorf("with mx1 stopped, the peers not searched are %q, want mx1", got.PeersNotSearched)
	}
	wantContains(t, "notes with mx1 stopped", strings.Join(got.Notes, ""), "mx1 were not searched")
}

func TestMarkOfImportedBlockIsReplicated(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(defaultConfig)
	mx2 := c.Add(defaultConfig)

	order := control.Order{Kind: block.Block, Prefix: netip.MustParsePrefix("198.18.0.1/32"), Imported: true}
	mx1.Post("/v1/orders", order, new(control.OrderSummary))

	mx2.AwaitRule("198.18.0.1", block.RuleManualBlock)
	if got := mx2.Why("198.18.0.1").Decision.By; !got.IsImported() {
		t.Errorf("mx2 has %+v, want an imported block", got)
	}
}
