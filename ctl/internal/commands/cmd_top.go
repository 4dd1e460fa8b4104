package commands

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/ctl/internal/screen"
)

func topCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "top", Usage: "show the clients whose packets are being dropped",
		Description: "On a terminal, refreshes every second and also shows the newest blocks and any warnings; press h for the keys.\n" +
			"With --limit, -o json or a pipe, prints one table and exits.\n" +
			"Rates are averaged over about 10 seconds. They are counted for blocks, and estimated from a sample of about 1 in 1024\npackets for rate limits and floods. DROPS is the total for the whole block.",
		Flags: []cli.Flag{&cli.IntFlag{Name: "limit", Value: 20, Usage: "print at most `N` rows"}},
		Action: withArgs(0, 0, "top", func(x *cli.Context) error {
			q := url.Values{"limit": {strconv.Itoa(x.Int("limit"))}}
			draw := !c.jsonMode && !x.IsSet("limit") && screen.IsInteractive(os.Stdin, c.file)
			if draw {
				q.Set("newest", strconv.Itoa(block.MaxLatest))
			} else if !c.jsonMode {
				q.Set("newest", "0") // The status summary says whether this host drops packets.
			}
			var t control.Top
			if err := c.get(x.Context, "/v1/top", q, &t); err != nil {
				return err
			}
			if draw && t.Live != nil { // An older agent sends no data for the live view.
				return runInteractiveTop(x, c, &t)
			}
			return c.render(t, func() { printTop(c.terminal, &t) })
		}),
	}}
}

func printTop(to *terminal, t *control.Top) {
	if l := t.Live; l != nil && (l.DryRun || l.Off != nil) {
		reason := control.PassReason(l.Off != nil, l.DryRun)
		fmt.Fprintf(to.out, "%s; run `mxshieldctl list` to see which clients would be blocked\n", reason)
	} else if len(t.Talkers) == 0 {
		fmt.Fprintln(to.out, "no drops observed in the last minute; run `mxshieldctl list` for the drop count of each block")
	}
	if len(t.Talkers) == 0 {
		return
	}
	w := to.newTable()
	fmt.Fprintln(w, "CLIENT\tPACKETS/S\tREASON\tPORTS\tLAST\tDROPS\tBLOCK")
	for _, k := range t.Talkers {
		block, drops := "-", "-"
		if k.Block.IsValid() {
			block = control.ShortPrefix(k.Block) + " " + formatCauseName(k.Cause)
			drops = strconv.FormatUint(k.Drops, 10)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s ago\t%s\t%s\n", control.ShortPrefix(k.Source), formatRate(k.Rate), formatDropReasons(k.Reasons),
			cmp.Or(join(k.Ports, ","), "-"), formatDuration(t.Now.Sub(k.Last)), drops, block)
	}
	w.Flush()
	sum := 0.0
	for _, rate := range t.Reasons {
		sum += rate
	}
	fmt.Fprintf(to.out, "total %s packets/s: %s\n", formatRate(sum), formatDropReasons(t.Reasons))
	if t.Lost > 0 {
		fmt.Fprintf(to.out, "%s lost because the agent was busy\n", hint.Count(t.Lost, "sample was", "samples were"))
	}
}

// formatRate formats a rate in packets per second. The result is at least 0.1, so that a source that retries once a
// minute does not show as 0.
func formatRate(n float64) string {
	if n < 9.95 {
		return strings.TrimSuffix(fmt.Sprintf("%.1f", max(n, 0.1)), ".0")
	}
	return fmt.Sprintf("%.0f", n)
}

// formatDropReasons formats drop reasons with their rates, highest rate first.
func formatDropReasons(m map[string]float64) string {
	keys := slices.SortedFunc(maps.Keys(m), func(a, b string) int {
		return cmp.Or(cmp.Compare(m[b], m[a]), cmp.Compare(a, b))
	})
	for i, k := range keys {
		name := strings.TrimPrefix(displayName(dropReasonNames, k), "drop_")
		keys[i] = name
		if len(m) > 1 {
			keys[i] = name + " " + formatRate(m[k])
		}
	}
	return strings.Join(keys, ", ")
}
