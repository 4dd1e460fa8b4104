package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// BruteForceVerdict returns the verdict for a source that takes part in a distributed brute-force attack on one
// account. Each such source makes few attempts, so its own score stays low. The sources argument is the number of
// attacking addresses.
func (s *Scorer) BruteForceVerdict(p netip.Prefix, a netip.Addr, sources int, until, now time.Time) Verdict {
	v := Verdict{Prefix: p, Source: p, Cause: block.AuthBrute, Scope: block.AuthBrute.Scope(), Since: now, Until: until.Truncate(time.Second)}
	if known, ok := s.Lookup(a, now); ok {
		v.Evidence, v.PriorBlocks = known.Evidence, known.PriorBlocks
	}
	v.Evidence.BruteForceSources = max(sources, 1)
	return v
}
