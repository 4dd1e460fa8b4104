package replica

import "time"

// offerLife is how long the offer of a peer counts as lag. Members repeat their offers at least once a minute.
const offerLife = 150 * time.Second

// missing returns the numbers of l that this node lacks and that another node probably has. A number that no node has any more is not
// missing, so of past epochs only what a peer offers counts.
func (n *Node) missing(l *lane, now time.Time) spans {
	var exist spans
	switch top := max(l.latest, l.know.top()); {
	case n.writes(l):
	case n.hearers(l).has(l.origin) && l.current() == n.newest[l.origin] && top > 0:
		exist = spans{{1, top}}
	case now.Sub(l.offer.at).Abs() < offerLife:
		exist = l.offer.have
	}
	return exist.minus(l.know).minus(l.skip)
}

// trackLag records since when the oldest missing number of l has been missing. Under steady traffic some number is missing at most times,
// so the time starts again whenever all numbers that were missing at its start have arrived.
func (n *Node) trackLag(l *lane, now time.Time) {
	switch missing := n.missing(l, now); {
	case len(missing) == 0:
		l.lag.since = time.Time{}
	case l.lag.since.IsZero() || missing[0].from > l.lag.top || now.Before(l.lag.since):
		l.lag.since, l.lag.top = now, missing.top()
	}
}
