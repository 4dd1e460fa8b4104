package commands

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

func allowCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "allow", Usage: "who is never blocked automatically",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "allow addresses, CIDRs or a name", ArgsUsage: "PREFIX...|NAME", Flags: []cli.Flag{durationFlag, reasonFlag, fileFlag},
				Description: "NAME is spf:example.org (the addresses in its SPF record), domain:example.org (hosts whose names lie under it) or\n" +
					"host:home.example.org (the addresses that it has at the time). Allows by name hold on this host only.",
				Action: func(x *cli.Context) error { return addAllow(c, x) },
			},
			{
				Name: "remove", Usage: "take an allow back", ArgsUsage: "PREFIX|NAME",
				Action: func(x *cli.Context) error {
					if err := checkArgCount(x, 1, 1, "allow remove PREFIX|NAME"); err != nil {
						return err
					}
					return postChange(c, x, "/v1/disallow", control.BlockRequest{Prefix: trimBrackets(x.Args().First())})
				},
			},
			{
				Name: "list", Usage: "list the allows, those of the config file included",
				Flags:  []cli.Flag{&cli.BoolFlag{Name: "all", Usage: "also what is never blocked without being asked for: own addresses, private ranges, ..."}},
				Action: func(x *cli.Context) error { return listAllows(c, x) },
			},
		},
	}}
}

// addAllow implements `allow add`, which adds prefixes or a name to the allowlist.
func addAllow(c *ctl, x *cli.Context) error {
	if isBulkChange(x) {
		return runBulkChange(c, x, "allow add", block.Allow, x.String("for"))
	}
	if err := checkArgCount(x, 1, 1, "allow add PREFIX|NAME [--for D] [--reason TEXT]"); err != nil {
		return err
	}
	what := trimBrackets(x.Args().First())
	if isDomainName(what) {
		help := fmt.Sprintf("host:%[1]s allows the addresses of this host, domain:%[1]s all hosts with names under it, spf:%[1]s those in its SPF record", what)
		return newUsageError(help, "%q could be a host or a domain", what)
	}
	return postChange(c, x, "/v1/allow", control.BlockRequest{Prefix: what, For: x.String("for"), Reason: x.String("reason")})
}

// printNameAllowResult prints the result of adding or removing an allowlist entry that is given as a DNS name, such as
// spf:example.org.
func printNameAllowResult(to *terminal, path string, r *control.Sender) {
	if path == "/v1/disallow" {
		still := ""
		if r.Preset || !r.Refreshed.IsZero() {
			still = " by hand, but the config still allows it"
		}
		fmt.Fprintf(to.out, "%s is no longer allowed%s\n", r.Rule, still)
		return
	}
	fmt.Fprintf(to.out, "%s is allowed %s: %s\n", r.Rule, formatExpiry(r.Until), formatNameAllowState(r))
	if r.Error != "" {
		fmt.Fprintln(to.out, "  the agent asks the DNS again until it answers")
	}
}

// warnNotReplicated warns that a change to a DNS-based allowlist entry applies only to this node. It prints nothing if
// the node has no peers.
func warnNotReplicated(c *ctl, x *cli.Context) {
	var s control.Status
	if c.get(x.Context, "/v1/status", nil, &s) == nil && s.Cluster != nil && s.Cluster.Peers > 0 {
		fmt.Fprintln(c.out, "  this is so on this host only: the other hosts of the cluster need the same command")
	}
}

// listAllows implements `allow list`.
func listAllows(c *ctl, x *cli.Context) error {
	if err := checkArgCount(x, 0, 0, "allow list [--all]"); err != nil {
		return err
	}
	allows := []control.Listed{}
	if _, err := c.fetchEntries(x.Context, url.Values{"kind": {"allow"}}, 0, func(part []control.Listed) error {
		allows = append(allows, part...)
		return nil
	}); err != nil {
		return err
	}
	var s control.Status
	if err := c.get(x.Context, "/v1/status", nil, &s); err != nil {
		if !c.isOffline() {
			return err
		}
		fmt.Fprintln(c.err, "note: allows of the config file and by name are known to the agent alone")
	}
	config := []block.Never{}
	for _, n := range s.Never {
		if n.Config || x.Bool("all") {
			config = append(config, n)
		}
	}
	v := struct {
		Config  []block.Never    `json:"config"`
		Senders []control.Sender `json:"senders"`
		Allows  []control.Listed `json:"allows"`
	}{config, s.Senders, allows}
	return c.render(v, func() {
		if len(config)+len(allows)+len(s.Senders) == 0 {
			fmt.Fprintln(c.out, "nothing is allowed beyond what is never blocked anyway (--all lists that)")
			return
		}
		printAllows(c.terminal, &s, allows, config, x.Bool("all"))
	})
}

// These constants identify where an allowlist entry comes from. `allow list` groups the entries in this order.
const (
	allowSourceManual = iota
	allowSourceConfig
	allowSourceProviders // large mail providers on the list that ships with mxshield
	allowSourceBuiltin   // built-in entries, such as this host's addresses and private ranges
)

