//go:build linux

package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/delivery"
)

// A comparison is a situation (a sender, its mail and the receiving site) with the results of its two runs: one with
// mxshield on the receiving site, and one without. A block may delay mail, but each recipient must have the same
// outcome in both runs.
type comparison struct {
	name          string
	situation     delivery.Situation
	with, without delivery.Result
	err           error // why a run could not be completed
}

// failure describes what is wrong with the results, or returns "". It counts the recipients of each kind of difference.
func (c *comparison) failure() string {
	if c.err != nil {
		return "error: " + c.err.Error()
	}

	counts := map[string]int{}
	for recipient, want := range c.without.Outcomes {
		got := cmp.Or(c.with.Outcomes[recipient], "not submitted")
		// The run without mxshield must also be as expected, or two runs that deliver nothing would pass as equal.
		if want != c.situation.Expected(recipient) {
			counts[fmt.Sprintf("%s without mxshield", want)]++
		} else if got != want {
			counts[fmt.Sprintf("%s instead of %s", got, want)]++
		}
	}

	var differences []string
	for _, text := range slices.Sorted(maps.Keys(counts)) {
		differences = append(differences, fmt.Sprint(counts[text], " ", text))
	}

	// A stream tests nothing unless its sender is blocked. Only the spam of a regular sender must cause no block.
	if wantBlock := !c.situation.Regular; c.situation.HasStream() && c.with.Blocked != wantBlock {
		differences = append(differences, fmt.Sprintf("blocked is %t instead of %t", c.with.Blocked, wantBlock))
	}
	return strings.Join(differences, ", ")
}

// String returns a line such as "7: same; trials 2; delay 12 / 40 s (...)". A trial is a connection that a blocked
// sender is allowed to make, as a chance to end its block.
func (c *comparison) String() string {
	if c.err != nil {
		return fmt.Sprintf("%s: %s (%s)", c.name, c.failure(), c.situation)
	}
	if c.situation.IsBusy() {
		return fmt.Sprintf("%s: done (%s)", c.name, c.situation)
	}

	block := "not blocked"
	if c.with.Blocked {
		block = fmt.Sprint("trials ", c.with.Trials)
	}
	if c.with.DailyTrials > 0 {
		block += fmt.Sprintf(", of which %d daily", c.with.DailyTrials)
	}
	verdict := cmp.Or(c.failure(), "same")
	return fmt.Sprintf("%s: %s; %s; delay %s (%s)", c.name, verdict, block, formatDelays(c.with.Delays), c.situation)
}

// report prints the table and the situations that failed. It returns an error if there are any.
func report(w io.Writer, comparisons []*comparison) error {
	byRow := map[string][]delivery.Result{}
	var with, without []delivery.Result
	var failures []string
	for _, c := range comparisons {
		if c.failure() != "" {
			failures = append(failures, fmt.Sprintln("-", c))
		}
		if c.err == nil {
			row := c.situation.Sender + " to " + c.situation.Receiver
			if c.situation.HasStream() {
				row = c.name
			}
			byRow[row] = append(byRow[row], c.with)
			with = append(with, c.with)
			without = append(without, c.without)
		}
	}

	fmt.Fprintln(w, "| | Situations | Blocked | Delivered once | Duplicated | Bounced | Still queued | Lost | "+
		"Delay, median / max | Trials, max |")
	fmt.Fprintln(w, "|---|"+strings.Repeat("--:|", 9))
	for _, row := range slices.Sorted(maps.Keys(byRow)) {
		printRow(w, row, byRow[row])
	}
	printRow(w, "all, with mxshield", with)
	printRow(w, "all, without mxshield", without)

	if len(failures) > 0 {
		fmt.Fprint(w, "\n", strings.Join(failures, ""))
		return fmt.Errorf("%d of %d situations failed", len(failures), len(comparisons))
	}
	return nil
}

// printRow prints the totals of several runs as one row of the table.
func printRow(w io.Writer, name string, results []delivery.Result) {
	var blocked, maxTrials int
	var delays []time.Duration
	counts := map[delivery.Outcome]int{}
	for _, r := range results {
		if r.Blocked {
			blocked++
		}
		maxTrials = max(maxTrials, r.Trials)
		delays = append(delays, r.Delays...)
		for _, outcome := range r.Outcomes {
			counts[outcome]++
		}
	}

	fmt.Fprintf(w, "| %s | %d | %d | %d | %d | %d | %d | %d | %s | %d |\n", name, len(results), blocked,
		counts[delivery.Once], counts[delivery.Duplicated], counts[delivery.Bounced], counts[delivery.Queued],
		counts[delivery.Lost], formatDelays(delays), maxTrials)
}

// formatDelays returns the median and the maximum.
func formatDelays(delays []time.Duration) string {
	if len(delays) == 0 {
		return "-"
	}
	sorted := slices.Sorted(slices.Values(delays))
	return fmt.Sprintf("%.0f / %.0f s", sorted[len(sorted)/2].Seconds(), slices.Max(sorted).Seconds())
}
