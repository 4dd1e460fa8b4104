package diagnose

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file extends an answer to the whole cluster, because a peer may block a sender that this node does not.

// addOtherNodes asks the peers about the senders in the answer, and says where else these are blocked.
func (inq *inquiry) addOtherNodes() {
	answer := &inq.answer
	if inq.AskCluster == nil || answer.Result == control.ResultElsewhere {
		return
	}

	// A peer may block an address of an account without knowing that. Such an address is listed only if it does, and is
	// sent only if the table has a block for it, so that the peers do not learn where a user logs in.
	listed := len(answer.Senders)
	for _, p := range inq.loginSources {
		if inq.senderIndex(p) < 0 && len(answer.Senders) < maxSenders && inq.hasBlockEntry(p) {
			answer.Senders = append(answer.Senders, control.AskSender{Prefix: p, Known: []string{foundByLogin}})
		}
	}
	if len(answer.Senders) == 0 {
		return
	}

	answer.Nodes = inq.AskCluster(inq.ctx, answer.Senders)
	elsewhere := inq.markBlockedElsewhere()
	added := slices.DeleteFunc(answer.Senders[listed:], func(s control.AskSender) bool { return s.BlockedOn == nil })
	answer.Senders = answer.Senders[:listed+len(added)]

	switch {
	case answer.Result == control.ResultBlocked && inq.Blocklist.Decide(answer.Senders[0].Prefix).Drop:
		if inq.PassReason == "" { // otherwise the summary already names the peers that enforce the block
			inq.statement.Add("nodes", control.PlacementOf(answer.Senders[0].Prefix, answer.Nodes).DescribePeers())
		}
	case answer.Result != control.ResultBlocked && len(elsewhere) > 0:
		inq.concludeBlockedElsewhere(elsewhere)
	}

	// The summary has its own sentence about the peers whose logs were not searched.
	searched := slices.DeleteFunc(slices.Clone(answer.Nodes),
		func(node control.NodeReport) bool { return slices.Contains(answer.PeersNotSearched, node.Node) })
	inq.statement.Add("nodes", control.DescribeSilentNodes(searched))
}

// hasSilentPeer reports whether a peer has not answered which of the senders it blocks.
func (inq *inquiry) hasSilentPeer() bool {
	return slices.ContainsFunc(inq.answer.Nodes, func(node control.NodeReport) bool { return node.Error != "" })
}

// hasBlockEntry reports whether the table has an unexpired block of p, whether or not this node enforces it.
func (inq *inquiry) hasBlockEntry(p netip.Prefix) bool {
	why, _ := inq.Blocklist.Why(p) // without entries on error
	return slices.ContainsFunc(why.Entries, func(e block.Entry) bool {
		return e.Kind == block.Block && (e.Until.IsZero() || e.Until.After(inq.now))
	})
}

// markBlockedElsewhere marks and returns the senders that only peers block. It adds those inside a sender's network.
func (inq *inquiry) markBlockedElsewhere() (elsewhere []control.AskSender) {
	answer := &inq.answer
	for _, node := range answer.Nodes {
		for _, b := range node.Blocks {
			if node.Passes != "" || inq.Blocklist.Decide(b.Prefix).Drop {
				continue
			}

			i := inq.senderIndex(b.Prefix)
			if i < 0 && len(answer.Senders) < maxSenders {
				inNetwork := func(s control.AskSender) bool { return s.Prefix.Overlaps(b.Prefix) }
				network := answer.Senders[slices.IndexFunc(answer.Senders, inNetwork)]
				i = len(answer.Senders)
				answer.Senders = append(answer.Senders, control.AskSender{Prefix: b.Prefix, Known: network.Known})
			}
			if i < 0 || answer.Senders[i].BlockedOn != nil || inq.isForger(answer.Senders[i]) {
				continue
			}

			sender := &answer.Senders[i]
			sender.BlockedOn = control.PlacementOf(b.Prefix, answer.Nodes).Dropping
			sender.Undo = "mxshieldctl unblock " + control.ShortPrefix(b.Prefix)
			elsewhere = append(elsewhere, *sender)
		}
	}

	slices.SortStableFunc(elsewhere, inq.compareSenders)
	return elsewhere
}

// concludeBlockedElsewhere sets ResultBlocked, and begins the summary with the first of the senders that only peers
// block.
func (inq *inquiry) concludeBlockedElsewhere(senders []control.AskSender) {
	answer := &inq.answer
	subject := control.ShortPrefix(senders[0].Prefix)
	switch {
	case slices.Contains(senders[0].Known, foundByLogin):
		subject += ", from which " + answer.About + " logs in,"
	case senders[0].Claimed():
		subject += ", which used the domain but is not listed in its DNS,"
	case subject != answer.About && !inq.isAboutWholeText():
		subject += ", which belongs to " + answer.About + ","
	}

	predicate := control.PlacementOf(senders[0].Prefix, answer.Nodes).DescribeElsewhere(inq.now)
	summary := fmt.Sprintf("%s %s.", subject, predicate)
	if answer.Result == control.ResultRefused {
		inq.statement.Supersede(summary, "here", "On this node: ")
	} else {
		inq.statement = control.Statement{Result: summary}
	}
	answer.Result = control.ResultBlocked
	inq.adviseUnblock(inq.sendersToUnblock(senders))
}