// printAllows prints the allowlist. Unless all is true, it prints only the number of built-in entries for large mail
// providers, not the entries themselves.
func printAllows(to *terminal, s *control.Status, allows []control.Listed, config []block.Never, all bool) {
	var rows [allowSourceBuiltin + 1][]string
	var reviewHints []string
	for i := range allows {
		e := &allows[i]
		rows[allowSourceManual] = append(rows[allowSourceManual], fmt.Sprintf("%s\t%s\t%s\t%d\t%s\t%s\t%s", formatEntryPrefix(e.Entry), formatTimeCell(e.Since), formatExpiryCell(e.Until), e.Used, dashIfEmpty(e.By), e.Origin, quoteIfNonEmpty(e.Reason)))
		reviewHints = append(reviewHints, allowReviewHint(formatEntryPrefix(e.Entry), e.Until, e.Used, s.Now))
	}
	for i := range s.Senders {
		r, from := &s.Senders[i], allowSourceConfig
		if r.By != "" {
			from = allowSourceManual
			reviewHints = append(reviewHints, allowReviewHint(r.Rule, r.Until, r.Used, s.Now))
		} else if r.Preset {
			from = allowSourceProviders
		}
		since := r.Since
		if since.IsZero() {
			since = r.Refreshed
		}
		rows[from] = append(rows[from], fmt.Sprintf("%s\t%s\t%s\t%d\t%s\t%s\t%s", r.Rule, formatSinceCell(since), formatExpiryCell(r.Until), r.Used, dashIfEmpty(r.By), nameAllowOrigin(r, s.Node), formatNameAllowReason(r)))
	}
	for _, n := range config {
		from, by, used := allowSourceBuiltin, "built in", "-"
		if n.Config {
			from, by, used = allowSourceConfig, "config", fmt.Sprint(s.Uses[n.Prefix.String()])
		}
		rows[from] = append(rows[from], fmt.Sprintf("%s\t-\t%s\t%s\t-\t%s\t%s", n.Prefix, noExpiryText, used, by, n.Rule))
	}
	providers := len(rows[allowSourceProviders])
	if !all {
		rows[allowSourceProviders] = nil
	}
	if list := slices.Concat(rows[:]...); len(list) > 0 {
		w := to.newTable()
		fmt.Fprintln(w, addZoneToHeader("PREFIX\tSINCE\tUNTIL\tUSED\tBY\tHOST\tREASON"))
		fmt.Fprintln(w, strings.Join(list, "\n"))
		w.Flush()
	}
	if providers > 0 && !all {
		fmt.Fprintf(to.out, "%s allowed too, because of big_senders; --all lists them\n", pluralize(providers, "large provider is", "large providers are"))
	}
	printReviewHints(to, reviewHints)
}

// An allowlist entry is flagged for review if it was used and expires soon, or if it was used so often that it may be
// protecting an attacker.
const (
	reviewExpiryWindow = 7 * 24 * time.Hour
	reviewUseThreshold = 100
)

// allowReviewHint returns a suggestion to review an allowlist entry, or "" if the entry needs no review.
func allowReviewHint(name string, until time.Time, used uint64, now time.Time) string {
	times := fmt.Sprintf("%s was used %d times", name, used)
	if used == 1 {
		times = name + " was used once"
	}
	switch {
	case used > 0 && !until.IsZero() && until.Sub(now) < reviewExpiryWindow:
		return fmt.Sprintf("%s and ends soon: keep it? mxshieldctl allow add %s --for 30d", times, name)
	case used >= reviewUseThreshold:
		return fmt.Sprintf("%s: keep it? If not: mxshieldctl allow remove %s", times, name)
	}
	return ""
}

const maxReviewHints = 10

func printReviewHints(to *terminal, reviewHints []string) {
	n := 0
	for _, d := range reviewHints {
		if d != "" && n < maxReviewHints {
			fmt.Fprintln(to.out, d)
			n++
		}
	}
}

// formatSinceCell formats a start time for a table cell. It returns "-" for the zero time.
func formatSinceCell(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return formatTimeCell(t)
}

func nameAllowOrigin(r *control.Sender, node string) string {
	switch {
	case r.By != "":
		return node
	case r.Preset:
		return "big senders"
	}
	return "config"
}

func formatNameAllowReason(r *control.Sender) string {
	if r.Reason != "" {
		return quoteText(r.Reason) + "; " + formatNameAllowState(r)
	}
	return formatNameAllowState(r)
}

// formatNameAllowState returns how many ranges or addresses a DNS-based allowlist entry has resolved to, followed by
// any lookup error.
func formatNameAllowState(r *control.Sender) string {
	t := fmt.Sprintf("%s known", pluralize(r.Ranges, "range", "ranges"))
	switch {
	case strings.HasPrefix(r.Rule, "domain:"):
		t = fmt.Sprintf("%s proved", pluralize(r.Ranges, "address", "addresses"))
	case strings.HasPrefix(r.Rule, "host:"):
		t = fmt.Sprintf("%s known", pluralize(r.Ranges, "address", "addresses"))
	}
	if r.Error != "" {
		t += "; " + r.Error
	}
	return t
}
