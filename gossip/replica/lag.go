package replica

import "time"

// This file measures the replication lag, which is the entries that a node knows to exist but has not received. Each
// run of a node numbers its entries, and an originLog tracks those numbers. If this node has 1-17 and 20-31 of a log
// whose highest number is 33, it lags by four entries.

// offerTTL is how long missing entries count as replication lag after a peer has advertised that it has them. Members
// repeat these advertisements (digests) at least once a minute.
const offerTTL = 150 * time.Second

// missingSeqs returns the sequence numbers in l that this node lacks and a peer probably has. Entries from an earlier
// run of the node that created them may no longer exist anywhere, so they count only if a peer has advertised them.
func (n *Node) missingSeqs(l *originLog, now time.Time) rangeSet {
	var existing rangeSet
	switch {
	case n.isOwnLog(l):
	// This node creates these entries, so it lacks none.
	case l.highestSeen() > 0 && n.isOriginRunning(l):
		existing = rangeSet{{1, l.highestSeen()}}
	case now.Sub(l.peerOffer.receivedAt).Abs() < offerTTL:
		existing = l.peerOffer.available
	}
	return l.lacking(existing)
}

// trackLag records since when this node has been missing entries of l. Under steady traffic some entry is nearly always
// in flight, so the timer restarts whenever all entries that were missing at its start have arrived.
func (n *Node) trackLag(l *originLog, now time.Time) {
	missing := n.missingSeqs(l, now)
	if len(missing) == 0 {
		l.lag.since = time.Time{}
		return
	}

	earlierOnesArrived := missing[0].from > l.lag.highestMissing
	clockSetBack := now.Before(l.lag.since)
	if l.lag.since.IsZero() || earlierOnesArrived || clockSetBack {
		l.lag.since = now
		l.lag.highestMissing = missing.highest()
	}
}
