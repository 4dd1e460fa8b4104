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

// comparison holds the statistics of the old and the new build, for each log and each host role.
type comparison struct {
	statsByLog     [2][]map[string]stats
	falsePositives []string // legitimate hosts that the new build blocked, with the reasons
	unsettled      [2]int   // number of prefixes whose blocks had not settled, over all logs
}

func (b *buildPair) compare(ctx context.Context, o options, progress io.Writer) (*comparison, error) {
	var c comparison
	for i := range o.seedCount {
		l, err := b.generateLog(o, o.seed+uint64(i))
		if err != nil {
			return nil, err
		}
		outs, err := b.simulateBoth(ctx, l, o.useScriptedHosts)
		if err != nil {
			return nil, err
		}
		for j, out := range outs {
			c.statsByLog[j] = append(c.statsByLog[j], measureByRole(l.Truth.Hosts, out, o.firstDay, o.days))
			c.unsettled[j] += len(out.unsettled)
			if j == 1 {
				c.falsePositives = append(c.falsePositives, falsePositives(o.seed+uint64(i), l.Truth.Hosts, blocksSince(out.blocks, o.firstDay))...)
			}
		}
		fmt.Fprint(progress, ".")
	}
	fmt.Fprintln(progress)
	return &c, nil
}

// metrics defines the rows of the report. Lower values are better in all of them.
var metrics = []struct {
	name   string
	gating bool // whether a regression in this metric fails the comparison
	// needsTimes is true if the metric depends on when events happened. Such metrics are skipped for logs of hosts with
	// scripted behaviour, which lack that information.
	needsTimes bool
	value      func(stats) float64
}{
	{"hours of legitimate hosts locked out", true, true, func(f stats) float64 { return f.lockedOut.Hours() }},
	{"the same without 0.4.0's probation cases", false, true, func(f stats) float64 { return f.lockedOutWithoutOldProbation.Hours() }},
	{"legitimate messages delayed 4 h or more", true, true, func(f stats) float64 { return float64(f.delayedMessages[1]) }},
	{"legitimate messages delayed a day or bounced", true, true, func(f stats) float64 { return float64(f.delayedMessages[2]) }},
	{"legitimate messages delayed at all", true, true, func(f stats) float64 { return float64(f.delayedMessages[0]) }},
	{"legitimate hosts blocked", true, false, func(f stats) float64 { return float64(f.falsePositives) }},
	{"legitimate logins blocked", true, true, func(f stats) float64 { return float64(f.lostLogins) }},
	{"attackers missed", true, false, func(f stats) float64 { return float64(f.missedAttackers) }},
	{"attack events not prevented", false, true, func(f stats) float64 { return float64(f.offences) }},
	{"median attack events before a block", false, true, stats.medianOffencesBeforeBlock},
}

// report prints the mean of each metric over all logs, and returns the metrics in which the new build is worse.
func (c *comparison) report(out io.Writer, personas bool) (worse []string) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, "mean per log\told\tnew\tdifference\tstandard error\t\t")
	for _, m := range metrics {
		if m.needsTimes && personas {
			continue
		}
		var values [2][]float64
		for i, logs := range c.statsByLog {
			for _, byRole := range logs {
				values[i] = append(values[i], m.value(sumRoles(byRole)))
			}
		}
		d := pairedDifference(values[0], values[1])
		verdict := [...]string{"better", "same", "WORSE"}[d.sign()+1]
		if m.gating && d.sign() > 0 {
			worse = append(worse, m.name)
		}
		fmt.Fprintf(w, "%s\t%.1f\t%.1f\t%+.2f\t%.2f\t%s\t\n", m.name, mean(values[0]), mean(values[1]), d.mean, d.standardError, verdict)
	}
	w.Flush()
	var all stats
	for _, byRole := range c.statsByLog[0] {
		all.add(sumRoles(byRole))
	}
	fmt.Fprintf(out, "%d legitimate hosts and %d attackers in %s. Differences below two standard errors are not significant.\n", all.legitimateHosts, all.attackers, hint.Count(len(c.statsByLog[0]), "log", "logs"))
	if !personas {
		fmt.Fprint(out, oldProbationNote)
	}
	for i, n := range c.unsettled {
		if n > 0 {
			prefixes := hint.Count(n, "prefix", "prefixes")
			fmt.Fprintf(out, "%s build: the blocks of %s still changed after %d rounds.\n", buildNames[i], prefixes, maxSimulationRounds)
		}
	}
	return worse
}

const oldProbationNote = `Release 0.4.0 gives trials to senders with accepted mail on two earlier days (port 25 blocks,
except for spamtraps and networks). Its replay does not show these trials, so they are not
simulated. The second row omits such blocks for both builds.
`

func sumRoles(byRole map[string]stats) stats {
	var all stats
	for _, f := range byRole {
		all.add(f)
	}
	return all
}

func mean(x []float64) float64 {
	sum := 0.0
	for _, v := range x {
		sum += v
	}
	return sum / float64(len(x))
}

// printByRole prints the totals over all logs for each host role, with the old and the new build side by side.
func (c *comparison) printByRole(out io.Writer) {
	var all [2]map[string]stats
	for i, logs := range c.statsByLog {
		all[i] = map[string]stats{}
		for _, byRole := range logs {
			for kind, f := range byRole {
				s := all[i][kind]
				s.add(f)
				all[i][kind] = s
			}
		}
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "LEGITIMATE\tHOSTS\tBLOCKED\tHOURS LOCKED OUT\tMESSAGES DELAYED 4 H\tLOGINS BLOCKED")
	for _, kind := range slices.Sorted(maps.Keys(all[0])) {
		if o, n := all[0][kind], all[1][kind]; o.legitimateHosts > 0 {
			fmt.Fprintf(w, "%s\t%d\t%d -> %d\t", kind, o.legitimateHosts, o.falsePositives, n.falsePositives)
			fmt.Fprintf(w, "%.0f -> %.0f\t", o.lockedOut.Hours(), n.lockedOut.Hours())
			fmt.Fprintf(w, "%d -> %d\t%d -> %d\n", o.delayedMessages[1], n.delayedMessages[1], o.lostLogins, n.lostLogins)
		}
	}
	fmt.Fprintln(w, "\nATTACKERS\tHOSTS\tMISSED\tEVENTS\tMEDIAN EVENTS BEFORE BLOCK")
	for _, kind := range slices.Sorted(maps.Keys(all[0])) {
		if o, n := all[0][kind], all[1][kind]; o.attackers > 0 {
			fmt.Fprintf(w, "%s\t%d\t%d -> %d\t%d -> %d\t%g -> %g\n", kind, o.attackers, o.missedAttackers, n.missedAttackers, o.offences, n.offences, o.medianOffencesBeforeBlock(), n.medianOffencesBeforeBlock())
		}
	}
	w.Flush()
	fmt.Fprintln(out, "\nFALSE POSITIVES OF THE NEW BUILD (use -seed and -host to show the log lines)")
	const maxListed = 50
	for _, h := range c.falsePositives[:min(maxListed, len(c.falsePositives))] {
		fmt.Fprintln(out, h)
	}
	if more := len(c.falsePositives) - maxListed; more > 0 {
		fmt.Fprintf(out, "and %d more\n", more)
	}
	fmt.Fprintln(out)
}
