package api

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/evidence"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/mtareject"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/enforce/flood"
	"github.com/mxshield/mxshield/agent/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/enforce/probation"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/pipeline"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/bpf"
)

// ExplainerOptions holds the dependencies of Explainer.
type ExplainerOptions struct {
	Block     config.Block
	Clustered bool // whether this node is a member of a cluster
	DryRun    bool

	Node       string
	State      *store.Writer
	Table      *block.Table
	Shield     *bpf.Shield // nil in dry-run mode
	Attachment *datapath.Attachment
	Ports      *datapath.Ports

	History  *history.History
	Evidence *evidence.Reader
	Cluster  *cluster.Cluster

	Lists      *pipeline.DNSLists
	MTARejects *mtareject.Tracker

	Preaccept *preaccept.Checker // nil unless dns.before_accept is set
	Floods    flood.PortGroups   // nil if limits.flood is off
	Engine    *engine.Engine
	Probation *probation.Listener // nil if this node gives no trials

	Logins *accounts.Tracker
	Hooks  Hooks
}

// Explainer serves `mxshieldctl why`. It changes no blocks, but collects
// what the other components know about an address: the blocklist's decision, the evidence from the logs, and the trials
// in which a blocked client can show that it is legitimate.
type Explainer struct{ opts ExplainerOptions }

// NewExplainer returns a new Explainer that uses the dependencies in o.
func NewExplainer(o ExplainerOptions) *Explainer { return &Explainer{o} }

// These are the maximum numbers of audit records, and of blocks within a network, that Why returns.
const (
	maxWhyHistory = 20
	maxWhyInside  = 5
)

// Why returns the decision for an address or prefix, with its evidence and a readable explanation. It asks no peer.
func (ex *Explainer) Why(prefix netip.Prefix) (control.Why, error) {
	why, statement := ex.explain(prefix, nil, nil)
	why.Words = wordsOf(&statement, why.DNSBL)
	statement.Add("DNSBL", why.DNSBL.Warning())
	why.Explanation = statement.Explanation()
	return why, nil
}

// PassReason returns why this node drops no packets, or "" if it does.
func (ex *Explainer) PassReason() string {
	return control.PassReason(ex.opts.Attachment.OffMarker() != nil, ex.opts.DryRun)
}

// explain returns the facts about a prefix, and the statement about this node's decision. nodes and replies have the
// answers of the peers, if they were asked.
func (ex *Explainer) explain(
	prefix netip.Prefix, nodes []control.NodeReport, replies []cluster.Reply,
) (control.Why, control.Statement) {
	now := time.Now()
	addr := prefix.Addr()
	isClient := !isNetwork(&ex.opts.Block, prefix)
	why := control.Why{
		Prefix:   prefix,
		Now:      now.UTC(),
		Decision: ex.opts.Table.Decide(prefix, now),
		Owner:    ex.opts.Hooks.Owner(addr),
		DNSBL:    ex.dnsblReport([]netip.Prefix{prefix}, replies, now),
	}
	why.SetEntries(ex.opts.Table)
	why.Decision.Until = why.Decision.Until.UTC()
	if !why.Decision.Drop {
		reason := ex.opts.Engine.ReasonNotBlocked(prefix, ex.opts.MTARejects, now)
		why.NotBlocked = reason.Text
		why.BriefReason = reason.Brief
	}

	// Add what the client has done.
	ex.addEvidence(&why)
	standing := ex.opts.History.Standing(addr, now) // its score, accepted mail and logins
	if isClient && standing.ExemptReason != "" {
		why.Warnings = append(why.Warnings, exemptionWarning(&standing, &why.Decision))
	}
	if standing.IsScored {
		ex.addScoreDetails(&why, standing)
	}
	if isClient && ex.opts.History.NeedsReview(addr, now) {
		client := newKnownClient(&ex.opts.Block, addr, why.Decision.By)
		reviewer := reviewer{ex.opts.Node, ex.opts.History, ex.opts.Engine}
		why.Activity = reviewer.activityOf([]knownClient{client}, false, now)
	}

	// Add what happens to its connections.
	why.Before = ex.opts.Preaccept.Explain(prefix) // the DNSBL check before a connection is accepted
	if !why.Decision.Drop {
		why.NoWait = ex.opts.Floods.ExplainKnownSender(addr) // why a flood never delays it
	}
	if !why.Decision.Drop && why.NoWait == "" {
		why.Waits = ex.opts.Floods.ExplainDelay(addr)
	}
	why.Ports = ex.opts.Ports.BlockedPorts(&why.Decision)
	if why.Decision.Drop {
		ex.addEnforcement(&why, nodes, now)
	}
	why.Warnings = append(why.Warnings, ex.opts.Ports.UnfilteredWarnings(why.Ports)...)
	if why.Decision.Unenforced != "" {
		why.Warnings = append(why.Warnings, "this is not yet enforced by the eBPF filter: "+why.Decision.Unenforced)
	}

	// Describe the fields that have been set so far.
	statement := ex.summarize(&why, isClient, now)
	if !prefix.IsSingleIP() {
		ex.addBlocksInside(&why, &statement, now)
	}

	if isClient {
		ex.addAllowance(&why, now)
	}

	// Add the ways in which a block can end early.
	if why.Decision.Drop {
		ex.addProbation(&why, now)
		if isClient {
			why.Page = ex.opts.Hooks.PageLink(addr, why.Decision.Until)
		}
		why.Unblock = ex.describeUnblock(prefix)
	}
	return why, statement
}

