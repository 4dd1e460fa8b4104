//go:build linux

package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
)

// This file formats the results as a Markdown table. Each row is a cell, which is one flood against one server with one
// defense. If a cell ran several times, each figure is the median of the runs, followed by their range.

// maxMachineLoad is the CPU usage above which the report warns that the cells may have slowed each other down.
const maxMachineLoad = 0.8

const notApplicable = "-"

// never is the time of an event that was not observed. It sorts after all other times.
const never = time.Duration(math.MaxInt64)

// A row holds the results of the runs of one cell. It is not empty.
type row []result

// A column computes one field of a row, from those of its runs that have no error.
type column struct {
	title string
	value func(runs row) string
}

// columns are always shown. The first four describe legitimate senders: those that have delivered mail before the
// flood, those that have not, and the latter split by whether their reverse DNS name is that of a mail server.
var columns = []column{
	{"Known", deliveredColumn(func(d delivery) bool { return d.Known })},
	{"First-time", deliveredColumn(func(d delivery) bool { return !d.Known })},
	{"With a name", deliveredColumn(func(d delivery) bool { return !d.Known && d.Named })},
	{"Without a name", deliveredColumn(func(d delivery) bool { return !d.Known && !d.Named })},
	{"Guesses", countColumn(func(r result) int { return r.Guesses })},
	{"Bots blocked", formatBlockedBots},
	{"Legitimate blocked", countColumn(func(r result) int { return r.BlockedSenders })},
	{"Flood mode", formatFloodMode},
	{"DNS, MTA", countColumn(func(r result) int { return r.MTAQueries.Total })},
	{"DNS, agent (peak/s)", formatAgentQueries},
}

var spoofedColumn = column{"Spoofed SYNs/s", countColumn(func(r result) int { return r.SpoofedRate })}

var trialColumns = []column{
	{"Daily trials", countColumn(func(r result) int { return r.Trials.Daily })},
	{"Ordinary trials", countColumn(func(r result) int { return r.Trials.Ordinary })},
	{"Bot sessions, peak", countColumn(func(r result) int { return r.Bots.Peak })},
}

// queueColumns describe the mail of real Postfix senders, which only some floods have.
var queueColumns = []column{
	{"Queues, first attempt", queueColumn(formatPercent, func(r result) int {
		return 100 * r.Queues.FirstAttempt / r.Cell.Flood.Backlog.Messages()
	})},
	{"Duplicated", queueColumn(formatCount, func(r result) int { return r.Drained.Duplicated })},
	{"Undelivered", queueColumn(formatCount, func(r result) int { return r.Drained.Undelivered })},
}

// formatReport returns the table and its explanation in Markdown. There must be at least one row.
func formatReport(rows []row) string {
	return formatTable(rows) + "\n" + formatNotes(rows)
}

// selectColumns returns the standard columns, and the optional ones for which any of the results has a value.
func selectColumns(results []result) []column {
	shown := slices.Clone(columns)
	if slices.ContainsFunc(results, func(r result) bool { return r.AllBlocked > 0 }) {
		shown = append(shown, column{"All bots blocked (s)", formatAllBlocked})
	}
	if slices.ContainsFunc(results, func(r result) bool { return r.Cell.Flood.hasQueues() }) {
		shown = append(shown, queueColumns...)
	}
	if slices.ContainsFunc(results, func(r result) bool { return r.Cell.Flood.SpoofedRate > 0 }) {
		shown = append(shown, spoofedColumn)
	}
	if slices.ContainsFunc(results, func(r result) bool { return r.Cell.Flood.Trials != "" }) {
		shown = append(shown, trialColumns...)
	}
	return shown
}

func formatTable(rows []row) string {
	shown := selectColumns(slices.Concat(rows...))
	titles := []string{"Flood", "Defense"}
	for _, c := range shown {
		titles = append(titles, c.title)
	}

	var b strings.Builder
	fmt.Fprintf(&b, "| %s |\n|%s\n", strings.Join(titles, " | "), strings.Repeat("---|", len(titles)))
	for i, runs := range rows {
		cell := runs[0].Cell
		floodText := "" // shown only in the first row of each flood
		if i == 0 || cell.Flood != rows[i-1][0].Cell.Flood {
			floodText = cell.Flood.description()
		}
		defenseText := cell.Defense.Name + serverSuffixes[cell.Server]

		values := make([]string, len(shown))
		measured := slices.DeleteFunc(slices.Clone(runs), func(r result) bool { return r.Error != "" })
		if len(measured) == 0 {
			values[0] = "error"
		} else {
			for j, c := range shown {
				values[j] = c.value(measured)
			}
			if len(measured) < len(runs) {
				defenseText += fmt.Sprintf(", %d of %d runs", len(measured), len(runs))
			}
		}

		line := fmt.Sprintf("| %s | %s | %s |\n", floodText, defenseText, strings.Join(values, " | "))
		b.WriteString(strings.ReplaceAll(line, "  ", " ")) // an empty field gets one space
	}
	return b.String()
}

var serverSuffixes = map[string]string{serverExim: " (Exim)", serverContainer: " (container)"}

