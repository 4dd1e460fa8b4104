package anomaly

import "math"

// siteBaseline is the typical behaviour of this host's accounts, with which a new account is compared. Each account
// contributes one sample a day, regardless of its volume, so that even a hundred compromised accounts do not shift the
// baseline.
type siteBaseline struct {
	FirstMailAt uint32                  // Unix time of the first observed message
	Rates       [numRateSignals]float64 // average rate of each signal
	PeakPerHour float64                 // 90th percentile of the accounts' daily peak of recipients per hour
}

const (
	siteAveragingDays  = 2000 // the moving average spans about this many samples; each account contributes one a day
	defaultPeakPerHour = 20   // assumed peak of recipients per hour, until the real value for this host is learned
	minPeakPerHour     = 5    // lower bound of the usual peak, so that mail to a few recipients is never unusual
	peakQuantile       = 0.9
)

func newSiteBaseline() siteBaseline {
	s := siteBaseline{PeakPerHour: defaultPeakPerHour}
	for i := range s.Rates {
		s.Rates[i] = signalModel[i].defaultRate
	}
	return s
}

// addDailyProfile updates the site baseline with one account's profile of one day.
func (s *siteBaseline) addDailyProfile(p *profile) {
	for i, rate := range p.Rates {
		if rate.Total > 0 {
			weight := min(float64(rate.Total), 20) / 20 / siteAveragingDays
			s.Rates[i] += (float64(rate.Hits)/float64(rate.Total) - s.Rates[i]) * weight
		}
	}

	if p.PeakPerHour > 0 { // estimate the quantile incrementally, by a small multiplicative step per sample
		step := -(1 - peakQuantile)
		if float64(p.PeakPerHour) > s.PeakPerHour {
			step = peakQuantile
		}
		s.PeakPerHour = max(s.PeakPerHour*math.Exp(step/100), minPeakPerHour)
	}
}

// isValid reports whether the restored values are in range.
func (s *siteBaseline) isValid() bool {
	for _, rate := range s.Rates {
		if !(rate >= 0 && rate <= 1) {
			return false
		}
	}
	return s.PeakPerHour >= minPeakPerHour && !math.IsInf(s.PeakPerHour, 0)
}
