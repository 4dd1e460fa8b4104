package diagnose

import (
	"fmt"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
)

// searchLogs searches the local logs and, for a domain, the logs of the peers. It returns the clients that used the
// domain in MAIL FROM.
func (c *inquiry) searchLogs(q logsearch.Query) []logsearch.Source {
	if c.Search == nil {
		c.addNote("The logs were not searched: this takes an agent that runs.")
		return nil
	}
	var remote []logsearch.PeerResult
	var g task.Group
	if c.Peers != nil && q.Domain != "" {
		g.Go(func() { remote = logsearch.SearchPeers(c.ctx, c.Peers, q) })
	}
	found := c.Search(c.ctx, q)
	c.answer.Logs = &control.LogsLookedAt{Since: found.Since, Bytes: found.Bytes, Whole: found.Whole}
	for _, id := range found.Unread {
		c.addNote("The log " + id + " cannot be searched, because it is not kept where the agent can read it.")
	}
	g.Wait()
	c.mergePeers(&found, remote, q.Mailbox != "")
	if c.mailLabel = "its last mail"; found.Others {
		c.mailLabel = "the last mail of " + q.Domain
	}
	c.answer.Passed, c.answer.Refused = toLogFind(found.Accepted), toLogFind(found.Refused)
	return found.Sources
}

// mergePeers merges the search results of the peers into the local result. Peers search only by domain, so their events
// do not replace a local event for the exact email address.
func (c *inquiry) mergePeers(found *logsearch.Found, peers []logsearch.PeerResult, mailbox bool) {
	exact := mailbox && !found.Others && (found.Accepted != nil || found.Refused != nil)
	logs := c.answer.Logs
	failed := map[string][]string{} // node names by error message
	var reasons []string
	var newer *logsearch.Find // a rejection on a peer after the last local event for the email address
	for i := range peers {
		p := &peers[i]
		found.Sources = append(found.Sources, p.Sources...)
		if !exact && (p.Accepted != nil || p.Refused != nil) {
			found.Accepted, found.Refused, found.Others = laterEvent(found.Accepted, p.Accepted), laterEvent(found.Refused, p.Refused), mailbox
		} else if r := p.Refused; r != nil && laterEvent(laterEvent(found.Accepted, found.Refused), r) == r {
			newer = laterEvent(newer, r)
		}
		if p.Err != nil {
			reason := control.Printable(fmt.Sprintf("%.100s", p.Err))
			if failed[reason] = append(failed[reason], p.Node); len(failed[reason]) == 1 {
				reasons = append(reasons, reason)
			}
			c.answer.PeersNotSearched = append(c.answer.PeersNotSearched, p.Node)
			continue
		}
		c.answer.PeersSearched = append(c.answer.PeersSearched, p.Node)
		if !p.Whole {
			if logs.Whole = false; p.Since.After(logs.Since) {
				logs.Since = p.Since
			}
		}
	}
	if newer != nil {
		c.addNote(fmt.Sprintf("Later, at %s, %s rejected mail of this domain from %s: %s. Ask there whether it was from this sender.",
			control.Clock(newer.Time, c.now), newer.Node, newer.Source, describeLogEvent(newer)))
	}
	for _, reason := range reasons {
		c.addNote(fmt.Sprintf("The logs of %s were not searched: %s. Ask there too.", control.Few(failed[reason]), reason))
	}
	slices.SortStableFunc(found.Sources, func(a, b logsearch.Source) int { return b.Last.Compare(a.Last) })
	found.Sources = found.Sources[:min(len(found.Sources), maxLoggedSources)]
}

// maxLoggedSources limits the number of clients taken from all logs together, because deduplicating them takes
// quadratic time.
const maxLoggedSources = 2000

func laterEvent(a, b *logsearch.Find) *logsearch.Find {
	if a == nil || b != nil && b.Time.After(a.Time) {
		return b
	}
	return a
}

func toLogFind(f *logsearch.Find) *control.LogFind {
	if f == nil {
		return nil
	}
	return &control.LogFind{Time: f.Time.UTC(), Source: f.Source, Words: describeLogEvent(f), Line: f.Line, Log: f.Log, Node: f.Node}
}
