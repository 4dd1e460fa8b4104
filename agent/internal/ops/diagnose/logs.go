package diagnose

import (
	"fmt"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
)

// search searches the local logs and, for a domain, those of the peers. It returns the sources that used the name.
func (c *inquiry) search(q logsearch.Query) []logsearch.Source {
	if c.Search == nil {
		c.note("The logs were not searched: this takes an agent that runs.")
		return nil
	}
	var remote []logsearch.PeerResult
	var g task.Group
	if c.Peers != nil && q.Domain != "" {
		g.Go(func() { remote = logsearch.SearchPeers(c.ctx, c.Peers, q) })
	}
	found := c.Search(c.ctx, q)
	c.out.Logs = &control.LogsLookedAt{Since: found.Since, Bytes: found.Bytes, Whole: found.Whole}
	for _, id := range found.Unread {
		c.note("The log " + id + " cannot be searched, because it is not kept where the agent can read it.")
	}
	g.Wait()
	c.mergePeers(&found, remote, q.Mailbox != "")
	if c.whose = "its last mail"; found.Others {
		c.whose = "the last mail of " + q.Domain
	}
	c.out.Passed, c.out.Refused = finding(found.Accepted), finding(found.Refused)
	return found.Sources
}

// mergePeers adds the results of the peers to the local one. Peers know only the domain, so their events do not replace a local one about
// the mailbox itself.
func (c *inquiry) mergePeers(found *logsearch.Found, peers []logsearch.PeerResult, mailbox bool) {
	exact := mailbox && !found.Others && (found.Accepted != nil || found.Refused != nil)
	logs := c.out.Logs
	failed := map[string][]string{} // nodes by error
	var reasons []string
	var newer *logsearch.Find // a rejection on a peer after the last local event of the mailbox
	for i := range peers {
		p := &peers[i]
		found.Sources = append(found.Sources, p.Sources...)
		if !exact && (p.Accepted != nil || p.Refused != nil) {
			found.Accepted, found.Refused, found.Others = later(found.Accepted, p.Accepted), later(found.Refused, p.Refused), mailbox
		} else if r := p.Refused; r != nil && later(later(found.Accepted, found.Refused), r) == r {
			newer = later(newer, r)
		}
		if p.Err != nil {
			reason := control.Printable(fmt.Sprintf("%.100s", p.Err))
			if failed[reason] = append(failed[reason], p.Node); len(failed[reason]) == 1 {
				reasons = append(reasons, reason)
			}
			c.out.PeersNotSearched = append(c.out.PeersNotSearched, p.Node)
			continue
		}
		c.out.PeersSearched = append(c.out.PeersSearched, p.Node)
		if !p.Whole {
			if logs.Whole = false; p.Since.After(logs.Since) {
				logs.Since = p.Since
			}
		}
	}
	if newer != nil {
		c.note(fmt.Sprintf("Later, at %s, %s rejected mail of this domain from %s: %s. Ask there whether it was from this sender.",
			control.Clock(newer.Time, c.now), newer.Node, newer.Source, kindWords(newer)))
	}
	for _, reason := range reasons {
		c.note(fmt.Sprintf("The logs of %s were not searched: %s. Ask there too.", control.Few(failed[reason]), reason))
	}
	slices.SortStableFunc(found.Sources, func(a, b logsearch.Source) int { return b.Last.Compare(a.Last) })
	found.Sources = found.Sources[:min(len(found.Sources), maxSeen)]
}

// maxSeen limits the sources from all logs together. Each is compared with all the others.
const maxSeen = 2000

func later(a, b *logsearch.Find) *logsearch.Find {
	if a == nil || b != nil && b.Time.After(a.Time) {
		return b
	}
	return a
}

func finding(f *logsearch.Find) *control.LogFind {
	if f == nil {
		return nil
	}
	return &control.LogFind{Time: f.Time.UTC(), Source: f.Source, Words: kindWords(f), Line: f.Line, Log: f.Log, Node: f.Node}
}
