package config

// maxSYNRate is the highest SYN rate limit that the eBPF program supports.
const maxSYNRate = 1_000_000

func (c *checker) checkLimits(f *rawConfig) {
	l := Limits{SYNPerSource: f.Limits.SYNPerSource, SYNTotal: f.Limits.SYNTotal, Flood: f.Limits.Flood != false}
	for _, r := range []struct {
		key string
		n   int
	}{{"syn_per_source", l.SYNPerSource}, {"syn_total", l.SYNTotal}} {
		if r.n < 0 || r.n > maxSYNRate {
			c.errorf("$.limits."+r.key, "use 1 to 1000000 new connections per second, or 0 for no limit", "%d is out of range", r.n)
		}
	}
	if l.SYNTotal > 0 && l.SYNPerSource > l.SYNTotal {
		c.errorf("$.limits.syn_per_source", "raise syn_total or lower syn_per_source, so that one client cannot use up the total limit", "%d is greater than syn_total (%d)", l.SYNPerSource, l.SYNTotal)
	}
	switch f.Limits.Flood {
	case nil, true, false, "auto":
	default:
		c.errorf("$.limits.flood", "write flood: auto or flood: off", "expected auto or off, got %s", describeValue(f.Limits.Flood))
	}
	c.cfg.Limits = l
}
