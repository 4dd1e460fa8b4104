package traffic

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

// RandomizedOptions configures NewRandomized.
type RandomizedOptions struct {
	Seed uint64
	Days int // length of the log in days, 1 to 28
}

// NewRandomized generates a log in which the hosts behave randomly instead of following fixed scripts. Each host's
// volume, number of recipients, share of invalid recipients, retry interval and address sharing are drawn from wide
// ranges, as is the configuration of the receiving server. The log serves to evaluate rules that were tuned on the
// scripted logs from the New function.
func NewRandomized(o RandomizedOptions) (*Log, error) {
	if o.Days < 1 || o.Days > 28 {
		return nil, fmt.Errorf("invalid number of days %d: must be 1 to 28", o.Days)
	}

	s := newSite(o)
	for _, p := range allProfiles() {
		s.addingAttackers = p.attacker
		wantedHosts := len(s.hosts) + p.hostCount
		for len(s.hosts) < wantedHosts {
			p.add(s, p.role)
		}
	}

	// Drop the hosts whose activity would only have started after the end of the log.
	s.hosts = slices.DeleteFunc(s.hosts, func(host *Host) bool { return !host.hasLines })
	return s.buildLog(), nil
}

// A profile describes a kind of host, such as a newsletter sender or a spammer. It defines only ranges, from which each
// host draws its own rates, proportions and intervals.
type profile struct {
	role      string // describes the hosts in the ground truth
	attacker  bool
	hostCount int // approximate number of such hosts in a log
	// add generates one sender or attacker of this kind, which may consist of several hosts.
	add func(s *site, role string)
}

func allProfiles() []profile {
	return slices.Concat(senderProfiles, userProfiles, bruteForceProfiles, spammerProfiles, additionalProfiles,
		clientProfiles)
}

// logUniform returns a random number between low and high, with each order of magnitude equally likely.
func (g *generator) logUniform(low, high float64) float64 {
	return low * math.Pow(high/low, g.rnd.Float64())
}

// randInt returns a log-uniformly distributed integer between low and high, inclusive.
func (g *generator) randInt(low, high int) int {
	return min(high, int(g.logUniform(float64(low), float64(high)+1)))
}

// randomAround returns a uniformly distributed integer from about n/2 to 3n/2, and at least 1.
func (g *generator) randomAround(n int) int { return 1 + n/2 + g.rnd.IntN(n) }

// randDuration returns a log-uniformly distributed duration between low and high.
func (g *generator) randDuration(low, high time.Duration) time.Duration {
	return time.Duration(g.logUniform(float64(low), float64(high)))
}

// uniformDuration returns a uniformly distributed duration shorter than limit.
func (g *generator) uniformDuration(limit time.Duration) time.Duration {
	return time.Duration(g.rnd.Int64N(int64(limit)))
}

// withProbability returns true with probability p.
func (g *generator) withProbability(p float64) bool { return g.rnd.Float64() < p }

// exponentialDuration returns an exponentially distributed time with the given mean, as between the events of a Poisson
// process. The time is at most ten times the mean.
func (g *generator) exponentialDuration(mean time.Duration) time.Duration {
	return time.Duration(min(10, g.rnd.ExpFloat64()) * float64(mean))
}

// waitExponential advances the actor's clock by an exponentially distributed time with the given mean.
func (a *actor) waitExponential(mean time.Duration) { a.now += a.gen.exponentialDuration(mean) }

func randomElement[T any](rnd *rand.Rand, from []T) T { return from[rnd.IntN(len(from))] }
