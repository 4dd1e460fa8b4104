package config

// maxSYNRate is the highest SYN rate limit that the eBPF program supports.
const maxSYNRate = 1_000_000

// checkLimits validates the limits section. The two rates count new connections (SYN packets) per second, and flood
// switches the protection of an overloaded mail server on or off:
//
//	limits: {syn_per_source: 20, syn_total: 2000, flood: auto}
func (c *checker) checkLimits(raw rawLimits) {
	c.cfg.Limits = Limits{
		SYNPerSource: raw.SYNPerSource,
		SYNTotal:     raw.SYNTotal,
		Flood:        raw.Flood != false, // on unless it is false or "off", which is decoded as false
	}

	c.checkSYNRate("limits.syn_per_source", raw.SYNPerSource)
	c.checkSYNRate("limits.syn_total", raw.SYNTotal)
	if raw.SYNTotal > 0 && raw.SYNPerSource > raw.SYNTotal {
		c.errorf("limits.syn_per_source",
			"raise syn_total or lower syn_per_source, so that one client cannot use up the total limit",
			"%d is greater than syn_total (%d)", raw.SYNPerSource, raw.SYNTotal)
	}

	switch raw.Flood {
	case nil, true, false, "auto":
	default:
		c.errorf("limits.flood", "write flood: auto or flood: off",
			"expected auto or off, got %s", describeValue(raw.Flood))
	}
}

func (c *checker) checkSYNRate(at string, rate int) {
	if rate < 0 || rate > maxSYNRate {
		c.errorf(at, "use 1 to 1000000 new connections per second, or 0 for no limit", "%d is out of range", rate)
	}
}
