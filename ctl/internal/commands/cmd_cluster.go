package commands

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

func clusterCommands(c *ctl) []*cli.Command {
	return []*cli.Command{
		{
			Name: "peers", Usage: "show the other hosts of the cluster",
			Description: "ENTRIES is how many entries of a host this one has, LAG how many it lacks. CLOCK is how far the host's clock is ahead\nof this one's. WIRE is the version of the protocol that both speak.",
			Action: func(x *cli.Context) error {
				if err := checkArgCount(x, 0, 0, "peers"); err != nil {
					return err
				}
				var p control.Peers
				if err := c.get(x.Context, "/v1/peers", nil, &p); err != nil {
					return err
				}
				return c.render(p, func() { printPeers(c.terminal, &p) })
			},
		},
		{
			Name: "cluster", Usage: "the keys of the cluster",
			Subcommands: []*cli.Command{{
				Name: "key", Usage: "make, add, use and remove the keys that the hosts talk with",
				Description: "To change the key: make a new one, `add` it on every host, then `use` it on every host, then `remove` the old one on\nevery host. Keys never go over the wire.",
				Subcommands: keyCommands(c),
			}},
		},
		{
			Name: "origin", Usage: "stop, resume or undo what another host blocks and allows here",
			Subcommands: []*cli.Command{
				originCommand(c, "suspend", "ignore here all that another host says, until `resume`"),
				originCommand(c, "resume", "let what it says count again"),
				originCommand(c, "clear", "undo everything that a host has blocked, unblocked and allowed so far, on all hosts"),
			},
		},
	}
}

func originCommand(c *ctl, do, usage string) *cli.Command {
	return &cli.Command{
		Name: do, Usage: usage, ArgsUsage: "NODE",
		Action: func(x *cli.Context) error {
			if err := checkArgCount(x, 1, 1, "origin "+do+" HOST"); err != nil {
				return err
			}
			return postChange(c, x, "/v1/origin", control.OriginRequest{Do: do, Node: x.Args().First()})
		},
	}
}

func keyCommands(c *ctl) []*cli.Command {
	force := &cli.BoolFlag{Name: "force", Usage: "even if a host may be cut off"}
	byID := func(do, usage string) *cli.Command {
		return &cli.Command{
			Name: do, Usage: usage, ArgsUsage: "ID", Flags: []cli.Flag{force},
			Action: func(x *cli.Context) error {
				if err := checkArgCount(x, 1, 1, "cluster key "+do+" ID [--force]"); err != nil {
					return err
				}
				return postChange(c, x, "/v1/cluster/key", control.KeyRequest{Do: do, ID: x.Args().First(), Force: x.Bool("force")})
			},
		}
	}
	return []*cli.Command{
		newKeyCommand(c),
		{
			Name: "add", Usage: "let this host accept one more key", ArgsUsage: "[FILE]",
			Description: "The key is read from FILE, or from standard input: on the command line others could see it.",
			Action: func(x *cli.Context) error {
				if err := checkArgCount(x, 0, 1, "cluster key add [FILE]"); err != nil {
					return err
				}
				k, err := readKey(c.terminal, x.Args().First())
				if err != nil {
					return err
				}
				return postChange(c, x, "/v1/cluster/key", control.KeyRequest{Do: "add", Key: k})
			},
		},
		byID("use", "encrypt the messages of this host with a key; refused until all hosts have it"),
		byID("remove", "forget a key; refused until no host uses it"),
		{
			Name: "list", Usage: "list the keys and who has them",
			Action: func(x *cli.Context) error {
				if err := checkArgCount(x, 0, 0, "cluster key list"); err != nil {
					return err
				}
				var k control.Keys
				if err := c.get(x.Context, "/v1/cluster/keys", nil, &k); err != nil {
					return err
				}
				return c.render(k, func() { printKeys(c.terminal, k.Keys) })
			},
		},
	}
}

func printKeys(to *terminal, list []control.Key) {
	if len(list) == 0 {
		fmt.Fprintln(to.out, "this host's cluster has no key")
		return
	}
	w := to.newTable()
	fmt.Fprintln(w, "KEY\tHERE\tHELD BY\tUSED BY\tMISSING ON")
	for _, k := range list {
		here := "no"
		if k.Used {
			here = "used"
		} else if k.Held {
			here = "held"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", k.ID, here, formatNodeNames(k.HeldBy), formatNodeNames(k.UsedBy), formatNodeNames(k.Missing))
	}
	w.Flush()
}

func formatNodeNames(list []string) string {
	const maxShown = 8
	switch {
	case len(list) == 0:
		return "-"
	case len(list) > maxShown:
		return fmt.Sprintf("%s and %d more", strings.Join(list[:maxShown], ","), len(list)-maxShown)
	}
	return strings.Join(list, ",")
}

func printPeers(to *terminal, p *control.Peers) {
	if !p.Clustered {
		fmt.Fprintln(to.out, "this host is alone: the config has no cluster")
		return
	}
	w := to.newTable()
	fmt.Fprintln(w, "NODE\tSTATE\tADDRESS\tENTRIES\tLAG\tCLOCK\tRTT\tKEY\tAGENT\tWIRE")
	for _, m := range p.Members {
		state := m.State
		if m.Self {
			state = "this host"
		}
		if m.UDP != "" {
			state += ", TCP only"
		}
		if m.Suspended {
			state += ", SUSPENDED"
		}
		clock, rtt, wire, lag := "-", "-", "-", fmt.Sprint(m.Lag)
		if m.ClockOffset != nil {
			clock = fmt.Sprintf("%+.3fs", *m.ClockOffset)
		}
		if m.RTT != nil {
			rtt = time.Duration(*m.RTT * float64(time.Second)).Round(10 * time.Microsecond).String()
		}
		if m.Wire > 0 {
			wire = fmt.Sprint(m.Wire)
		}
		if m.Self {
			lag = "-"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\t%s\t%s\t%s\t%s\t%s\n", m.Name, state, dashIfEmpty(m.Addr), m.Entries, lag, clock, rtt, dashIfEmpty(m.Key), dashIfEmpty(m.Version), wire)
	}
	w.Flush()
	if p.Addr == "" {
		fmt.Fprintln(to.out, "the cluster's port is not open yet: mxshieldctl status says why")
	}
	if !p.Encrypted {
		fmt.Fprintln(to.out, "not encrypted: loopback only")
	}
	var errorCounts []string
	for _, k := range []string{"refused", "malformed", "crashed", "stranger", "busy", "inbox_full", "queue_full", "unsent", "messages_malformed", "entries_refused", "entries_early", "unknown_version", "unknown_kind", "unknown_records", "conflicts", "evidence_dropped"} {
		if n := p.Counters[k]; n > 0 {
			errorCounts = append(errorCounts, fmt.Sprintf("%s %d", k, n))
		}
	}
	if len(errorCounts) > 0 {
		fmt.Fprintf(to.out, "since the agent started: %s\n", strings.Join(errorCounts, ", "))
	}
	for w := range slices.Values(p.Warnings) {
		fmt.Fprintf(to.out, "WARNING: %s\n", w)
	}
}

func dashIfEmpty(s string) string {
	if s == "" {
		return "-"
	}
	return s
}
