package replica

import "time"

// offerTTL is how long missing entries count as replication lag after a peer has advertised that it has them. Members
// repeat these advertisements (digests) at least once a minute.
const offerTTL = 150 * time.Second

// missingSeqs returns the sequence numbers in l that this node lacks and a peer probably has. Entries from an earlier
// run of the node that created them may no longer exist anywhere, so they count only if a peer has advertised them.
func (n *Node) missingSeqs(l *originLog, now time.Time) rangeSet {
	var exist rangeSet
	switch {
	case n.isOwnLog(l):
	case l.top() > 0 && n.isOriginRunning(l):
		exist = rangeSet{{1, l.top()}}
	case now.Sub(l.peerOffer.receivedAt).Abs() < offerTTL:
		exist = l.peerOffer.available
	}
	return l.lacking(exist)
}

// trackLag records since when this node has been missing entries of l. Under steady traffic some entry is nearly always
// in flight, so the timer restarts whenever all entries that were missing at its start have arrived.
func (n *Node) trackLag(l *originLog, now time.Time) {
	missing := n.missingSeqs(l, now)
	switch {
	case len(missing) == 0:
		l.lag.since = time.Time{}
	case l.lag.since.IsZero() || missing[0].from > l.lag.highestMissing || now.Before(l.lag.since):
		l.lag.since = now
		l.lag.highestMissing = missing.highest()
	}
}
