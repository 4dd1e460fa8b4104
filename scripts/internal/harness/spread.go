//go:build linux

package harness

import (
	"cmp"
	"fmt"
	"slices"
)

// Sorted extracts one value from each run of a benchmark, and returns the values in ascending order.
func Sorted[Run any, V cmp.Ordered](runs []Run, value func(Run) V) []V {
	var values []V
	for _, run := range runs {
		values = append(values, value(run))
	}
	slices.Sort(values)
	return values
}

// Median returns the middle of one or more sorted values, or the lower of the two in the middle.
func Median[V any](sorted []V) V { return sorted[(len(sorted)-1)/2] }

// FormatSpread formats the median of one or more runs, and their range if they differ, as in "5 [3 to 9]".
func FormatSpread[Run any, V cmp.Ordered](runs []Run, value func(Run) V, format func(V) string) string {
	sorted := Sorted(runs, value)
	low := format(sorted[0])
	high := format(sorted[len(sorted)-1])
	if low == high {
		return low
	}
	return fmt.Sprintf("%s [%s to %s]", format(Median(sorted)), low, high)
}
