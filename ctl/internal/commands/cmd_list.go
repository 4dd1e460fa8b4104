package commands

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

func listCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:        "list",
		Usage:       "list blocks, newest first",
		ArgsUsage:   "[PREFIX]",
		Description: "With PREFIX, lists only the blocks that overlap it.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "cause", Usage: "list only blocks with this `CAUSE`, such as dictionary or manual"},
			&cli.StringFlag{Name: "origin", Usage: "list only blocks created by `NODE`"},
			&cli.BoolFlag{
				Name:  "known",
				Usage: "list only known clients, with the numbers of their accepted messages and logins on this node",
			},
			&cli.StringFlag{Name: "by", Usage: "count blocks by `FIELD`: net, as, country or cause"},
			&cli.StringFlag{
				Name:  "sort",
				Value: "since",
				Usage: "sort by `COLUMN`: since, until, drops, events or prefix; with --by: blocks, drops or senders",
			},
			&cli.BoolFlag{
				Name:  "all",
				Usage: "include removed and overridden blocks, and manual blocks that have expired",
			},
			&cli.IntFlag{Name: "limit", Value: 1000, Usage: "print at most `N` rows, or all rows if 0"},
		},
		Action: withArgs(0, 1, "list [PREFIX]", c.runList),
	}
}

func (c *ctl) runList(cmd *cli.Context) error {
	query := url.Values{"cause": {cmd.String("cause")}, "origin": {cmd.String("origin")}}
	if cmd.NArg() == 1 {
		query.Set("within", trimBrackets(cmd.Args().First()))
	}
	if cmd.Bool("all") {
		query.Set("all", "1")
	}

	if !cmd.IsSet("by") {
		return c.listBlocks(cmd, query)
	}
	if cmd.Bool("known") {
		return newUsageError(helpHint(cmd), "--known cannot be combined with --by")
	}
	return c.listGroups(cmd, query)
}

// listBlocks implements `list` without --by. query holds the filters.
func (c *ctl) listBlocks(cmd *cli.Context, query url.Values) error {
	column := cmd.String("sort")
	if column == "hits" { // the former name of the column
		column = "events"
	}
	compare, ok := listComparators[column]
	if !ok {
		return newUsageError("use since, until, drops, events or prefix", "unknown sort column %.40q", column)
	}

	onlyKnown := cmd.Bool("known")
	var keep func(*control.Listed) bool
	if onlyKnown {
		// Without a running agent that reports the activity of clients, the list would wrongly be empty. The agents
		// that report it also have the summary route.
		if err := c.get(cmd.Context, "/v1/summary", nil, new(control.Summary)); err != nil {
			return err
		}
		keep = func(e *control.Listed) bool { return e.Activity != nil }
	}

	printer := &listPrinter{term: c.terminal, includeInactive: cmd.Bool("all"), showActivity: onlyKnown}
	sum, err := c.fetchSortedEntries(cmd.Context, query, cmd.Int("limit"), compare, keep, printer.printRows)
	if err != nil {
		return err
	}
	if c.jsonMode {
		return printer.endJSON(sum)
	}
	c.printListFooter(cmd, sum)
	return nil
}

// printListFooter says what the list lacks, or why it is empty.
func (c *ctl) printListFooter(cmd *cli.Context, sum listSummary) {
	isFiltered := cmd.NArg() > 0 || cmd.IsSet("cause") || cmd.IsSet("origin") || cmd.Bool("known")
	switch {
	case sum.returnedCount == 0 && cmd.Bool("known"):
		c.println("no blocked client has accepted mail or logins on this node")
	case sum.returnedCount == 0 && isFiltered:
		c.println("no matching blocks")
	case sum.agentTooOld:
		c.printf("%d more not shown because the running agent is older than mxshieldctl; %s\n",
			sum.omittedCount, restartAgentHint)
	case sum.omittedCount > 0:
		c.printf("%d more not shown; use --limit 0 to list all\n", sum.omittedCount)
	}
	if isFiltered {
		return
	}

	// Feed entries are listed only on request, because there may be a million of them.
	if n := c.countFeedPrefixes(cmd.Context); n > 0 {
		c.printf("not shown: %s blocked by feeds; use --cause feed to list feed entries\n", formatPrefixCount(n))
	} else if sum.returnedCount == 0 {
		c.println("no active blocks")
	}
}

// countFeedPrefixes returns the total number of prefixes in all feeds.
func (c *ctl) countFeedPrefixes(ctx context.Context) (n int) {
	var feeds []block.FeedInfo
	if c.get(ctx, "/v1/feeds", nil, &feeds) != nil {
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

	table       *table
	jsonStarted bool // whether the opening of the JSON object has been written
}

func (l *listPrinter) printRows(rows []control.Listed) error {
	if len(rows) == 0 {
		return nil
	}
	if l.term.jsonMode {
		return l.printJSON(rows)
	}

	if l.table == nil {
		l.table = l.term.newTable(l.header()...)
	}
	for i := range rows {
		l.table.addRow(l.cells(&rows[i])...)
	}
	l.table.flush()
	return nil
}

func (l *listPrinter) header() []string {
	first, second := "EVENTS", "DROPS"
	if l.showActivity {
		first, second = "ACCEPTED", "LOGINS"
	}

	header := []string{"PREFIX", "CAUSE", "PORTS", "SINCE", "UNTIL", first, second, "NODE", "REASON"}
	if l.includeInactive {
		header = append(header, "ACTIVE")
	}
	return header
}

func (l *listPrinter) cells(e *control.Listed) []any {
	var first, second any // the two counts
	switch a := e.Activity; {
	case !l.showActivity:
		first, second = e.Hits, e.Drops
	case *a == control.Activity{KnownToPeers: true}:
		first, second = "peer", "peer"
	default:
		first, second = formatActivityCell(a.Accepted, a.LastMail), formatActivityCell(a.Logins, a.LastLogin)
	}

	cells := []any{
		control.ShortPrefix(e.Prefix), e.Cause, formatScope(e.Scope),
		formatTimeCell(e.Since), formatExpiryCell(e.Until), first, second, e.Origin, describeEntryReason(e),
	}
	if l.includeInactive {
		cells = append(cells, formatInEffectCell(e))
	}
	return cells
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

		separator := ",\n    "
		if !l.jsonStarted {
			separator = "{\n  \"entries\": [\n    "
			l.jsonStarted = true
		}
		b.WriteString(separator)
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
