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

// A comparison is a situation with the results of its two runs.
type comparison struct {
	name          string
	situation     delivery.Situation
	with, without delivery.Result
	err           error
}

// failure describes what is wrong with the results, or returns "".
func (c *comparison) failure() string {
	if c.err != nil {
		return "error: " + c.err.Error()
	}

	counts := map[string]int{}
	for recipient, want := range c.without.Outcomes {
		got := c.with.Outcomes[recipient]
		if want != c.situation.Expected(recipient) { // two runs that deliver nothing must not pass as equal
			counts[fmt.Sprintf("%s without mxshield", want)]++
		} else if got != want {
			counts[fmt.Sprintf("%s instead of %s", got, want)]++
		}
	}

	var differences []string
	for _, text := range slices.Sorted(maps.Keys(counts)) {
		differences = append(differences, fmt.Sprint(counts[text], " ", text))
	}
	return strings.Join(differences, ", ")
}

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
	verdict := cmp.Or(c.failure(), "same")
	return fmt.Sprintf("%s: %s; %s; delay %s (%s)", c.name, verdict, block, formatDelays(c.with.Delays), c.situation)
}

// report prints the table and the situations that failed. It returns an error if there are any.
func report(w io.Writer, comparisons []*comparison) error {
	byPair := map[string][]delivery.Result{}
	var with, without []delivery.Result
	var failures []string
	for _, c := range comparisons {
		if c.failure() != "" {
			failures = append(failures, fmt.Sprintln("-", c))
		}
		if c.err == nil {
			pair := c.situation.Sender + " to " + c.situation.Receiver
			byPair[pair] = append(byPair[pair], c.with)
			with = append(with, c.with)
			without = append(without, c.without)
		}
	}

	fmt.Fprintln(w, "| | Situations | Blocked | Delivered once | Duplicated | Bounced | Still queued | Lost | "+
		"Delay, median / max | Trials, max |")
	fmt.Fprintln(w, "|---|"+strings.Repeat("--:|", 9))
	for _, pair := range slices.Sorted(maps.Keys(byPair)) {
		printRow(w, pair, byPair[pair])
	}
	printRow(w, "all, with mxshield", with)
	printRow(w, "all, without mxshield", without)

	if len(failures) > 0 {
		fmt.Fprint(w, "\n", strings.Join(failures, ""))
		return fmt.Errorf("%d of %d situations failed", len(failures), len(comparisons))
	}
	return nil
}

func printRow(w io.Writer, name string, results []delivery.Result) {
	var blocked, trials int
	var delays []time.Duration
	counts := map[delivery.Outcome]int{}
	for _, r := range results {
		if r.Blocked {
			blocked++
		}
		trials = max(trials, r.Trials)
		delays = append(delays, r.Delays...)
		for _, outcome := range r.Outcomes {
			counts[outcome]++
		}
	}

	fmt.Fprintf(w, "| %s | %d | %d | %d | %d | %d | %d | %d | %s | %d |\n", name, len(results), blocked,
		counts[delivery.Once], counts[delivery.Duplicated], counts[delivery.Bounced], counts[delivery.Queued],
		counts[delivery.Lost], formatDelays(delays), trials)
}

// formatDelays returns the median and the maximum.
func formatDelays(delays []time.Duration) string {
	if len(delays) == 0 {
		return "-"
	}
	sorted := slices.Sorted(slices.Values(delays))
	return fmt.Sprintf("%.0f / %.0f s", sorted[len(sorted)/2].Seconds(), slices.Max(sorted).Seconds())
}
