package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"text/tabwriter"
)

// comparison has, for the old and the new build, what they did to each kind of host in each log.
type comparison struct {
	logs   [2][]map[string]figures
	harmed []string // honest hosts that the new build blocked, and why
}

func (b *builds) compare(ctx context.Context, o options, progress io.Writer) (*comparison, error) {
	var c comparison
	for i := range o.seeds {
		l, err := b.log(o, o.seed+uint64(i))
		if err != nil {
			return nil, err
		}
		outs, err := b.both(ctx, l, o.personas)
		if err != nil {
			return nil, err
		}
		for j, out := range outs {
			c.logs[j] = append(c.logs[j], measure(l.Truth.Hosts, out, o.from))
			if j == 1 {
				c.harmed = append(c.harmed, harmed(o.seed+uint64(i), l.Truth.Hosts, since(out.blocks, o.from))...)
			}
		}
		fmt.Fprint(progress, ".")
	}
	fmt.Fprintln(progress)
	return &c, nil
}

// measures are the rows of the report. Less is better in all of them.
var measures = []struct {
	name   string
	fails  bool // a new build that is worse in it is not to be had
	timed  bool // needs to know when who did what, which nobody says of the personas
	figure func(figures) float64
}{
	{"honest messages later by 4 h or more", true, true, func(f figures) float64 { return float64(f.late[1]) }},
	{"... by a day or more, or returned", true, true, func(f figures) float64 { return float64(f.late[2]) }},
	{"... later at all", true, true, func(f figures) float64 { return float64(f.late[0]) }},
	{"honest hosts blocked", true, false, func(f figures) float64 { return float64(f.blocked) }},
	{"honest logins lost", true, true, func(f figures) float64 { return float64(f.logins) }},
	{"attackers missed", true, false, func(f figures) float64 { return float64(f.missed) }},
	{"offences that came through", false, true, func(f figures) float64 { return float64(f.came) }},
	{"median offences before the block", false, true, figures.through},
}

// report prints the means over all logs, and returns in what the new build is worse.
func (c *comparison) report(out io.Writer, personas bool) (worse []string) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, "mean of a log\told\tnew\tdifference\tstandard error\t\t")
	for _, m := range measures {
		if m.timed && personas {
			continue
		}
		var of [2][]float64
		for i, logs := range c.logs {
			for _, kinds := range logs {
				of[i] = append(of[i], m.figure(sum(kinds)))
			}
		}
		d := differenceOf(of[0], of[1])
		word := [...]string{"better", "none", "WORSE"}[d.sign()+1]
		if m.fails && d.sign() > 0 {
			worse = append(worse, m.name)
		}
		fmt.Fprintf(w, "%s\t%.1f\t%.1f\t%+.2f\t%.2f\t%s\t\n", m.name, mean(of[0]), mean(of[1]), d.mean, d.err, word)
	}
	w.Flush()
	var all figures
	for _, kinds := range c.logs[0] {
		all.add(sum(kinds))
	}
	fmt.Fprintf(out, "%d honest hosts and %d attackers in %d logs. A difference below two standard errors is none.\n", all.honest, all.attackers, len(c.logs[0]))
	return worse
}

func sum(kinds map[string]figures) figures {
	var all figures
	for _, f := range kinds {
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

// kinds prints the sums over all logs for each kind of host, old and new side by side.
func (c *comparison) kinds(out io.Writer) {
	var all [2]map[string]figures
	for i, logs := range c.logs {
		all[i] = map[string]figures{}
		for _, kinds := range logs {
			for kind, f := range kinds {
				s := all[i][kind]
				s.add(f)
				all[i][kind] = s
			}
		}
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "HONEST\tHOSTS\tBLOCKED\tMESSAGES 4 H LATE\tLOGINS LOST")
	for _, kind := range slices.Sorted(maps.Keys(all[0])) {
		if o, n := all[0][kind], all[1][kind]; o.honest > 0 {
			fmt.Fprintf(w, "%s\t%d\t%d -> %d\t%d -> %d\t%d -> %d\n", kind, o.honest, o.blocked, n.blocked, o.late[1], n.late[1], o.logins, n.logins)
		}
	}
	fmt.Fprintln(w, "\nATTACKERS\tHOSTS\tMISSED\tOFFENCES\tMEDIAN BEFORE THE BLOCK")
	for _, kind := range slices.Sorted(maps.Keys(all[0])) {
		if o, n := all[0][kind], all[1][kind]; o.attackers > 0 {
			fmt.Fprintf(w, "%s\t%d\t%d -> %d\t%d -> %d\t%g -> %g\n", kind, o.attackers, o.missed, n.missed, o.came, n.came, o.through(), n.through())
		}
	}
	w.Flush()
	fmt.Fprintln(out, "\nHONEST HOSTS THAT THE NEW BUILD BLOCKS (-seed and -host show their lines)")
	const most = 50
	for _, h := range c.harmed[:min(most, len(c.harmed))] {
		fmt.Fprintln(out, h)
	}
	if more := len(c.harmed) - most; more > 0 {
		fmt.Fprintf(out, "and %d more\n", more)
	}
	fmt.Fprintln(out)
}
