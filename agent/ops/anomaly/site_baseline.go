package anomaly

import "math"

// siteBaseline is the typical behaviour of this host's accounts: how often they show each signal, or sign of
// compromise, and how much mail they send. An account with little history of its own is compared with it.
//
// Each account contributes one sample a day, regardless of its volume, so that even a hundred compromised accounts do
// not shift the baseline.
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

	fullWeightObservations = 20 // a day with fewer observations of a signal counts proportionally less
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
	// Move each average a little toward the account's rate.
	for i, rate := range p.Rates {
		if rate.Total > 0 {
			weight := min(float64(rate.Total), fullWeightObservations) / fullWeightObservations / siteAveragingDays
			s.Rates[i] += (float64(rate.Hits)/float64(rate.Total) - s.Rates[i]) * weight
		}
	}

	// Estimate the quantile without keeping the samples. A higher sample raises the estimate by 0.9%, and any other
	// lowers it by 0.1%. The steps cancel out when one sample in ten is higher.
	if p.PeakPerHour > 0 {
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
		if !(rate >= 0 && rate <= 1) { // this form rejects NaN too
			return false
		}
	}
	return s.PeakPerHour >= minPeakPerHour && !math.IsInf(s.PeakPerHour, 0)
}
