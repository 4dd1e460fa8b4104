package commands

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func clusterCommands(c *ctl) []*cli.Command {
	return []*cli.Command{
		{
			Name: "peers", Usage: "show the nodes of the cluster and their replication state",
			Description: "BLOCKS counts the entries (blocks, unblocks and allowlist entries) that this node holds from each node, and MISSING those\nit has yet to receive. CLOCK is how far the peer's clock is ahead. PROTOCOL is the negotiated protocol version.",
			Action: withArgs(0, 0, "peers", func(x *cli.Context) error {
				return show(c, x, "/v1/peers", nil, func(p *control.Peers) { printPeers(c.terminal, p) })
			}),
		},
		{
			Name: "cluster", Usage: "manage the cluster's encryption keys",
			Subcommands: []*cli.Command{{
				Name: "key", Usage: "create, add, activate and remove encryption keys",
				Description: "To rotate the key, create a new key, `add` it on every node, `use` it on every node, and then `remove` the old key on\nevery node. Keys are never sent over the network.",
				Subcommands: keyCommands(c),
			}},
		},
		{
			Name: "origin", Usage: "suspend, resume or undo the blocks and allowlist entries of a peer",
			Subcommands: []*cli.Command{
				originCommand(c, "suspend", "ignore a peer's entries on this node until `origin resume`"),
				originCommand(c, "resume", "apply a suspended peer's entries again"),
				originCommand(c, "clear", "undo all blocks, unblocks and allowlist entries that a node has created, on all nodes"),
			},
		},
	}
}

func originCommand(c *ctl, do, usage string) *cli.Command {
	return &cli.Command{
		Name:      do,
		Usage:     usage,
		ArgsUsage: "NODE",
		Action: withArgs(1, 1, "origin "+do+" NODE", func(x *cli.Context) error {
			return postChange(c, x, "/v1/origin", control.OriginRequest{Do: do, Node: x.Args().First()})
		}),
	}
}

func keyCommands(c *ctl) []*cli.Command {
	force := &cli.BoolFlag{Name: "force", Usage: "proceed even if a peer may become unreachable"}
	byID := func(do, usage string) *cli.Command {
		return &cli.Command{
			Name:      do,
			Usage:     usage,
			ArgsUsage: "ID",
			Flags:     []cli.Flag{force},
			Action: withArgs(1, 1, "cluster key "+do+" ID [--force]", func(x *cli.Context) error {
				return postChange(c, x, "/v1/cluster/key", control.KeyRequest{Do: do, ID: x.Args().First(), Force: x.Bool("force")})
			}),
		}
	}
	return []*cli.Command{
		newKeyCommand(c),
		{
			Name: "add", Usage: "add a key that this node accepts", ArgsUsage: "[FILE]",
			Description: "Reads the key from FILE or standard input, because other users could see a key on the command line.",
			Action: withArgs(0, 1, "cluster key add [FILE]", func(x *cli.Context) error {
				k, err := readKey(c.terminal, x.Args().First())
				if err != nil {
					return err
				}
				return postChange(c, x, "/v1/cluster/key", control.KeyRequest{Do: "add", Key: k})
			}),
		},
		byID("use", "encrypt this node's traffic with a key; requires that all nodes have the key"),
		byID("remove", "remove a key; requires that no node uses the key"),
		{
			Name: "list", Usage: "list the keys and the nodes that have them",
			Action: withArgs(0, 0, "cluster key list", func(x *cli.Context) error {
				return show(c, x, "/v1/cluster/keys", nil, func(k *control.Keys) { printKeys(c.terminal, k.Keys) })
			}),
		},
	}
}

func printKeys(to *terminal, list []control.Key) {
	if len(list) == 0 {
		fmt.Fprintln(to.out, "no cluster key is configured")
		return
	}
	w := to.newTable()
	fmt.Fprintln(w, "KEY\tTHIS NODE\tINSTALLED ON\tACTIVE ON\tMISSING ON")
	for _, k := range list {
		here := "missing"
		if k.Used {
			here = "active"
		} else if k.Held {
			here = "installed"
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

// clusterErrorCounters describes the counters in control.Peers that indicate a problem.
var clusterErrorCounters = []struct{ key, singular, plural, outcome string }{
	{"refused", "packet or connection", "packets or connections", "rejected (wrong key?)"},
	{"malformed", "packet or connection", "packets or connections", "malformed"},
	{"crashed", "message", "messages", "dropped after an internal error"},
	{"stranger", "message", "messages", "from unknown or incompatible nodes"},
	{"busy", "connection", "connections", "closed (too many open)"},
	{"inbox_full", "message", "messages", "dropped (receive queue full)"},
	{"queue_full", "message", "messages", "dropped (send queue full)"},
	{"unsent", "message", "messages", "not sent"},
	{"messages_malformed", "message", "messages", "malformed"},
	{"entries_refused", "entry", "entries", "rejected"},
	{"entries_early", "entry", "entries", "with a timestamp in the future"},
	{"unknown_version", "message", "messages", "with an unknown protocol version"},
	{"unknown_kind", "message", "messages", "of an unknown type"},
	{"unknown_records", "record", "records", "of an unknown type"},
	{"conflicts", "conflict", "conflicts", "with another host that uses this node's name"},
	{"evidence_dropped", "evidence record", "evidence records", "dropped"},
}

func printPeers(to *terminal, p *control.Peers) {
	if !p.Clustered {
		fmt.Fprintln(to.out, "no cluster is configured")
		return
	}
	w := to.newTable()
	fmt.Fprintln(w, "NODE\tSTATE\tADDRESS\tBLOCKS\tMISSING\tCLOCK\tRTT\tKEY\tAGENT\tPROTOCOL")
	for _, m := range p.Members {
		state := displayName(peerStateNames, m.State)
		if m.Self {
			state = "this node"
		}
		if m.UDP != "" {
			state += ", TCP only"
		}
		if m.Suspended {
			state += ", SUSPENDED"
		}
		clock := "-"
		rtt := "-"
		wire := "-"
		lag := fmt.Sprint(m.Lag)
		if m.ClockOffset != nil {
			clock = strings.Replace(fmt.Sprintf("%+.3fs", *m.ClockOffset), "-0.000", "+0.000", 1)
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
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\t%s\t%s\t%s\t%s\t%s\n", m.Name, state, cmp.Or(m.Addr, "-"), m.Entries, lag, clock, rtt,
			cmp.Or(m.Key, "-"), cmp.Or(m.Version, "-"), wire)
	}
	w.Flush()
	if p.Addr == "" {
		fmt.Fprintln(to.out, "the cluster port is not open yet; run `mxshieldctl status` for the reason")
	} else if !p.Encrypted { // agents up to 0.5.0 set the field only once the port is open
		fmt.Fprintln(to.out, "cluster traffic is not encrypted (loopback only)")
	}
	var errorCounts []string
	for _, e := range clusterErrorCounters {
		if n := p.Counters[e.key]; n > 0 {
			errorCounts = append(errorCounts, hint.Count(n, e.singular, e.plural)+" "+e.outcome)
		}
	}
	if len(errorCounts) > 0 {
		fmt.Fprintf(to.out, "errors since the agent started: %s\n", strings.Join(errorCounts, "; "))
	}
	for w := range slices.Values(p.Warnings) {
		fmt.Fprintf(to.out, "WARNING: %s\n", w)
	}
}
