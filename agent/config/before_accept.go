package config

import "github.com/mxshield/mxshield/agent/config/dnsbl"

// With dns.before_accept, the agent delays the first connection of a new client while it queries the DNSBLs, and blocks
// the client if its listings add up to enough points. The mail server then never sees that client. The value is true,
// false, or the number of points:
//
//	dns: {lists: [zen.spamhaus.org], before_accept: 60}

// BeforeAcceptThreshold returns the DNSBL score at which a client is blocked before its first connection is accepted.
// If the config gives no number, that is blockThreshold, the score at which evidence from the log causes a block.
func (d *DNS) BeforeAcceptThreshold(blockThreshold float64) float64 {
	if d.BeforeAcceptPoints > 0 {
		return d.BeforeAcceptPoints
	}
	return blockThreshold
}

const beforeAcceptHint = "use true, false (the default), or the DNSBL score at which a client is blocked, such as 60"

// checkBeforeAccept validates dns.before_accept. It must run after dns.lists and block.threshold have been read.
func (c *checker) checkBeforeAccept(value any) {
	if value == nil || value == false {
		return
	}

	points, _ := asNumber(value) // 0 unless value is a number
	isValidScore := points >= 1 && points <= dnsbl.MaxPoints
	if value != true && !isValidScore {
		c.errorf("dns.before_accept", beforeAcceptHint,
			"expected true, false or a score from 1 to %d, got %s", dnsbl.MaxPoints, describeValue(value))
		return
	}

	dns := &c.cfg.DNS
	dns.BeforeAccept = true
	dns.BeforeAcceptPoints = points

	// The setting is useless unless the DNSBLs can reach the threshold.
	lists := dnsbl.Scoring(dns.Lists)
	maxPoints := dnsbl.MaxTotalPoints(lists)
	threshold := dns.BeforeAcceptThreshold(c.cfg.Block.Threshold)
	switch {
	case len(dns.Lists) == 0:
		c.errorf("dns.before_accept", "add DNSBLs to dns.lists, or remove before_accept",
			"no DNSBL to query: dns.lists is empty")
	case len(lists) == 0:
		c.errorf("dns.before_accept", "remove confirm_only from a DNSBL, or remove before_accept",
			"no DNSBL to query: all of dns.lists only confirm rejections")
	case maxPoints < threshold:
		c.errorf("dns.before_accept",
			"add DNSBLs, give their return codes more points, or set a lower score such as before_accept: 60",
			"the DNSBLs add up to a score of at most %g, but blocking a client requires %g", maxPoints, threshold)
	}
}
