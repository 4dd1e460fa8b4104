package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"text/tabwriter"

	"github.com/mxshield/mxshield/agent/hint"
)

// This file compares an old and a new build of the agent. Both replay the same synthetic logs, in which it is known
// which hosts are attackers. For each metric, such as the number of legitimate hosts that were blocked, the report
// shows the mean of both builds, and whether the difference is larger than the variation between the logs explains.

// comparison holds the statistics of both builds. Its arrays are indexed by oldBuild and newBuild.
type comparison struct {
	statsByLog     [2][]map[string]stats // for each log, by host role
	falsePositives []string              // legitimate hosts that the new build blocked, with the reasons
	unsettled      [2]int                // number of prefixes whose blocks had not settled, over all logs
}

// compare generates the logs, and simulates both builds on each. It prints a dot to progress for each log.
func (b *buildPair) compare(ctx context.Context, o options, progress io.Writer) (*comparison, error) {
	var c comparison
	for i := range o.seedCount {
		seed := o.seed + uint64(i)
		log, err := b.generateLogAndConfigs(o, seed)
		if err != nil {
			return nil, err
		}
		outcomes, err := b.simulateBoth(ctx, log, o.useScriptedHosts)
		if err != nil {
			return nil, err
		}

		hosts := log.Truth.Hosts
		for build, outcome := range outcomes {
			c.statsByLog[build] = append(c.statsByLog[build], measureByRole(hosts, outcome, o.firstDay, o.days))
			c.unsettled[build] += len(outcome.unsettled)
		}
		newBlocks := blocksSince(outcomes[newBuild].blocks, o.firstDay)
		c.falsePositives = append(c.falsePositives, falsePositives(seed, hosts, newBlocks)...)
		fmt.Fprint(progress, ".")
	}
	fmt.Fprintln(progress)
	return &c, nil
}

// A metric is a row of the report. Lower values are better.
type metric struct {
	name   string
	gating bool // whether a regression in this metric fails the comparison
	// needsTimes is true if the metric depends on when events happened. Such metrics are skipped for logs of hosts with
	// scripted behavior, which lack that information.
	needsTimes bool
	value      func(stats) float64
}

var metrics = []metric{
	{
		name:       "hours of legitimate hosts locked out",
		gating:     true,
		needsTimes: true,
		value:      func(s stats) float64 { return s.lockedOut.Hours() },
	},
	{
		name:       "legitimate messages delayed 4 h or more",
		gating:     true,
		needsTimes: true,
		value:      func(s stats) float64 { return float64(s.delayedMessages[delayedFourHours]) },
	},
	{
		name:       "legitimate messages delayed a day or bounced",
		gating:     true,
		needsTimes: true,
		value:      func(s stats) float64 { return float64(s.delayedMessages[delayedOneDay]) },
	},
	{
		name:       "legitimate messages delayed at all",
		gating:     true,
		needsTimes: true,
		value:      func(s stats) float64 { return float64(s.delayedMessages[delayedAtAll]) },
	},
	{
		name:   "legitimate hosts blocked",
		gating: true,
		value:  func(s stats) float64 { return float64(s.falsePositives) },
	},
	{
		name:       "legitimate logins blocked",
		gating:     true,
		needsTimes: true,
		value:      func(s stats) float64 { return float64(s.lostLogins) },
	},
	{
		name:   "attackers missed",
		gating: true,
		value:  func(s stats) float64 { return float64(s.missedAttackers) },
	},
	{
		name:       "attack events not prevented",
		needsTimes: true,
		value:      func(s stats) float64 { return float64(s.offences) },
	},
	{
		name:       "median attack events before a block",
		needsTimes: true,
		value:      stats.medianOffencesBeforeBlock,
	},
}

// report prints the mean of each metric over all logs, and returns the metrics in which the new build is worse.
func (c *comparison) report(out io.Writer, scripted bool) (worse []string) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, "mean per log\told\tnew\tdifference\tstandard error\t\t")
	for _, m := range metrics {
		if m.needsTimes && scripted {
			continue
		}

		oldValues := c.valuesByLog(m, oldBuild)
		newValues := c.valuesByLog(m, newBuild)
		diff := pairedDifference(oldValues, newValues)
		verdict := "same"
		switch diff.sign() {
		case -1:
			verdict = "better"
		case +1:
			verdict = "WORSE"
			if m.gating {
				worse = append(worse, m.name)
			}
		}
		fmt.Fprintf(w, "%s\t%.1f\t%.1f\t%+.2f\t%.2f\t%s\t\n",
			m.name, mean(oldValues), mean(newValues), diff.mean, diff.standardError, verdict)
	}
	w.Flush()

	c.printNotes(out)
	return worse
}

