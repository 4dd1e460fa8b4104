package main

import "math"

// difference is what the new build has more than the old one, as a mean over logs that both have read.
type difference struct {
	mean, err float64 // err: standard error of the mean
}

func differenceOf(old, new []float64) difference {
	n, sum, squares := float64(len(old)), 0.0, 0.0
	for i := range old {
		sum += new[i] - old[i]
	}
	d := difference{mean: sum / n, err: math.Inf(1)} // one log says nothing about the next one
	if n < 2 {
		return d
	}
	for i := range old {
		squares += math.Pow(new[i]-old[i]-d.mean, 2)
	}
	d.err = math.Sqrt(squares / (n - 1) / n)
	return d
}

// sign is -1 or 1 if there is a difference, and 0 if chance may have made it: below two standard errors.
func (d difference) sign() int {
	switch {
	case d.mean == 0 || math.Abs(d.mean) < 2*d.err:
		return 0
	case d.mean < 0:
		return -1
	}
	return 1
}
