package diagnose

import (
	"fmt"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
)

// searchLogs searches the local mail logs, and also those of the peers if q is about a domain. It returns the clients
// that used the domain in MAIL FROM.
func (c *inquiry) searchLogs(q logsearch.Query) []logsearch.Source {
	if c.SearchLogs == nil {
		c.addNote("The mail logs were not searched because the agent is not running.")
		return nil
	}

	var remote []logsearch.PeerResult
	var peerSearch task.Group
	if c.Peers != nil && q.Domain != "" && !c.mayBeLoginName {
		peerSearch.Go(func() { remote = logsearch.SearchPeers(c.ctx, c.Peers, q) })
	}

	found := c.SearchLogs(c.ctx, q)
	c.answer.Logs = &control.LogSearchExtent{
		Since: found.SearchedSince,
		Bytes: found.BytesSearched,
		Whole: found.Complete,
	}
	for _, id := range found.Unsearchable {
		c.addNote("The log input %s was not searched because it is not stored where the agent can read it.", id)
	}
	for _, err := range found.ReadErrors {
		c.addNote("A log was not searched completely: %s.", control.Printable(err.Error()))
	}

	peerSearch.Wait()
	c.mergePeerResults(&found, remote, q.Mailbox != "")
	c.recordPeerCoverage(remote)

	c.loggedMailPhrase = "its most recent message"
	if found.FromOtherMailbox {
		c.loggedMailPhrase = "the most recent message from " + q.Domain
	}
	c.answer.Passed = toAPILogMatch(found.Accepted)
	c.answer.Refused = toAPILogMatch(found.Rejected)
	if r := found.Rejected; r != nil {
		c.loggedRejectionVerb = rejectionVerb(r.Kind, FindReply(r.Line))
	}
	return found.Sources
}

// mergePeerResults merges the peers' log search results into the local result. Peers search only by domain, so their
// matches do not replace a local match for the exact email address.
func (c *inquiry) mergePeerResults(found *logsearch.Result, peers []logsearch.PeerResult, isMailbox bool) {
	hasExactMatch := isMailbox && !found.FromOtherMailbox && (found.Accepted != nil || found.Rejected != nil)
	var newer *logsearch.Match // a rejection on a peer that is newer than the last local match for the email address
	for _, peer := range peers {
		found.Sources = append(found.Sources, peer.Sources...)

		hasMatch := peer.Accepted != nil || peer.Rejected != nil
		if hasMatch && !hasExactMatch {
			found.Accepted = laterEvent(found.Accepted, peer.Accepted)
			found.Rejected = laterEvent(found.Rejected, peer.Rejected)
			found.FromOtherMailbox = isMailbox
			continue
		}
		lastLocal := laterEvent(found.Accepted, found.Rejected)
		if laterEvent(lastLocal, peer.Rejected) == peer.Rejected {
			newer = laterEvent(newer, peer.Rejected)
		}
	}

	slices.SortStableFunc(found.Sources, func(a, b logsearch.Source) int { return b.LastSeen.Compare(a.LastSeen) })
	found.Sources = found.Sources[:min(len(found.Sources), maxLoggedSources)]

	if newer != nil {
		c.addNote("Later, at %s, node %s %s mail from this domain sent by %s: %s. "+
			"Repeat the lookup on that node to see whether it was from this sender.",
			control.FormatClock(newer.Time, c.now), newer.Node, rejectionVerb(newer.Kind, ""), newer.Source,
			describeLogEvent(newer))
	}
}

// recordPeerCoverage records in the answer which peers have searched their logs, and how far back.
func (c *inquiry) recordPeerCoverage(peers []logsearch.PeerResult) {
	failed := map[string][]string{} // node names by error message
	var reasons []string            // the keys of failed, in the order of their first occurrence
	for _, peer := range peers {
		if peer.Err != nil {
			reason := control.Printable(fmt.Sprintf("%.100s", peer.Err))
			if failed[reason] == nil {
				reasons = append(reasons, reason)
			}
			failed[reason] = append(failed[reason], peer.Node)
			c.answer.PeersNotSearched = append(c.answer.PeersNotSearched, peer.Node)
			continue
		}

		c.answer.PeersSearched = append(c.answer.PeersSearched, peer.Node)
		if logs := c.answer.Logs; !peer.Complete {
			logs.Whole = false
			if peer.SearchedSince.After(logs.Since) {
				logs.Since = peer.SearchedSince
			}
		}
	}

	for _, reason := range reasons {
		nodes := control.SummarizeNames(failed[reason])
		c.addNote("The logs on %s were not searched: %s. Repeat the lookup there.", nodes, reason)
	}
}

// maxLoggedSources limits the number of client addresses taken from the log searches of all nodes together, because
// deduplicating them takes quadratic time.
const maxLoggedSources = 2000

// laterEvent returns the later of two matches, each of which may be nil. It prefers a if their times are equal.
func laterEvent(a, b *logsearch.Match) *logsearch.Match {
	if a == nil || b != nil && b.Time.After(a.Time) {
		return b
	}
	return a
}

func toAPILogMatch(m *logsearch.Match) *control.LogMatch {
	if m == nil {
		return nil
	}
	return &control.LogMatch{
		Time:   m.Time.UTC(),
		Source: m.Source,
		Words:  describeLogEvent(m),
		Line:   m.Line,
		Log:    m.Log,
		Node:   m.Node,
	}
}
