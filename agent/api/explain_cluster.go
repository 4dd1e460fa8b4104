package api

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
)

// This file adds to an explanation what only operators and the helpdesk may see: where else in the cluster a client is
// blocked. peer_requests.go has the other side.

// WhyInCluster serves `mxshieldctl why` for an address or prefix.
func (ex *Explainer) WhyInCluster(ctx context.Context, prefix netip.Prefix) (control.Why, error) {
	prefixes := []netip.Prefix{prefix}
	replies := ex.opts.Cluster.Ask(ctx, cluster.BlockRequest{Prefixes: prefixes})
	nodes, failures := readReplies(replies, prefixes)
	why, statement := ex.explain(prefix, nodes, replies)
	ex.addFailedLogins(ctx, &why, failures)
	why.Nodes = nodes
	why.Words = wordsOf(&statement, why.DNSBL)

	ex.addPeers(&statement, &why)
	statement.Add("DNSBL", why.DNSBL.Warning())
	if len(nodes) > 0 {
		why.Summary = strings.TrimSuffix(statement.Text(), ".") + "."
	}
	why.Explanation = statement.Explanation()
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
			ex.addFailedLogins(ctx, sender.Why, failures)
		}
	}
	return nodes
}

// addPeers extends the statement about this node to all nodes.
func (ex *Explainer) addPeers(statement *control.Statement, why *control.Why) {
	subject := control.ShortPrefix(why.Prefix)
	placement := control.PlacementOf(why.Prefix, why.Nodes)
	inner := ex.blockOnPeersInside(why)

	switch {
	case why.Decision.Drop && why.PassReason != "": // the statement names the peers that drop the packets
	case why.Decision.Drop:
		statement.Add("nodes", placement.DescribePeers())
	case placement.Block != nil && why.NotBlocked == "":
		*statement = control.Statement{Result: subject + " " + placement.DescribeElsewhere(why.Now)}
		statement.Add("here", "This node does not have that block.")
	case placement.Block != nil:
		statement.Supersede(subject+" "+placement.DescribeElsewhere(why.Now), "here", "On this node, ")
	case inner.IsValid():
		elsewhere := control.PlacementOf(inner, why.Nodes).DescribeElsewhere(why.Now)
		result := fmt.Sprintf("%s contains %s, which %s", subject, control.ShortPrefix(inner), elsewhere)
		statement.Supersede(result, "here", "On this node, ")
	case len(placement.Others) > 0:
		statement.Add("nodes", "It is not blocked on "+control.SummarizeNames(placement.Others)+" either.")
	}

	statement.Add("nodes", control.DescribeSilentNodes(why.Nodes))
	isDroppedHere := why.Decision.Drop && why.PassReason == ""
	if !isDroppedHere && len(placement.Dropping) == 0 {
		statement.AddDoubt(control.DoubtAboutNodes(why.Nodes))
	}
}

// blockOnPeersInside returns a block within the network of why that only peers enforce, or the zero Prefix.
func (ex *Explainer) blockOnPeersInside(why *control.Why) netip.Prefix {
	for _, node := range why.Nodes {
		for _, inner := range node.Blocks {
			if !ex.Decide(inner.Prefix).Drop {
				return inner.Prefix
			}
		}
	}
	return netip.Prefix{}
}
