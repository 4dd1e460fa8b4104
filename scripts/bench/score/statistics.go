package main

import "math"

// difference describes how a metric differs between the builds (new minus old), averaged over all logs.
type difference struct {
	mean, standardError float64
}

// pairedDifference compares the values of a metric for the same logs: old[i] and new[i] belong to log i. Taking the
// difference for each log cancels the variation between the logs, which is the same for both builds.
func pairedDifference(old, new []float64) difference {
	n := float64(len(old))
	sum := 0.0
	for i := range old {
		sum += new[i] - old[i]
	}

	// Start with an infinite standard error, because a single log gives no estimate of the variance.
	d := difference{mean: sum / n, standardError: math.Inf(1)}
	if n < 2 {
		return d
	}

	squares := 0.0
	for i := range old {
		squares += math.Pow(new[i]-old[i]-d.mean, 2)
	}
	d.standardError = math.Sqrt(squares / (n - 1) / n)
	return d
}

// sign returns the sign of the difference, or 0 if it is not significant (less than two standard errors).
func (d difference) sign() int {
	switch {
	case d.mean == 0 || math.Abs(d.mean) < 2*d.standardError:
		return 0
	case d.mean < 0:
		return -1
	}
	return 1
}
