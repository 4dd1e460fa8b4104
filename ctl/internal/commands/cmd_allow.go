package commands

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func allowCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "allow", Usage: "manage the allowlist of clients that are never blocked automatically",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "add IP addresses, CIDR ranges or a DNS-based entry to the allowlist", ArgsUsage: "PREFIX...|NAME", Flags: []cli.Flag{durationFlag, reasonFlag, fileFlag},
				Description: "NAME is spf:example.org (the IP addresses in the domain's SPF record), domain:example.org (clients whose FCrDNS name is in\n" +
					"the domain) or host:home.example.org (the host's current IP addresses). DNS-based entries apply only to this node.",
				Action: func(x *cli.Context) error { return addAllow(c, x) },
			},
			{
				Name: "remove", Usage: "remove an allowlist entry", ArgsUsage: "PREFIX|NAME",
				Action: withArgs(1, 1, "allow remove PREFIX|NAME", func(x *cli.Context) error {
					return postChange(c, x, "/v1/disallow", control.BlockRequest{Prefix: trimBrackets(x.Args().First())})
				}),
			},
			{
				Name: "list", Usage: "list the allowlist entries, including those from the config",
				Flags:  []cli.Flag{&cli.BoolFlag{Name: "all", Usage: "also list built-in entries, such as own IP addresses, private ranges and large providers"}},
				Action: withArgs(0, 0, "allow list [--all]", func(x *cli.Context) error { return listAllows(c, x) }),
			},
		},
	}}
}

// addAllow implements `allow add`, which adds prefixes or a name to the allowlist.
func addAllow(c *ctl, x *cli.Context) error {
	if isBulkChange(x) {
		return runBulkChange(c, x, "allow add", block.Allow, x.String("for"))
	}
	if err := checkArgCount(x, 1, 1, "allow add PREFIX|NAME [--for DURATION] [--reason TEXT]"); err != nil {
		return err
	}
	what := trimBrackets(x.Args().First())
	if isDomainName(what) {
		help := fmt.Sprintf("use host:%[1]s for the host's IP addresses, domain:%[1]s for all hosts in the domain, or spf:%[1]s for the IP addresses in its SPF record", what)
		return newUsageError(help, "%q is ambiguous: it could be a host or a domain", what)
	}
	return postChange(c, x, "/v1/allow", control.BlockRequest{Prefix: what, For: x.String("for"), Reason: x.String("reason")})
}

// printNameAllowResult prints the result of adding or removing an allowlist entry that is given as a DNS name, such as
// spf:example.org.
func printNameAllowResult(to *terminal, path string, r *control.Sender) {
	if path == "/v1/disallow" {
		still := ""
		if r.Preset || !r.Refreshed.IsZero() {
			still = ", but the config still allowlists it"
		}
		fmt.Fprintf(to.out, "%s was removed from the allowlist%s\n", r.Rule, still)
		return
	}
	fmt.Fprintf(to.out, "%s is allowlisted %s: %s\n", r.Rule, formatExpiry(r.Until), formatNameAllowState(r))
	if r.Error != "" {
		fmt.Fprintln(to.out, "  the agent will retry the DNS lookup until it succeeds")
	}
}

// warnNotReplicated warns that a change to a DNS-based allowlist entry applies only to this node. It prints nothing if
// the node has no peers.
func warnNotReplicated(c *ctl, x *cli.Context) {
	if s := fetchStatus(c, x); s != nil && s.Cluster != nil && s.Cluster.Peers > 0 {
		fmt.Fprintln(c.out, "  DNS-based entries are not replicated: run the same command on the other nodes")
	}
}

// listAllows implements `allow list`.
func listAllows(c *ctl, x *cli.Context) error {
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
		fmt.Fprintln(c.err, "note: entries from the config and DNS-based entries cannot be listed without the agent")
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
			fmt.Fprintln(c.out, "the allowlist has only built-in entries; use --all to list them")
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
		rows[allowSourceManual] = append(rows[allowSourceManual], fmt.Sprintf("%s\t%s\t%s\t%d\t%s\t%s\t%s", formatEntryPrefix(e.Entry),
			formatTimeCell(e.Since), formatExpiryCell(e.Until), e.Used, cmp.Or(e.By, "-"), e.Origin, quoteIfNonEmpty(e.Reason)))
		reviewHints = append(reviewHints, allowReviewHint(formatEntryPrefix(e.Entry), e.Until, e.Used, s.Now))
	}
	for i := range s.Senders {
		r := &s.Senders[i]
		from := allowSourceConfig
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
		rows[from] = append(rows[from], fmt.Sprintf("%s\t%s\t%s\t%d\t%s\t%s\t%s", r.Rule, formatSinceCell(since),
			formatExpiryCell(r.Until), r.Used, cmp.Or(r.By, "-"), nameAllowOrigin(r, s.Node), formatNameAllowReason(r)))
	}
	for _, n := range config {
		from := allowSourceBuiltin
		by := "built-in"
		used := "-"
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
		fmt.Fprintln(w, addZoneToHeader("PREFIX\tSINCE\tUNTIL\tUSED\tBY\tNODE\tREASON"))
		fmt.Fprintln(w, strings.Join(list, "\n"))
		w.Flush()
	}
	if providers > 0 && !all {
		fmt.Fprintf(to.out, "%s not shown (big_senders); use --all to list every entry\n", hint.Count(providers, "large provider", "large providers"))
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
	times := name + " has prevented " + hint.Count(used, "block", "blocks")
	switch {
	case used > 0 && !until.IsZero() && until.Sub(now) < reviewExpiryWindow:
		return fmt.Sprintf("%s and expires soon; to extend it, run: mxshieldctl allow add %s --for 30d", times, name)
	case used >= reviewUseThreshold:
		return fmt.Sprintf("%s; if it is no longer needed, run: mxshieldctl allow remove %s", times, name)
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
		return "big_senders"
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
	t := fmt.Sprintf("%s resolved", hint.Count(r.Ranges, "range", "ranges"))
	switch {
	case strings.HasPrefix(r.Rule, "domain:"):
		t = fmt.Sprintf("%s verified", hint.Count(r.Ranges, "IP address", "IP addresses"))
	case strings.HasPrefix(r.Rule, "host:"):
		t = fmt.Sprintf("%s resolved", hint.Count(r.Ranges, "IP address", "IP addresses"))
	}
	if r.Error != "" {
		t += "; " + r.Error
	}
	return t
}
