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
				Name: "add", Usage: "allow addresses, CIDRs or a name", ArgsUsage: "PREFIX...|NAME", Flags: []cli.Flag{forFlag, reasonFlag, fileFlag},
				Description: "NAME is spf:example.org (the addresses in its SPF record), domain:example.org (hosts whose names lie under it) or\n" +
					"host:home.example.org (the addresses that it has at the time). Allows by name hold on this host only.",
				Action: func(x *cli.Context) error { return addAllow(c, x) },
			},
			{
				Name: "remove", Usage: "take an allow back", ArgsUsage: "PREFIX|NAME",
				Action: func(x *cli.Context) error {
					if err := args(x, 1, 1, "allow remove PREFIX|NAME"); err != nil {
						return err
					}
					return change(c, x, "/v1/disallow", control.BlockRequest{Prefix: address(x.Args().First())})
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

// addAllow makes an allow of a prefix or name.
func addAllow(c *ctl, x *cli.Context) error {
	if many(x) {
		return orderMany(c, x, "allow add", block.Allow, x.String("for"))
	}
	if err := args(x, 1, 1, "allow add PREFIX|NAME [--for D] [--reason TEXT]"); err != nil {
		return err
	}
	what := address(x.Args().First())
	if isName(what) {
		help := fmt.Sprintf("host:%[1]s allows the addresses of this host, domain:%[1]s all hosts with names under it, spf:%[1]s those in its SPF record", what)
		return newUsageError(help, "%q could be a host or a domain", what)
	}
	return change(c, x, "/v1/allow", control.BlockRequest{Prefix: what, For: x.String("for"), Reason: x.String("reason")})
}

// printSender says what became of an allow by name.
func printSender(to *terminal, path string, r *control.Sender) {
	if path == "/v1/disallow" {
		still := ""
		if r.Preset || !r.Refreshed.IsZero() {
			still = " by hand, but the config still allows it"
		}
		fmt.Fprintf(to.out, "%s is no longer allowed%s\n", r.Rule, still)
		return
	}
	fmt.Fprintf(to.out, "%s is allowed %s: %s\n", r.Rule, endWords(r.Until), senderState(r))
	if r.Error != "" {
		fmt.Fprintln(to.out, "  the agent asks the DNS again until it answers")
	}
}

// tellOtherNodes says who does not hear of a change of allows by name.
func tellOtherNodes(c *ctl, x *cli.Context) {
	var s control.Status
	if c.get(x.Context, "/v1/status", nil, &s) == nil && s.Cluster != nil && s.Cluster.Peers > 0 {
		fmt.Fprintln(c.out, "  this is so on this host only: the other hosts of the cluster need the same command")
	}
}

// listAllows lists them.
func listAllows(c *ctl, x *cli.Context) error {
	if err := args(x, 0, 0, "allow list [--all]"); err != nil {
		return err
	}
	allows := []control.Listed{}
	if _, err := c.entries(x.Context, url.Values{"kind": {"allow"}}, 0, func(part []control.Listed) error {
		allows = append(allows, part...)
		return nil
	}); err != nil {
		return err
	}
	var s control.Status
	if err := c.get(x.Context, "/v1/status", nil, &s); err != nil {
		if !c.stoodIn() {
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
	return c.show(v, func() {
		if len(config)+len(allows)+len(s.Senders) == 0 {
			fmt.Fprintln(c.out, "nothing is allowed beyond what is never blocked anyway (--all lists that)")
			return
		}
		printAllows(c.terminal, &s, allows, config, x.Bool("all"))
	})
}

// Allows are listed in the order of who made them.
const (
	byHand = iota
	byConfig
	byList  // large providers on the shipped list
	builtIn // own addresses, private ranges, ...
)

// printAllows prints what people have allowed. What ships with mxshield is only counted, unless all is asked for.
func printAllows(to *terminal, s *control.Status, allows []control.Listed, config []block.Never, all bool) {
	var rows [builtIn + 1][]string
	var doubts []string
	for i := range allows {
		e := &allows[i]
		rows[byHand] = append(rows[byHand], fmt.Sprintf("%s\t%s\t%s\t%d\t%s\t%s\t%s", short(e.Entry), column(e.Since), columnUntil(e.Until), e.Used, dash(e.By), e.Origin, remark(e.Reason)))
		doubts = append(doubts, keepIt(short(e.Entry), e.Until, e.Used, s.Now))
	}
	for i := range s.Senders {
		r, from := &s.Senders[i], byConfig
		if r.By != "" {
			from = byHand
			doubts = append(doubts, keepIt(r.Rule, r.Until, r.Used, s.Now))
		} else if r.Preset {
			from = byList
		}
		since := r.Since
		if since.IsZero() {
			since = r.Refreshed
		}
		rows[from] = append(rows[from], fmt.Sprintf("%s\t%s\t%s\t%d\t%s\t%s\t%s", r.Rule, sinceColumn(since), columnUntil(r.Until), r.Used, dash(r.By), senderOrigin(r, s.Node), senderReason(r)))
	}
	for _, n := range config {
		from, by, used := builtIn, "built in", "-"
		if n.Config {
			from, by, used = byConfig, "config", fmt.Sprint(s.Uses[n.Prefix.String()])
		}
		rows[from] = append(rows[from], fmt.Sprintf("%s\t-\t%s\t%s\t-\t%s\t%s", n.Prefix, noEnd, used, by, n.Rule))
	}
	providers := len(rows[byList])
	if !all {
		rows[byList] = nil
	}
	if list := slices.Concat(rows[:]...); len(list) > 0 {
		w := to.table()
		fmt.Fprintln(w, zoned("PREFIX\tSINCE\tUNTIL\tUSED\tBY\tHOST\tREASON"))
		fmt.Fprintln(w, strings.Join(list, "\n"))
		w.Flush()
	}
	if providers > 0 && !all {
		fmt.Fprintf(to.out, "%s allowed too, because of big_senders; --all lists them\n", count(providers, "large provider is", "large providers are"))
	}
	printDoubts(to, doubts)
}

// An allow is asked about if it ends soon and was needed, or if it was needed so often that it may protect an attacker.
const (
	endsSoon  = 7 * 24 * time.Hour
	usedOften = 100
)

// keepIt asks whether an allow is still right, "" if there is no reason to.
func keepIt(name string, until time.Time, used uint64, now time.Time) string {
	times := fmt.Sprintf("%s was used %d times", name, used)
	if used == 1 {
		times = name + " was used once"
	}
	switch {
	case used > 0 && !until.IsZero() && until.Sub(now) < endsSoon:
		return fmt.Sprintf("%s and ends soon: keep it? mxshieldctl allow add %s --for 30d", times, name)
	case used >= usedOften:
		return fmt.Sprintf("%s: keep it? If not: mxshieldctl allow remove %s", times, name)
	}
	return ""
}

const maxDoubts = 10

func printDoubts(to *terminal, doubts []string) {
	n := 0
	for _, d := range doubts {
		if d != "" && n < maxDoubts {
			fmt.Fprintln(to.out, d)
			n++
		}
	}
}

// sinceColumn is since when something holds or is known.
func sinceColumn(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return column(t)
}

func senderOrigin(r *control.Sender, node string) string {
	switch {
	case r.By != "":
		return node
	case r.Preset:
		return "big senders"
	}
	return "config"
}

func senderReason(r *control.Sender) string {
	if r.Reason != "" {
		return quoted(r.Reason) + "; " + senderState(r)
	}
	return senderState(r)
}

// senderState says what is known of an allow by name.
func senderState(r *control.Sender) string {
	t := fmt.Sprintf("%s known", count(r.Ranges, "range", "ranges"))
	switch {
	case strings.HasPrefix(r.Rule, "domain:"):
		t = fmt.Sprintf("%s proved", count(r.Ranges, "address", "addresses"))
	case strings.HasPrefix(r.Rule, "host:"):
		t = fmt.Sprintf("%s known", count(r.Ranges, "address", "addresses"))
	}
	if r.Error != "" {
		t += "; " + r.Error
	}
	return t
}