// valuesByLog returns the value of a metric that one build has reached in each log.
func (c *comparison) valuesByLog(m metric, build int) (values []float64) {
	for _, byRole := range c.statsByLog[build] {
		values = append(values, m.value(sumRoles(byRole)))
	}
	return values
}

// printNotes prints the size of the comparison and its limitations.
func (c *comparison) printNotes(out io.Writer) {
	var all stats
	for _, byRole := range c.statsByLog[oldBuild] {
		all.add(sumRoles(byRole))
	}
	logs := hint.Count(len(c.statsByLog[oldBuild]), "log", "logs")
	fmt.Fprintf(out, "%d legitimate hosts and %d attackers in %s. ", all.legitimateHosts, all.attackers, logs)
	fmt.Fprintln(out, "Differences below two standard errors are not significant.")

	for build, n := range c.unsettled {
		if n > 0 {
			fmt.Fprintf(out, "%s build: the blocks of %s still changed after %d rounds.\n",
				buildNames[build], hint.Count(n, "prefix", "prefixes"), maxSimulationRounds)
		}
	}
}

func sumRoles(byRole map[string]stats) stats {
	var all stats
	for _, s := range byRole {
		all.add(s)
	}
	return all
}

func mean(values []float64) float64 {
	sum := 0.0
	for _, v := range values {
		sum += v
	}
	return sum / float64(len(values))
}

// totalsByRole returns the statistics of one build for each host role, added up over all logs.
func (c *comparison) totalsByRole(build int) map[string]stats {
	totals := map[string]stats{}
	for _, byRole := range c.statsByLog[build] {
		for role, s := range byRole {
			total := totals[role]
			total.add(s)
			totals[role] = total
		}
	}
	return totals
}

// printByRole prints the totals over all logs for each host role, with the old and the new build side by side.
func (c *comparison) printByRole(out io.Writer) {
	oldTotals := c.totalsByRole(oldBuild)
	newTotals := c.totalsByRole(newBuild)
	roles := slices.Sorted(maps.Keys(oldTotals))

	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "LEGITIMATE\tHOSTS\tBLOCKED\tHOURS LOCKED OUT\tMESSAGES DELAYED 4 H\tLOGINS BLOCKED")
	for _, role := range roles {
		before, after := oldTotals[role], newTotals[role]
		if before.legitimateHosts == 0 {
			continue
		}
		fmt.Fprintf(w, "%s\t%d\t", role, before.legitimateHosts)
		fmt.Fprintf(w, "%d -> %d\t", before.falsePositives, after.falsePositives)
		fmt.Fprintf(w, "%.0f -> %.0f\t", before.lockedOut.Hours(), after.lockedOut.Hours())
		fmt.Fprintf(w, "%d -> %d\t", before.delayedMessages[delayedFourHours], after.delayedMessages[delayedFourHours])
		fmt.Fprintf(w, "%d -> %d\n", before.lostLogins, after.lostLogins)
	}

	fmt.Fprintln(w, "\nATTACKERS\tHOSTS\tMISSED\tEVENTS\tMEDIAN EVENTS BEFORE BLOCK")
	for _, role := range roles {
		before, after := oldTotals[role], newTotals[role]
		if before.attackers == 0 {
			continue
		}
		fmt.Fprintf(w, "%s\t%d\t", role, before.attackers)
		fmt.Fprintf(w, "%d -> %d\t", before.missedAttackers, after.missedAttackers)
		fmt.Fprintf(w, "%d -> %d\t", before.offences, after.offences)
		fmt.Fprintf(w, "%g -> %g\n", before.medianOffencesBeforeBlock(), after.medianOffencesBeforeBlock())
	}
	w.Flush()

	fmt.Fprintln(out, "\nFALSE POSITIVES OF THE NEW BUILD (use -seed and -host to show the log lines)")
	const maxListed = 50
	for _, line := range c.falsePositives[:min(maxListed, len(c.falsePositives))] {
		fmt.Fprintln(out, line)
	}
	if more := len(c.falsePositives) - maxListed; more > 0 {
		fmt.Fprintf(out, "and %d more\n", more)
	}
	fmt.Fprintln(out)
}