// addEvidence adds the evidence for the block in why, if there is one, and the audit trail of the prefix.
func (ex *Explainer) addEvidence(why *control.Why) {
	if entry := why.Decision.By; entry != nil && entry.Kind == block.Block {
		why.Drops = datapath.DropCount(ex.opts.Shield, entry.Prefix)
		evidence.AddStored(why, ex.opts.Table, ex.opts.Node, ex.opts.Evidence.Stored)
		why.Grounds = ex.opts.Evidence.ExplainBlock(entry, why.Prefix.Addr()) // the summary that peers also have
	}

	var err error
	why.History, err = ex.opts.State.History(why.Prefix, maxWhyHistory)
	if err != nil {
		why.Warnings = append(why.Warnings, "cannot read the block history: "+err.Error())
	}
}

// summarize returns the statement about the decision, and adds the DNSBL results to why.
func (ex *Explainer) summarize(why *control.Why, isClient bool, now time.Time) control.Statement {
	addr := why.Prefix.Addr()
	rejection := "" // why the mail server itself rejects the client
	if isClient {
		rejection = ex.opts.MTARejects.DescribeRejection(addr)
	}

	// The summary omits rejections that a delivery has superseded.
	current := rejection
	if _, at, _ := ex.opts.MTARejects.RejectingList(addr); !at.IsZero() && !why.DNSBL.Rejects(why.Prefix) {
		current = ""
	}
	statement := stateDecision(why, ex.opts.Node, current, now)
	switch {
	case why.Decision.Drop && why.PassReason == "": // a rejection does not change the answer
	case why.DNSBL.Rejects(why.Prefix):
		statement.AddDoubt(why.DNSBL.Doubt(control.ShortPrefix(why.Prefix)))
	case current != "":
		statement.AddDoubt(ex.opts.MTARejects.DescribeRejectionBriefly(addr))
	}

	why.Lists = ex.opts.Lists.Describe(addr)
	if why.Lists != "" && rejection != "" {
		why.Lists += "; "
	}
	why.Lists += rejection
	return statement
}

// addBlocksInside adds the blocks within a range to the entries of why, and their number to the statement.
func (ex *Explainer) addBlocksInside(why *control.Why, statement *control.Statement, now time.Time) {
	prefix := why.Prefix
	inside, n := ex.opts.Table.Inside(prefix, maxWhyInside, now)
	why.Entries = append(why.Entries, inside...)
	if n == 0 {
		return
	}

	contents := fmt.Sprintf("contains %s (see `mxshieldctl list %s`)", hint.Count(n, "block", "blocks"), prefix)
	if why.Decision.Rule == block.RuleNone && why.Waits == "" {
		*statement = control.Statement{Result: fmt.Sprintf("%s is not blocked as a whole, but it %s", prefix, contents)}
	} else if why.Decision.Drop {
		statement.Add("inside", "It also "+contents)
	} else {
		statement.Supersede(fmt.Sprintf("%s %s", prefix, contents), "network", "As a whole, ")
	}
}

// describeUnblock tells how to unblock p, and what that does.
func (ex *Explainer) describeUnblock(p netip.Prefix) string {
	text := "run `mxshieldctl unblock " + control.ShortPrefix(p) + "` to end the block immediately"
	if ex.opts.Clustered {
		text += " on all nodes"
	}
	return text + ", reset the score to 0 and start a 1h grace period without automatic blocks (see --hold)"
}

