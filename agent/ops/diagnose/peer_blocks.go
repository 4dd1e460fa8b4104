package diagnose

import (
	"context"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
)

// This file asks the peers about servers, because a peer may block one that this node does not.

// maxAskedServers limits the servers about which the peers are asked at a time. A peer answers for maxSenders in each
// request.
const maxAskedServers = 4 * maxSenders

// askPeers returns which of the first maxAskedServers senders each peer blocks.
func (inq *inquiry) askPeers(ctx context.Context, senders []control.AskSender) (nodes []control.NodeReport) {
	if inq.AskCluster == nil {
		return nil
	}
	for batch := range slices.Chunk(senders[:min(len(senders), maxAskedServers)], maxSenders) {
		nodes = mergeReports(nodes, inq.AskCluster(ctx, batch))
	}
	return nodes
}

// mergeReports adds further reports of the peers to nodes. A peer that has answered only some requests has two reports,
// so that neither its blocks nor its failure is lost.
func mergeReports(nodes, more []control.NodeReport) []control.NodeReport {
	for _, report := range more {
		i := slices.IndexFunc(nodes, func(node control.NodeReport) bool {
			return node.Node == report.Node && (node.Error == "") == (report.Error == "")
		})
		if i < 0 {
			nodes = append(nodes, report)
			continue
		}

		for _, b := range report.Blocks {
			if !slices.ContainsFunc(nodes[i].Blocks, func(known control.NodeBlock) bool { return known.Prefix == b.Prefix }) {
				nodes[i].Blocks = append(nodes[i].Blocks, b)
			}
		}
	}
	return nodes
}

// silentIn returns the names of the peers that have not answered.
func silentIn(nodes []control.NodeReport) (names []string) {
	for _, node := range nodes {
		if node.Error != "" {
			names = append(names, node.Node)
		}
	}
	return names
}
