//go:build linux

package main

import (
	"errors"
	"fmt"
	"io"
)

// A series holds the measurements of one build at both sizes. Each slice has the operations in the same order.
type series struct{ small, large []measurement }

// report prints the table. It returns an error for each operation whose result differs between the builds.
func report(w io.Writer, current, release series) error {
	fmt.Fprintln(w, "| Operation | CPU seconds | Latest release | Times as fast | At a tenth of the size "+
		"| Growth for ten times the size | Peak MB | Latest release |")
	fmt.Fprintln(w, "|---|--:|--:|--:|--:|--:|--:|--:|")

	var errs []error
	for i, m := range current.large {
		growth := m.CPU.Seconds() / current.small[i].CPU.Seconds()
		old := release.large[i]
		if old.IsMissing {
			fmt.Fprintf(w, "| %s | %.2f | - | - | - | %.1f | %d | - |\n", m.Name, m.CPU.Seconds(), growth, m.Memory>>20)
			continue
		}

		speedup := old.CPU.Seconds() / m.CPU.Seconds()
		smallSpeedup := release.small[i].CPU.Seconds() / current.small[i].CPU.Seconds()
		fmt.Fprintf(w, "| %s | %.2f | %.2f | %.1f | %.1f | %.1f | %d | %d |\n",
			m.Name, m.CPU.Seconds(), old.CPU.Seconds(), speedup, smallSpeedup, growth, m.Memory>>20, old.Memory>>20)

		if m.Result != old.Result {
			errs = append(errs, fmt.Errorf("%s: the result is %q, but the latest release has %q", m.Name, m.Result, old.Result))
		}
	}
	return errors.Join(errs...)
}
