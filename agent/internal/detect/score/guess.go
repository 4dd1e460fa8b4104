package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Guesser returns the verdict about a source that guesses the password of an account from many addresses. It has hardly any points of its own:
// from is how many addresses take part.
func (s *Scorer) Guesser(p netip.Prefix, a netip.Addr, from int, until, now time.Time) Verdict {
	v := Verdict{Prefix: p, Source: p, Cause: block.AuthBrute, Scope: block.AuthBrute.Scope(), Since: now, Until: until.Truncate(time.Second)}
	if known, ok := s.Lookup(a, now); ok {
		v.Evidence, v.Repeat = known.Evidence, known.Repeat
	}
	v.Evidence.GuessedFrom = max(from, 1)
	return v
}