func formatNotes(rows []row) string {
	results := slices.Concat(rows...)
	var versions []string
	load := 0.0
	for _, r := range results {
		if r.ServerVersion != "" && !slices.Contains(versions, r.ServerVersion) {
			versions = append(versions, r.ServerVersion)
		}
		load = max(load, r.MachineLoad)
	}

	notes := fmt.Sprintf(`Each flood lasted %.0f s, against %s with stock limits.
The sender columns show the share of messages delivered on the first attempt, and the median / p90 delay of those
messages in seconds. "Kept out" counts the clients and networks that had the lowest priority at the end. The times of
flood mode count from the start of the attack. "Guesses" are the unknown recipients and failed logins in the mail log.

As in real logs, %d%% of first-time senders and %d%% of bots have a mail server's FCrDNS name, unless a row gives
another share. Users on port 587 have none.

Processes used up to %.0f%% of the machine's CPU time during a flood.
`, results[0].Cell.Duration.Seconds(), strings.Join(versions, " and "), namedSenderPercent, namedBotPercent, 100*load)

	if load > maxMachineLoad {
		notes += "That may have affected the results; run fewer cells at once.\n"
	}
	if skip := results[0].Cell.Skip; skip > 0 {
		notes += fmt.Sprintf("The sender columns leave out the messages of the first %g s.\n", skip.Seconds())
	}
	if runs := len(rows[0]); runs > 1 {
		notes += fmt.Sprintf("Figures are the median [range] of %d runs. Delays are those of all runs together.\n",
			runs)
	}
	return notes
}

// count summarizes a number over the runs.
func (runs row) count(value func(result) int) string {
	return harness.FormatSpread(runs, value, formatCount)
}

// seconds summarizes a time over the runs, without the unit. It writes the value never as neverText.
func (runs row) seconds(neverText string, value func(result) time.Duration) string {
	return harness.FormatSpread(runs, value, func(d time.Duration) string {
		if d == never {
			return neverText
		}
		return fmt.Sprintf("%.0f", d.Seconds())
	})
}

func countColumn(value func(result) int) func(row) string {
	return func(runs row) string { return runs.count(value) }
}

func queueColumn(format func(int) string, value func(result) int) func(row) string {
	return func(runs row) string {
		if !runs[0].Cell.Flood.hasQueues() {
			return notApplicable
		}
		return harness.FormatSpread(runs, value, format)
	}
}

// deliveredColumn returns a function that summarizes the deliveries for which include reports true. The text
// "97% (0.9 / 4.2)" has the share that was delivered, and the median and 90th percentile of the delay in seconds.
func deliveredColumn(include func(delivery) bool) func(row) string {
	return func(runs row) string {
		delays, total := runs.delays(include)
		if total == 0 {
			return notApplicable
		}
		if len(delays) == 0 {
			return "0%"
		}

		percent := func(r result) int {
			delays, total := row{r}.delays(include) // all runs have the same messages
			return 100 * len(delays) / total        // rounded down, so that 100% means that no message failed
		}
		share := harness.FormatSpread(runs, percent, formatPercent)
		return fmt.Sprintf("%s (%.1f / %.1f)", share, percentile(delays, 50), percentile(delays, 90))
	}
}

// delays returns the sorted delays of the included messages that were delivered, and the number of all included ones.
func (runs row) delays(include func(delivery) bool) (delays []time.Duration, total int) {
	for _, r := range runs {
		for _, d := range r.Deliveries {
			if !include(d) || d.Start < r.Cell.Skip {
				continue
			}
			total++
			if d.Error == "" {
				delays = append(delays, d.Delay)
			}
		}
	}
	slices.Sort(delays)
	return delays, total
}

// percentile returns the p-th percentile of the sorted delays in seconds, by the nearest-rank method.
func percentile(sorted []time.Duration, p int) float64 {
	rank := (len(sorted)*p + 99) / 100
	return sorted[rank-1].Seconds()
}

func formatBlockedBots(runs row) string {
	blocked := runs.count(func(r result) int { return r.BlockedBots })
	keptOut := runs.count(func(r result) int { return r.KeptOut })
	if keptOut == "0" {
		return blocked
	}
	return fmt.Sprintf("%s (%s kept out)", blocked, keptOut)
}

func formatAllBlocked(runs row) string {
	if !runs[0].Cell.Flood.hasBots() {
		return notApplicable
	}
	return runs.seconds("never", func(r result) time.Duration { return cmp.Or(r.AllBlocked, never) })
}

// formatFloodMode says when the agent's flood protection was active, as in "2 to 160 s, in 3 periods, in 4 of 5 runs".
func formatFloodMode(runs row) string {
	c := runs[0].Cell
	if c.Defense.AgentPath == "" || c.Defense.FloodOff {
		return notApplicable
	}
	flooded := slices.DeleteFunc(slices.Clone(runs), func(r result) bool { return len(r.FloodMode) == 0 })
	if len(flooded) == 0 {
		return "never"
	}

	afterWatchEnded := fmt.Sprintf("over %.0f", (c.Duration + floodModeTimeout).Seconds())
	start := flooded.seconds(afterWatchEnded, func(r result) time.Duration { return r.FloodMode[0].Start })
	end := flooded.seconds(afterWatchEnded, func(r result) time.Duration {
		return cmp.Or(r.FloodMode[len(r.FloodMode)-1].End, never)
	})
	periods := flooded.count(func(r result) int { return len(r.FloodMode) })

	text := fmt.Sprintf("%s to %s s", start, end)
	if periods != "1" {
		text += fmt.Sprintf(", in %s periods", periods)
	}
	if len(flooded) < len(runs) {
		text += fmt.Sprintf(", in %d of %d runs", len(flooded), len(runs))
	}
	return text
}

func formatAgentQueries(runs row) string {
	if runs[0].Cell.Defense.AgentPath == "" {
		return notApplicable
	}
	total := runs.count(func(r result) int { return r.AgentQueries.Total })
	peak := runs.count(func(r result) int { return r.AgentQueries.Peak })
	return fmt.Sprintf("%s (%s)", total, peak)
}

func formatPercent(n int) string { return strconv.Itoa(n) + "%" }

// formatCount formats a number that is not negative with thousands separators, as the manual does.
func formatCount(n int) string {
	if n < 1000 {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%s,%03d", formatCount(n/1000), n%1000)
}