// addEnforcement adds to why which nodes enforce its block, if not all of them do. The peers lack a block that was not
// replicated, and this node does not enforce it in a dry run or while filtering is off.
func (ex *Explainer) addEnforcement(why *control.Why, nodes []control.NodeReport, now time.Time) {
	by := why.Decision.By
	isNormallyShared := ex.opts.Clustered && by.Cause != block.Feed && !by.Local
	if isNormallyShared {
		why.Unshared = !slices.ContainsFunc(ex.opts.Table.CoveringBlocks(why.Prefix, now), isInReplicationLog)
	}

	why.PassReason = ex.PassReason()
	if why.PassReason == "" {
		return
	}

	// For a peer that has not answered, go by the entries that it should have.
	placement := control.PlacementOf(why.Prefix, nodes)
	answered := slices.Concat(placement.Dropping, placement.Passing, placement.Others)
	assumed := enforcingPeers(ex.opts.Table, ex.opts.Cluster, why.Prefix, now)
	assumed = slices.DeleteFunc(assumed, func(name string) bool { return slices.Contains(answered, name) })
	why.EnforcedBy = slices.Concat(placement.Dropping, assumed)
	if len(why.EnforcedBy) > 0 {
		why.PassReason += ", but they are dropped on " + control.SummarizeNames(why.EnforcedBy)
	}
	why.Warnings = append(why.Warnings, why.PassReason)
}

// isInReplicationLog reports whether an entry is meant for the peers. Only such entries get a sequence number.
func isInReplicationLog(e block.Entry) bool { return e.Seq != 0 }

// enforcingPeers returns the peers that enforce a block of p.
func enforcingPeers(table *block.Table, peers *cluster.Cluster, p netip.Prefix, now time.Time) []string {
	isShared := func(e block.Entry) bool {
		// Peers ignore automatic blocks of networks.
		client := block.SourceOf(e.Prefix.Addr(), block.SourceBits6)
		if e.Automatic() && e.Prefix.Bits() < client.Bits() {
			return false
		}
		// Outside a cluster, entries are numbered in epoch 0. They are not replicated if the node joins one later.
		if block.ListEpoch(e.Epoch) == block.ListEpoch(0) {
			return false
		}
		return isInReplicationLog(e)
	}

	if !slices.ContainsFunc(table.CoveringBlocks(p, now), isShared) {
		return nil
	}
	return peers.EnforcingPeers()
}

// exemptionWarning says from which blocks a client is exempt, and why. An exemption does not end a manual block or
// an earlier one, so for these it says whom the block may affect.
func exemptionWarning(standing *history.Standing, decision *block.Decision) string {
	if decision.Drop && (!standing.SubmissionOnly || decision.Scope == block.ScopeAll) {
		role, _, _ := strings.Cut(standing.ExemptReason, ";") // the rest describes the exemption
		return "the block may affect other senders or users: " + role
	}
	if standing.SubmissionOnly {
		return "exempt from automatic blocks of the submission ports: " + standing.ExemptReason
	}
	return "exempt from automatic blocks: " + standing.ExemptReason
}

// addScoreDetails adds the client's current score and its evidence to why. It must be called after addEvidence.
func (ex *Explainer) addScoreDetails(why *control.Why, standing history.Standing) {
	source := ex.opts.Block.SourceOf(why.Prefix.Addr())
	current := evidence.ForAPI(source, &standing.Evidence, ex.opts.History.Samples(source))

	// Omit a score that an unblock has reset.
	if current.Score == 0 && current.Accepted == 0 && len(current.Counts) == 0 {
		return
	}

	// Show the score if it adds to the evidence of the block, or if a block was lifted, as after a passed trial.
	wasLifted := why.Decision.Clear != nil && why.Decision.Clear.IsLift()
	if wasLifted || !isSameEvidence(why.Evidence, current) {
		why.Known = current
	}
}

// isSameEvidence reports whether the client has done nothing since the earlier evidence, which may be nil.
func isSameEvidence(earlier, current *control.Evidence) bool {
	return earlier != nil && earlier.Last.Equal(current.Last) && maps.Equal(earlier.Counts, current.Counts)
}

// Decide returns the current blocklist decision for packets from p.
func (ex *Explainer) Decide(p netip.Prefix) block.Decision {
	return ex.opts.Table.Decide(p, time.Now())
}

// Inside returns up to limit blocks within the prefix p, and their total number.
func (ex *Explainer) Inside(p netip.Prefix, limit int) ([]block.Entry, int) {
	return ex.opts.Table.Inside(p, limit, time.Now())
}
