package commands

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func listCommands(c *ctl) []*cli.Command {
	return []*cli.Command{
		{
			Name: "list", Usage: "list blocks, newest first", ArgsUsage: "[PREFIX]",
			Description: "With PREFIX, lists only the blocks that overlap it.",
			Flags: []cli.Flag{
				&cli.StringFlag{Name: "cause", Usage: "list only blocks with this `CAUSE`, such as dictionary or manual"},
				&cli.StringFlag{Name: "origin", Usage: "list only blocks created by `NODE`"},
				&cli.BoolFlag{Name: "known", Usage: "list only known clients, with the numbers of their accepted messages and logins on this node"},
				groupByFlag,
				&cli.StringFlag{Name: "sort", Value: "since", Usage: "sort by `COLUMN`: since, until, drops, events or prefix; with --by: blocks, drops or senders"},
				&cli.BoolFlag{Name: "all", Usage: "include removed and overridden blocks, and manual blocks that have expired"},
				&cli.IntFlag{Name: "limit", Value: 1000, Usage: "print at most `N` rows, or all rows if 0"},
			},
			Action: withArgs(0, 1, "list [PREFIX]", func(x *cli.Context) error { return runList(c, x) }),
		},
	}
}

func runList(c *ctl, x *cli.Context) error {
	q := url.Values{"cause": {x.String("cause")}, "origin": {x.String("origin")}}
	if x.NArg() == 1 {
		q.Set("within", trimBrackets(x.Args().First()))
	}
	if x.Bool("all") {
		q.Set("all", "1")
	}
	if x.IsSet("by") && x.Bool("known") {
		return newUsageError(helpHint(x), "--known cannot be combined with --by")
	}
	if x.IsSet("by") {
		return listGroups(c, x, q)
	}
	column := x.String("sort")
	if column == "hits" { // the former name of the column
		column = "events"
	}
	less, ok := listComparators[column]
	if !ok {
		return newUsageError("use since, until, drops, events or prefix", "unknown sort column %.40q", x.String("sort"))
	}
	rows := &listPrinter{term: c.terminal, includeInactive: x.Bool("all"), showActivity: x.Bool("known")}
	var keep func(*control.Listed) bool
	if rows.showActivity {
		if err := checkActivitySupport(c, x); err != nil {
			return err
		}
		keep = func(e *control.Listed) bool { return e.Activity != nil }
	}
	sum, err := c.fetchSortedEntries(x.Context, q, x.Int("limit"), less, keep, rows.printRows)
	if err != nil {
		return err
	}
	if c.jsonMode {
		return rows.endJSON(sum)
	}
	filtered := x.NArg() > 0 || x.IsSet("cause") || x.IsSet("origin") || rows.showActivity
	switch {
	case sum.returnedCount == 0 && rows.showActivity:
		fmt.Fprintln(c.out, "no blocked client has accepted mail or logins on this node")
	case sum.returnedCount == 0 && filtered:
		fmt.Fprintln(c.out, "no matching blocks")
	case sum.agentTooOld:
		fmt.Fprintf(c.out, "%d more not shown because the running agent is older than mxshieldctl; run `systemctl restart mxshield-agent`\n", sum.omittedCount)
	case sum.omittedCount > 0:
		fmt.Fprintf(c.out, "%d more not shown; use --limit 0 to list all\n", sum.omittedCount)
	}
	if filtered {
		return nil
	}
	// Feed entries are listed only on request, because there may be a million of them.
	if n := countFeedPrefixes(c, x); n > 0 {
		fmt.Fprintf(c.out, "not shown: %s blocked by feeds; use --cause feed to list feed entries\n", hint.Count(n, "prefix", "prefixes"))
	} else if sum.returnedCount == 0 {
		fmt.Fprintln(c.out, "no active blocks")
	}
	return nil
}

// checkActivitySupport returns an error unless an agent is running that reports the activity of clients. Otherwise,
// `list --known` would wrongly show no client. Such agents also have the summary route.
func checkActivitySupport(c *ctl, x *cli.Context) error {
	var s control.Summary
	return c.get(x.Context, "/v1/summary", nil, &s)
}

// countFeedPrefixes returns the total number of prefixes in all feeds.
func countFeedPrefixes(c *ctl, x *cli.Context) (n int) {
	var feeds []block.FeedInfo
	if c.get(x.Context, "/v1/feeds", nil, &feeds) != nil {
		return 0 // The agent is unreachable or too old to support feeds.
	}
	for _, f := range feeds {
		n += f.Prefixes
	}
	return n
}

