package anomaly

import "math"

// site is what is ordinary for the accounts of this host. It is what a new account is compared with. Each account counts once a day, so
// that a hundred hacked ones do not become ordinary.
type site struct {
	Born    uint32           // when the first mail was seen, in seconds since 1970
	Share   [counted]float64 // of each sign
	Busiest float64          // nine of ten accounts have at most so many recipients in their busiest hour of a day
}

const (
	siteDays    = 2000 // days of accounts that weigh half
	usualBusy   = 20   // recipients in the busiest hour, until the site has taught better
	leastBusy   = 5    // nobody is alarmed because he writes to a few people for once
	busyQuantil = 0.9
)

func newSite() site {
	s := site{Busiest: usualBusy}
	for i := range s.Share {
		s.Share[i] = signs[i].usual
	}
	return s
}

// learn takes in what an account did on a day.
func (s *site) learn(h *habits) {
	for i, t := range h.Tallies {
		if t.Of > 0 {
			weight := min(float64(t.Of), 20) / 20 / siteDays
			s.Share[i] += (float64(t.Is)/float64(t.Of) - s.Share[i]) * weight
		}
	}
	if h.Busiest > 0 { // a step of the logarithm up or down finds the quantile
		step := -(1 - busyQuantil)
		if float64(h.Busiest) > s.Busiest {
			step = busyQuantil
		}
		s.Busiest = max(s.Busiest*math.Exp(step/100), leastBusy)
	}
}

// sound reports whether stored numbers are possible.
func (s *site) sound() bool {
	for _, x := range s.Share {
		if !(x >= 0 && x <= 1) {
			return false
		}
	}
	return s.Busiest >= leastBusy && !math.IsInf(s.Busiest, 0)
}
