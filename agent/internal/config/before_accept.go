package config

import "github.com/mxshield/mxshield/agent/internal/detect/dnslist"

// BeforeAcceptThreshold returns the DNSBL score at which a source is blocked before its first connection is accepted.
// It defaults to threshold, the score at which log evidence causes a block.
func (d *DNS) BeforeAcceptThreshold(threshold float64) float64 {
	if d.BeforeAcceptPoints > 0 {
		return d.BeforeAcceptPoints
	}
	return threshold
}

const beforeAcceptHint = "true, or the points from which on a listing refuses a source, such as 60; false is the default"

// checkBeforeAccept validates dns.before_accept, which is true, false or a number of points.
func (c *checker) checkBeforeAccept(v any) {
	d := &c.cfg.DNS
	switch n, isNumber := asNumber(v); {
	case v == nil, v == false:
		return
	case v == true:
		d.BeforeAccept = true
	case isNumber && n >= 1 && n <= dnslist.MaxPoints:
		d.BeforeAccept, d.BeforeAcceptPoints = true, n
	default:
		c.errorf("$.dns.before_accept", beforeAcceptHint, "%s is neither true, false, nor points from 1 to %d", describeValue(v), dnslist.MaxPoints)
		return
	}
	switch maxPoints, need := dnslist.MaxTotalPoints(d.Lists), d.BeforeAcceptThreshold(c.cfg.Block.Threshold); {
	case len(d.Lists) == 0:
		c.errorf("$.dns.before_accept", "name lists, or take the key out", "there is no list to ask: dns.lists is empty")
	case maxPoints < need:
		c.errorf("$.dns.before_accept", "add lists, give codes more points, or say before_accept: 60", "all lists together give a source %g points at most, and %g are needed to refuse it", maxPoints, need)
	}
}
