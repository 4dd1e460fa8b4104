package daemon

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/netip"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/wiring"
	"github.com/mxshield/mxshield/agent/internal/ops/check"
	"github.com/mxshield/mxshield/agent/internal/ops/replay"
	"github.com/mxshield/mxshield/gossip"
)

// This is the only file in the package that imports the operator features under ops/. Without this file, the agent
// still builds and blocks sources.

func init() {
	operations = operatorFeatures{
		commands:    operatorCommands,
		rewriteArgs: replay.RewriteArgs,
		listenAddrs: listenAddrs,
		open: func(ctx context.Context, b *wiring.Base) (*wiring.Core, runningFeatures, error) {
			return wiring.NewWithOps(ctx, b)
		},
	}
}

func operatorCommands(stdout, terminal io.Writer, onUsage cli.OnUsageErrorFunc) []*cli.Command {
	checkCommand := &cli.Command{
		Name:  "check",
		Usage: "validate the config and show the effective settings, without changing anything",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "config-only", Usage: "validate only the config file, and print nothing if it is valid"},
			&cli.StringFlag{
				Name:    "output",
				Aliases: []string{"o"},
				Value:   "table",
				Usage:   "print the result as `FORMAT`: table or json",
			},
		},
		OnUsageError: onUsage,
		Action:       func(c *cli.Context) error { return runCheck(c, stdout) },
	}
	return []*cli.Command{checkCommand, replay.Command(stdout, terminal, onUsage)}
}

// runCheck implements the check command.
func runCheck(c *cli.Context, stdout io.Writer) error {
	text := stdout
	format := c.String("output")
	switch {
	case c.NArg() > 0:
		return unknownCommandError(c)
	case format == "json":
		text = io.Discard
	case format != "table":
		return usageErrorf("invalid output format %.20q: use table or json", format)
	}

	var report check.Report
	cfg, err := config.Read(c.String("config"), c.IsSet("config"))
	if err == nil && !c.Bool("config-only") {
		report, err = check.Run(c.Context, cfg, c.String("config"), text)
	}

	if format == "json" {
		if writeErr := report.WriteJSON(stdout, err); writeErr != nil {
			return writeErr
		}
	}
	return err
}

// listenAddrs returns the addresses on which the agent listens. systemd keeps these sockets open across restarts.
func listenAddrs(cfg *config.Config) (list []net.Addr) {
	both := func(addr netip.AddrPort) {
		list = append(list, net.UDPAddrFromAddrPort(addr), net.TCPAddrFromAddrPort(addr))
	}

	if publish := cfg.DNS.Publish; publish != nil {
		both(publish.Listen)
	}
	if cluster := cfg.Cluster; cluster != nil {
		addr, _ := gossip.ParseBind(cmp.Or(cluster.Bind, "0.0.0.0")) // cannot fail: the config is validated
		both(addr)
	}

	for _, input := range cfg.Logs.Inputs {
		if addr, err := netip.ParseAddrPort(input.Syslog); err == nil { // other syslog addresses are Unix socket paths
			list = append(list, net.UDPAddrFromAddrPort(addr))
		}
	}
	if cfg.Metrics.IsValid() {
		list = append(list, net.TCPAddrFromAddrPort(cfg.Metrics))
	}
	return list
}
