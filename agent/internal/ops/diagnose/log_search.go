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
	var g task.Group
	if c.Peers != nil && q.Domain != "" && !c.mayBeLoginName {
		g.Go(func() { remote = logsearch.SearchPeers(c.ctx, c.Peers, q) })
	}
	found := c.SearchLogs(c.ctx, q)
	c.answer.Logs = &control.LogSearchExtent{
		Since: found.SearchedSince,
		Bytes: found.BytesSearched,
		Whole: found.Complete,
	}
	for _, id := range found.Unsearchable {
		c.addNote("The log input " + id + " was not searched because it is not stored where the agent can read it.")
	}
	for _, err := range found.ReadErrors {
		c.addNote("A log was not searched completely: " + control.Printable(err.Error()) + ".")
	}
	g.Wait()
	c.mergePeerResults(&found, remote, q.Mailbox != "")
	c.loggedMailPhrase = "its most recent message"
	if found.FromOtherMailbox {
		c.loggedMailPhrase = "the most recent message from " + q.Domain
	}
	c.answer.Passed, c.answer.Refused = toAPILogMatch(found.Accepted), toAPILogMatch(found.Rejected)
	if r := found.Rejected; r != nil {
		c.loggedRejectionVerb = rejectionVerb(r.Kind, FindReply(r.Line))
	}
	return found.Sources
}

// mergePeerResults merges the peers' log search results into the local result. Peers search only by domain, so their
// matches do not replace a local match for the exact email address.
func (c *inquiry) mergePeerResults(found *logsearch.Result, peers []logsearch.PeerResult, mailbox bool) {
	exact := mailbox && !found.FromOtherMailbox && (found.Accepted != nil || found.Rejected != nil)
	logs := c.answer.Logs
	failed := map[string][]string{} // node names by error message
	var reasons []string
	var newer *logsearch.Match // a rejection on a peer that is newer than the last local match for the email address
	for i := range peers {
		p := &peers[i]
		found.Sources = append(found.Sources, p.Sources...)
		if !exact && (p.Accepted != nil || p.Rejected != nil) {
			found.Accepted, found.Rejected, found.FromOtherMailbox = laterEvent(found.Accepted, p.Accepted), laterEvent(found.Rejected, p.Rejected), mailbox
		} else if r := p.Rejected; r != nil && laterEvent(laterEvent(found.Accepted, found.Rejected), r) == r {
			newer = laterEvent(newer, r)
		}
		if p.Err != nil {
			reason := control.Printable(fmt.Sprintf("%.100s", p.Err))
			failed[reason] = append(failed[reason], p.Node)
			if len(failed[reason]) == 1 {
				reasons = append(reasons, reason)
			}
			c.answer.PeersNotSearched = append(c.answer.PeersNotSearched, p.Node)
			continue
		}
		c.answer.PeersSearched = append(c.answer.PeersSearched, p.Node)
		if !p.Complete {
			logs.Whole = false
			if p.SearchedSince.After(logs.Since) {
				logs.Since = p.SearchedSince
			}
		}
	}
	if newer != nil {
		c.addNote(fmt.Sprintf("Later, at %s, node %s %s mail from this domain sent by %s: %s. Repeat the lookup on that node to see whether it was from this sender.",
			control.FormatClock(newer.Time, c.now), newer.Node, rejectionVerb(newer.Kind, ""), newer.Source, describeLogEvent(newer)))
	}
	for _, reason := range reasons {
		c.addNote(fmt.Sprintf("The logs on %s were not searched: %s. Repeat the lookup there.", control.SummarizeNames(failed[reason]), reason))
	}
	slices.SortStableFunc(found.Sources, func(a, b logsearch.Source) int { return b.LastSeen.Compare(a.LastSeen) })
	found.Sources = found.Sources[:min(len(found.Sources), maxLoggedSources)]
}

// maxLoggedSources limits the number of client addresses taken from the log searches of all nodes together, because
// deduplicating them takes quadratic time.
const maxLoggedSources = 2000

func laterEvent(a, b *logsearch.Match) *logsearch.Match {
	if a == nil || b != nil && b.Time.After(a.Time) {
		return b
	}
	return a
}

func toAPILogMatch(f *logsearch.Match) *control.LogMatch {
	if f == nil {
		return nil
	}
	return &control.LogMatch{
		Time:   f.Time.UTC(),
		Source: f.Source,
		Words:  describeLogEvent(f),
		Line:   f.Line,
		Log:    f.Log,
		Node:   f.Node,
	}
}