// listComparators maps each value of `list --sort` to its comparison function. The function for "since" is nil, because
// the agent already sorts the entries by start time.
var listComparators = map[string]func(a, b control.Listed) int{
	"since": nil,
	"until": func(a, b control.Listed) int {
		if a.Until.IsZero() != b.Until.IsZero() { // Entries that never expire sort last.
			return -a.Until.Compare(b.Until)
		}
		return a.Until.Compare(b.Until)
	},
	"drops":  func(a, b control.Listed) int { return cmp.Compare(b.Drops, a.Drops) },
	"events": func(a, b control.Listed) int { return cmp.Compare(b.Hits, a.Hits) },
	"prefix": func(a, b control.Listed) int { return a.Prefix.Compare(b.Prefix) },
}

// listPrinter prints the rows of the list command incrementally, as a table or as JSON.
type listPrinter struct {
	term            *terminal
	includeInactive bool // whether the list includes blocks that are not in effect
	showActivity    bool // whether to show accepted mail and logins
	table           *table
	jsonStarted     bool // whether the opening of the JSON object has been written
}

func (l *listPrinter) printRows(rows []control.Listed) error {
	if len(rows) == 0 {
		return nil
	}
	if l.term.jsonMode {
		return l.printJSON(rows)
	}
	if l.table == nil {
		l.table = l.term.newTable()
		counts := "EVENTS\tDROPS"
		if l.showActivity {
			counts = "ACCEPTED\tLOGINS"
		}
		head := addZoneToHeader("PREFIX\tCAUSE\tPORTS\tSINCE\tUNTIL\t" + counts + "\tNODE\tREASON")
		if l.includeInactive {
			head += "\tACTIVE"
		}
		fmt.Fprintln(l.table, head)
	}
	for i := range rows {
		e := &rows[i]
		counts := fmt.Sprintf("%d\t%d", e.Hits, e.Drops)
		if a := e.Activity; l.showActivity {
			counts = formatActivityCell(a.Accepted, a.LastMail) + "\t" + formatActivityCell(a.Logins, a.LastLogin)
			if *a == (control.Activity{KnownToPeers: true}) {
				counts = "peer\tpeer"
			}
		}
		fmt.Fprintf(l.table, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s", formatEntryPrefix(e.Entry), e.Cause, formatScope(e.Scope), formatTimeCell(e.Since), formatExpiryCell(e.Until), counts, e.Origin, describeEntryReason(e))
		if l.includeInactive {
			fmt.Fprint(l.table, "\t"+formatInEffectCell(e))
		}
		fmt.Fprintln(l.table)
	}
	l.table.Flush()
	return nil
}

// formatActivityCell formats a count of messages or logins. The count restarts with the client's score, so only the
// date of the last one may be known.
func formatActivityCell(count uint32, last time.Time) string {
	if count == 0 && !last.IsZero() {
		return "1+"
	}
	return fmt.Sprint(count)
}

// describeEntryReason is like formatEntryReason, but describes the rules in words.
func describeEntryReason(e *control.Listed) string {
	if e.Automatic() && e.Cause != block.Feed { // The reason of a feed entry is the name of the feed.
		return formatRules(e.Reason)
	}
	return formatEntryReason(e)
}

// formatRules describes an untrusted list of rules in words.
func formatRules(rules string) string {
	if quoted := quoteRuleNames(rules); quoted != rules {
		return quoted
	}
	return control.DescribeRules(rules)
}

// formatEntryReason formats the reason of a block for scripts: the names of the rules for an automatic block, or the
// operator's comment for a manual one.
func formatEntryReason(e *control.Listed) string {
	if e.Automatic() {
		return quoteRuleNames(e.Reason)
	}
	return quoteIfNonEmpty(e.Reason)
}

func formatInEffectCell(e *control.Listed) string {
	if e.Effective {
		return "yes"
	}
	return "no (" + displayName(overridingRuleNames, e.Rule) + ")"
}

// printJSON prints rows in the same format that terminal.render uses for a control.List.
func (l *listPrinter) printJSON(rows []control.Listed) error {
	var b bytes.Buffer
	for i := range rows {
		text, err := json.MarshalIndent(&rows[i], "    ", "  ")
		if err != nil {
			return err
		}
		before := ",\n    "
		if !l.jsonStarted {
			before = "{\n  \"entries\": [\n    "
			l.jsonStarted = true
		}
		b.WriteString(before)
		b.Write(text)
	}
	_, err := l.term.out.Write(b.Bytes())
	return err
}

func (l *listPrinter) endJSON(sum listSummary) error {
	end := "\n  ]"
	if !l.jsonStarted {
		end = "{\n  \"entries\": []"
	}
	end += fmt.Sprintf(",\n  \"total\": %d", sum.returnedCount+sum.omittedCount)
	if sum.omittedCount > 0 {
		end += fmt.Sprintf(",\n  \"left_out\": %d", sum.omittedCount)
	}
	_, err := io.WriteString(l.term.out, end+"\n}\n")
	return err
}
