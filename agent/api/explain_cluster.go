package api

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file adds to an explanation what only operators and the helpdesk may see: where else in the cluster a client is
// blocked, and under which accounts its logins fail. peer_requests.go has the other side.

// WhyInCluster serves `mxshieldctl why` for an address or prefix.
func (ex *Explainer) WhyInCluster(ctx context.Context, prefix netip.Prefix) (control.Why, error) {
	prefixes := []netip.Prefix{prefix}
	replies := ex.opts.Cluster.Ask(ctx, cluster.BlockRequest{Prefixes: prefixes})
	nodes, failures := readReplies(replies, prefixes)
	why, err := ex.explain(prefix, nodes, replies)
	if err != nil {
		return why, err
	}

	ex.addFailedLogins(&why, failures)
	why.Nodes = nodes
	if len(nodes) > 0 {
		why.Summary = appendSentences(ex.describeInCluster(&why), why.DNSBL.Warning())
	}
	why.Words = appendSentences(why.Words, why.DNSBL.Warning())
	return why, nil
}

// readReplies returns which of the prefixes each peer blocks, and the failed logins of those clients there.
func readReplies(
	replies []cluster.Reply, prefixes []netip.Prefix,
) (nodes []control.NodeReport, failures []accounts.HashedFailure) {
	isUnrelated := func(b control.NodeBlock) bool { return !slices.ContainsFunc(prefixes, b.Prefix.Overlaps) }
	for _, reply := range replies {
		node := control.NodeReport{Node: reply.Node, Passes: reply.Passes}
		node.Blocks = slices.DeleteFunc(reply.Blocks, isUnrelated)
		if reply.Err != nil {
			node.Error = reply.Err.Error()
		}
		nodes = append(nodes, node)
		failures = append(failures, reply.FailedLogins...)
	}
	return nodes, failures
}

// AskCluster returns which of the senders each peer blocks, and adds the failed logins to their explanations.
func (ex *Explainer) AskCluster(ctx context.Context, senders []control.AskSender) []control.NodeReport {
	var prefixes []netip.Prefix
	for _, sender := range senders {
		prefixes = append(prefixes, sender.Prefix)
	}

	replies := ex.opts.Cluster.Ask(ctx, cluster.BlockRequest{Prefixes: prefixes})
	nodes, failures := readReplies(replies, prefixes)
	for _, sender := range senders {
		if sender.Why != nil {
			ex.addFailedLogins(sender.Why, failures)
		}
	}
	return nodes
}

// describeInCluster returns the summary of why for all nodes.
func (ex *Explainer) describeInCluster(why *control.Why) string {
	local := strings.TrimSuffix(why.Words, ".") + "."
	silent := control.DescribeSilentNodes(why.Nodes)
	subject := control.ShortPrefix(why.Prefix)
	placement := control.PlacementOf(why.Prefix, why.Nodes)

	switch {
	case why.Decision.Drop && why.PassReason != "":
		return local + silent // it names the peers that drop the packets
	case why.Decision.Drop:
		return local + placement.DescribePeers() + silent
	case placement.Block != nil && why.NotBlocked == "":
		return subject + " " + placement.DescribeElsewhere(why.Now) + "." + silent + " This node does not have that block."
	case placement.Block != nil:
		return subject + " " + placement.DescribeElsewhere(why.Now) + "." + silent + " On this node, " + local
	}

	// A range may contain a block that only peers enforce.
	for _, node := range why.Nodes {
		for _, inner := range node.Blocks {
			if !ex.Decide(inner.Prefix).Drop {
				elsewhere := control.PlacementOf(inner.Prefix, why.Nodes).DescribeElsewhere(why.Now)
				return fmt.Sprintf("%s contains %s, which %s.%s On this node, %s",
					subject, control.ShortPrefix(inner.Prefix), elsewhere, silent, local)
			}
		}
	}

	if len(placement.Others) > 0 {
		local += " It is not blocked on " + control.SummarizeNames(placement.Others) + " either."
	}
	return local + silent
}

// maxFailedLogins limits the accounts that an explanation names.
const maxFailedLogins = 20

// addFailedLogins adds the accounts under which logins have failed from the client of why, here or on peers. It
// also adds those that have logged in afterwards.
func (ex *Explainer) addFailedLogins(why *control.Why, onPeers []accounts.HashedFailure) {
	client := why.Prefix.Addr()
	now := time.Now()

	// The search takes too long to be done for every address.
	evidence := ex.opts.History.Standing(client, now).Evidence
	hasFailedHere := evidence.Counts[maillog.AuthFailure] > 0
	mayHaveFailures := hasFailedHere || why.Decision.Scope == block.ScopeAll || len(onPeers) > 0
	if isNetwork(&ex.opts.Block, why.Prefix) || !mayHaveFailures {
		return
	}

	trustedNow := ex.opts.Table.TrustedNow(now)
	failed := ex.opts.Logins.FailedLoginsFrom(client, onPeers, trustedNow)
	why.FailedLogins = failed[:min(len(failed), maxFailedLogins)]

	// The records of the accounts lack the failures under other names, and those on peers.
	var failures []time.Time
	if hasFailedHere {
		failures = append(failures, evidence.First.Add(trustedNow.Sub(now)))
	}
	for _, f := range onPeers {
		if f.Client.Contains(client) {
			failures = append(failures, f.Last)
		}
	}
	logins := ex.opts.Logins.LoginsAfterFailures(client, failures, trustedNow)
	why.LoginsAfterFailures = logins[:min(len(logins), maxFailedLogins)]
}
