package commands

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/url"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

func listCommands(c *ctl) []*cli.Command {
	return []*cli.Command{
		{
			Name: "list", Usage: "list blocks, newest first", ArgsUsage: "[PREFIX]",
			Description: "With PREFIX only blocks inside it or around it.",
			Flags: []cli.Flag{
				&cli.StringFlag{Name: "cause", Usage: "only this `CAUSE`: dictionary, manual, ..."},
				&cli.StringFlag{Name: "origin", Usage: "only what this `HOST` of the cluster made"},
				byFlag,
				&cli.StringFlag{Name: "sort", Value: "since", Usage: "by since, until, drops, hits or prefix; with --by by blocks, drops or senders: a `COLUMN`"},
				&cli.BoolFlag{Name: "all", Usage: "also blocks that have ended, are cancelled or overridden"},
				&cli.IntFlag{Name: "limit", Value: 1000, Usage: "at most `N` rows; 0 for all"},
			},
			Action: func(x *cli.Context) error { return runList(c, x) },
		},
	}
}

func runList(c *ctl, x *cli.Context) error {
	if err := args(x, 0, 1, "list [PREFIX]"); err != nil {
		return err
	}
	q := url.Values{"cause": {x.String("cause")}, "origin": {x.String("origin")}}
	if x.NArg() == 1 {
		q.Set("within", address(x.Args().First()))
	}
	if x.Bool("all") {
		q.Set("all", "1")
	}
	if x.IsSet("by") {
		return listGroups(c, x, q)
	}
	less, ok := orders[x.String("sort")]
	if !ok {
		return newUsageError("since, until, drops, hits or prefix", "--sort %.40q is no column", x.String("sort"))
	}
	rows := &listing{to: c.terminal, all: x.Bool("all")}
	sum, err := c.sortedEntries(x.Context, q, x.Int("limit"), less, rows.print)
	if err != nil {
		return err
	}
	if c.json {
		return rows.endJSON(sum)
	}
	filtered := x.NArg() > 0 || x.IsSet("cause") || x.IsSet("origin")
	switch {
	case sum.listed == 0 && filtered:
		fmt.Fprintln(c.out, "no block matches")
	case sum.old:
		fmt.Fprintf(c.out, "%d more, which this agent cannot list: it is older than this program; systemctl restart mxshield-agent\n", sum.leftOut)
	case sum.leftOut > 0:
		fmt.Fprintf(c.out, "%d more; --limit 0 lists all\n", sum.leftOut)
	}
	if filtered {
		return nil
	}
	// What feeds block is not listed unless somebody asks: there may be a million.
	if n := fed(c, x); n > 0 {
		fmt.Fprintf(c.out, "feeds block %s: mxshieldctl list --cause feed\n", count(n, "prefix", "prefixes"))
	} else if sum.listed == 0 {
		fmt.Fprintln(c.out, "nothing is blocked")
	}
	return nil
}

// fed is how many prefixes feeds block.
func fed(c *ctl, x *cli.Context) (n int) {
	var feeds []block.FeedInfo
	if c.get(x.Context, "/v1/feeds", nil, &feeds) != nil {
		return 0 // an older agent, or none
	}
	for _, f := range feeds {
		n += f.Prefixes
	}
	return n
}

// orders of list, the first row first; since is the agent's own.
var orders = map[string]func(a, b control.Listed) int{
	"since": nil,
	"until": func(a, b control.Listed) int {
		if a.Until.IsZero() != b.Until.IsZero() { // no end is last
			return -a.Until.Compare(b.Until)
		}
		return a.Until.Compare(b.Until)
	},
	"drops":  func(a, b control.Listed) int { return cmp.Compare(b.Drops, a.Drops) },
	"hits":   func(a, b control.Listed) int { return cmp.Compare(b.Hits, a.Hits) },
	"prefix": func(a, b control.Listed) int { return a.Prefix.Compare(b.Prefix) },
}

// listing prints the rows of list as they come.
type listing struct {
	to    *terminal
	all   bool // also those that do not hold
	table *table
	begun bool // of JSON
}

func (l *listing) print(rows []control.Listed) error {
	if len(rows) == 0 {
		return nil
	}
	if l.to.json {
		return l.printJSON(rows)
	}
	if l.table == nil {
		l.table = l.to.table()
		head := zoned("PREFIX\tCAUSE\tSCOPE\tSINCE\tUNTIL\tHITS\tDROPS\tHOST\tREASON")
		if l.all {
			head += "\tHOLDS"
		}
		fmt.Fprintln(l.table, head)
	}
	for i := range rows {
		e := &rows[i]
		fmt.Fprintf(l.table, "%s\t%s\t%s\t%s\t%s\t%d\t%d\t%s\t%s", short(e.Entry), e.Cause, e.Scope, column(e.Since), columnUntil(e.Until), e.Hits, e.Drops, e.Origin, rowReason(e))
		if l.all {
			fmt.Fprint(l.table, "\t"+holds(e))
		}
		fmt.Fprintln(l.table)
	}
	l.table.Flush()
	return nil
}

// rowReason is why something is blocked: the rules behind it, in the agent's words, or what somebody wrote.
func rowReason(e *control.Listed) string {
	if e.Automatic() {
		return rules(e.Reason)
	}
	return remark(e.Reason)
}

func holds(e *control.Listed) string {
	if e.Effective {
		return "yes"
	}
	return "no (" + string(e.Rule) + ")"
}

// printJSON prints rows as show prints a control.List.
func (l *listing) printJSON(rows []control.Listed) error {
	var b bytes.Buffer
	for i := range rows {
		text, err := json.MarshalIndent(&rows[i], "    ", "  ")
		if err != nil {
			return err
		}
		before := ",\n    "
		if !l.begun {
			before, l.begun = "{\n  \"entries\": [\n    ", true
		}
		b.WriteString(before)
		b.Write(text)
	}
	_, err := l.to.out.Write(b.Bytes())
	return err
}

func (l *listing) endJSON(sum listed) error {
	end := "\n  ]"
	if !l.begun {
		end = "{\n  \"entries\": []"
	}
	end += fmt.Sprintf(",\n  \"total\": %d", sum.listed+sum.leftOut)
	if sum.leftOut > 0 {
		end += fmt.Sprintf(",\n  \"left_out\": %d", sum.leftOut)
	}
	_, err := io.WriteString(l.to.out, end+"\n}\n")
	return err
}
