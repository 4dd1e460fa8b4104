package complaints

import (
	"net/netip"
	"slices"
	"time"
)

// This file keeps the history of complaints, from which withdrawal.go decides whether a block ends. The history affects
// no score. It has the complaints that this node has seen from any node, with the weights of their tallies. They stay
// when they are withdrawn, and for as long as their client is blocked for complaints.

// A pastComplaint is a complaint in the history.
type pastComplaint struct {
	complaintRecord
	WithdrawnAt time.Time `json:"x,omitzero"`
}

// maxHistoryPerSource leaves room for users who withdraw a complaint and make it again.
const maxHistoryPerSource = 5 * maxReportersPerSource

// remember adds those complaints to the history of a source that it lacks.
func (c *Counter) remember(source netip.Prefix, complaints []complaintRecord) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, complaint := range complaints {
		past := c.history[source]
		isSame := func(p pastComplaint) bool { return complaint.made(p.complaintRecord) && complaint.At.Equal(p.At) }
		isFull := len(past) >= maxHistoryPerSource || past == nil && len(c.history) >= maxEntries
		if !isFull && !slices.ContainsFunc(past, isSame) {
			c.history[source] = append(past, pastComplaint{complaintRecord: complaint})
			c.unsaved[source] = true
		}
	}
}

// markWithdrawn applies a withdrawal to the history of a source, and reports whether that has changed it.
func (c *Counter) markWithdrawn(source netip.Prefix, withdrawal *pendingComplaint) (found bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for i, past := range c.history[source] {
		if past.WithdrawnAt.IsZero() && withdrawal.retracts(past.complaintRecord) {
			c.history[source][i].WithdrawnAt = withdrawal.At
			c.unsaved[source] = true
			found = true
		}
	}
	return found
}

// historyOf returns a copy of the history of a source.
func (c *Counter) historyOf(source netip.Prefix) []pastComplaint {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.history[source])
}

// sourcesInHistory returns the sources that have a complaint for which match reports true.
func (c *Counter) sourcesInHistory(match func(pastComplaint) bool) (sources []netip.Prefix) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for source, past := range c.history {
		if slices.ContainsFunc(past, match) {
			sources = append(sources, source)
		}
	}
	return sources
}

// pruneHistory removes those complaints about a source for which del reports true.
func (c *Counter) pruneHistory(source netip.Prefix, del func(pastComplaint) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.history[source] = slices.DeleteFunc(c.history[source], del)
	if len(c.history[source]) == 0 {
		delete(c.history, source)
	}
	c.unsaved[source] = true
}
