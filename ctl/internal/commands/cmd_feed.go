package commands

import (
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func feedCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:  "feed",
		Usage: "manage feeds: large blocklists such as Spamhaus DROP",
		Subcommands: []*cli.Command{
			{
				Name:      "set",
				Usage:     "create or replace a feed from a list",
				ArgsUsage: "NAME",
				Description: "A feed blocks port 25 on this node only and exempts clients with mail credit. " +
					"It expires after 7 days unless --for is given, so\n" +
					"replace it daily.",
				Flags:  []cli.Flag{fileFlag, durationFlag, reasonFlag, dryRunFlag},
				Action: withArgs(1, 1, "feed set NAME --file FILE", c.setFeed),
			},
			{
				Name:  "list",
				Usage: "list the feeds",
				Action: withArgs(0, 0, "feed list", func(cmd *cli.Context) error {
					err := show(cmd.Context, c, "/v1/feeds", nil, printFeeds)
					return wrapOldAgentError(err)
				}),
			},
			{
				Name:      "accept",
				Usage:     "approve a feed update that is on hold",
				ArgsUsage: "NAME",
				Description: "The agent holds an update that contains many clients with mail credit " +
					"or differs greatly from the previous version.\n" +
					"`mxshieldctl feed list` shows the reason.",
				Action: withArgs(1, 1, "feed accept NAME", func(cmd *cli.Context) error {
					return c.changeFeed(cmd, http.MethodPost, "/accept")
				}),
			},
			{
				Name:      "remove",
				Usage:     "remove a feed",
				ArgsUsage: "NAME",
				Action: withArgs(1, 1, "feed remove NAME", func(cmd *cli.Context) error {
					return c.changeFeed(cmd, http.MethodDelete, "")
				}),
			},
		},
	}
}

func (c *ctl) setFeed(cmd *cli.Context) error {
	path := cmd.String("file")
	if path == "" {
		return newUsageError("run `mxshieldctl feed set NAME --file FILE`, or use --file - for standard input",
			"feed set requires --file")
	}

	list, err := readPrefixFile(c.terminal, path, block.Block)
	if err != nil {
		return err
	}
	return c.putFeed(cmd, cmd.Args().First(), list)
}

func printFeeds(to *terminal, feeds *[]control.Feed) {
	if len(*feeds) == 0 {
		to.println("no feeds; set `feeds` in the config, or run `mxshieldctl feed set NAME --file FILE`")
		return
	}

	table := to.newTable("NAME", "PREFIXES", "EXEMPT SENDERS", "SINCE", "UNTIL", "AGE", "REASON")
	for _, f := range *feeds {
		if f.Since.IsZero() { // The feed is not active yet.
			table.addRow(f.Name, "-", "-", "-", "-", "-", quoteIfNonEmpty(f.From))
			continue
		}
		age := "-" // A feed that was uploaded manually has no known age.
		if f.From != "" {
			age = formatDuration(time.Since(f.Checked))
		}
		table.addRow(f.Name, f.Prefixes, f.Known, formatTimeCell(f.Since), formatExpiryCell(f.Until),
			age, quoteIfNonEmpty(f.Reason))
	}
	table.flush()

	for _, f := range *feeds {
		printFeedNotices(to, &f)
	}
}

// printFeedNotices prints which known senders are exempt from a feed, whether an update awaits approval, and the feed's
// last error.
func printFeedNotices(to *terminal, f *control.Feed) {
	if f.Known > 0 {
		clients := hint.Count(f.Known, "client with mail credit is", "clients with mail credit are")
		to.printf("%s: %s listed but exempt: %s\n", f.Name, clients, formatFirstPrefixes(f.Senders, f.Known))
	}

	if update := f.Waiting; update != nil {
		to.printf("%s: an update with %s has been on hold since %s because %s\n",
			f.Name, formatPrefixCount(update.Prefixes), formatTime(update.Since), update.Why)
		if update.Known > 0 {
			to.printf("%s: the update lists %s, which would be exempt: %s\n",
				f.Name, formatKnownCount(update.Known), formatFirstPrefixes(update.Senders, update.Known))
		}
		to.printf("%s: run `mxshieldctl feed accept %[1]s` to apply the update\n", f.Name)
	}

	if f.Problem != "" {
		to.printf("%s: %s\n", f.Name, formatFeedError(f))
	}
}

func formatFeedError(f *control.Feed) string {
	if f.Next.IsZero() {
		return f.Problem
	}
	return f.Problem + "; next attempt at " + formatTime(f.Next)
}

// putFeed uploads a list of prefixes as the named feed and prints the result.
func (c *ctl) putFeed(cmd *cli.Context, name string, list []netip.Prefix) error {
	var body []byte
	for _, prefix := range list {
		body = append(prefix.AppendTo(body), '\n')
	}
	query := url.Values{"for": {cmd.String("for")}, "reason": {cmd.String("reason")}}
	if cmd.Bool("dry-run") {
		query.Set("dry_run", "1")
	}

	var done control.FeedDone
	if err := c.send(cmd.Context, http.MethodPut, "/v1/feeds/"+url.PathEscape(name), query, body, &done); err != nil {
		return wrapOldAgentError(err)
	}
	return c.render(done, func() { printFeedResult(c.terminal, &done, cmd.Bool("dry-run")) })
}

func printFeedResult(to *terminal, done *control.FeedDone, dryRun bool) {
	feed := done.Feed
	knownLabel := "not blocked:"
	if dryRun {
		to.printf("dry run, nothing was blocked: the list has %s\n", formatPrefixCount(feed.Prefixes))
		// Use a neutral label. A short list is blocked entry by entry rather than as a feed, and then its known senders
		// are blocked too.
		knownLabel = "the list includes"
	} else {
		to.printf("feed %s blocks %s %s (port 25, this node only)\n",
			feed.Name, formatPrefixCount(feed.Prefixes), formatExpiry(feed.Until))
	}

	if feed.Known > 0 {
		to.printf("  %s %s: %s\n",
			knownLabel, formatKnownCount(feed.Known), formatFirstPrefixes(done.Known, feed.Known))
	}
	if done.Unenforced != "" {
		to.printf("  WARNING: part of the feed is not enforced: %s; see `mxshieldctl manual limitations`\n",
			done.Unenforced)
	}
}

// changeFeed sends a request for the feed that the argument names, and prints the result. suffix ends the path.
func (c *ctl) changeFeed(cmd *cli.Context, method, suffix string) error {
	path := "/v1/feeds/" + url.PathEscape(cmd.Args().First()) + suffix
	var done control.Done
	if err := c.send(cmd.Context, method, path, nil, nil, &done); err != nil {
		return wrapOldAgentError(err)
	}
	return c.renderDone(done)
}
