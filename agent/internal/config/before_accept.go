package config

import "github.com/mxshield/mxshield/agent/internal/config/dnsbl"

// BeforeAcceptThreshold returns the DNSBL score at which a source is blocked before its first connection is accepted.
// It defaults to threshold, the score at which log evidence causes a block.
func (d *DNS) BeforeAcceptThreshold(threshold float64) float64 {
	if d.BeforeAcceptPoints > 0 {
		return d.BeforeAcceptPoints
	}
	return threshold
}

const beforeAcceptHint = "use true, false (the default), or the DNSBL score at which a client is blocked, such as 60"

// checkBeforeAccept validates dns.before_accept, which is true, false or a number of points.
func (c *checker) checkBeforeAccept(v any) {
	dns := &c.cfg.DNS
	points, isNumber := asNumber(v)
	switch {
	case v == nil, v == false:
		return
	case v == true:
		dns.BeforeAccept = true
	case isNumber && points >= 1 && points <= dnsbl.MaxPoints:
		dns.BeforeAccept = true
		dns.BeforeAcceptPoints = points
	default:
		c.errorf("dns.before_accept", beforeAcceptHint,
			"expected true, false or a score from 1 to %d, got %s", dnsbl.MaxPoints, describeValue(v))
		return
	}

	// The setting is useless unless the DNSBLs can reach the threshold.
	maxPoints := dnsbl.MaxTotalPoints(dns.Lists)
	need := dns.BeforeAcceptThreshold(c.cfg.Block.Threshold)
	switch {
	case len(dns.Lists) == 0:
		c.errorf("dns.before_accept", "add DNSBLs to dns.lists, or remove before_accept",
			"no DNSBL to query: dns.lists is empty")
	case maxPoints < need:
		c.errorf("dns.before_accept",
			"add DNSBLs, give their return codes more points, or set a lower score such as before_accept: 60",
			"the DNSBLs add up to a score of at most %g, but blocking a client requires %g", maxPoints, need)
	}
}
