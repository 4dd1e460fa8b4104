package daemon

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/cmdline"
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
	return []*cli.Command{
		{Name: "check", Usage: "validate the config and show the effective settings, without changing anything", OnUsageError: onUsage, Flags: []cli.Flag{
			&cli.BoolFlag{Name: "config-only", Usage: "validate only the config file, and print nothing if it is valid"},
			&cli.StringFlag{Name: "output", Aliases: []string{"o"}, Value: "table", Usage: "print the result as `FORMAT`: table or json"},
		}, Action: func(x *cli.Context) error { return runCheck(x, stdout) }},
		replay.Command(stdout, terminal, onUsage),
	}
}

// runCheck implements the check command.
func runCheck(x *cli.Context, stdout io.Writer) error {
	text := stdout
	switch format := x.String("output"); {
	case x.NArg() > 0:
		return unknownCommandError(x)
	case format == "json":
		text = io.Discard
	case format != "table":
		return cmdline.UsageError{Err: fmt.Errorf("invalid output format %.20q: use table or json", format)}
	}
	var report check.Report
	cfg, err := config.Read(x.String("config"), x.IsSet("config"))
	if err == nil && !x.Bool("config-only") {
		report, err = check.Run(x.Context, cfg, x.String("config"), text)
	}
	if x.String("output") == "json" {
		if werr := report.WriteJSON(stdout, err); werr != nil {
			return werr
		}
	}
	return err
}

// listenAddrs returns the addresses on which the agent listens. systemd keeps these sockets open across restarts.
func listenAddrs(cfg *config.Config) (list []net.Addr) {
	both := func(addr netip.AddrPort) {
		list = append(list, net.UDPAddrFromAddrPort(addr), net.TCPAddrFromAddrPort(addr))
	}
	if p := cfg.DNS.Publish; p != nil {
		both(p.Listen)
	}
	if c := cfg.Cluster; c != nil {
		if addr, err := gossip.ParseBind(cmp.Or(c.Bind, "0.0.0.0")); err == nil { // cannot fail: the config is validated
			both(addr)
		}
	}
	for _, l := range cfg.Logs.Inputs {
		if addr, err := netip.ParseAddrPort(l.Syslog); err == nil { // other syslog addresses are Unix socket paths
			list = append(list, net.UDPAddrFromAddrPort(addr))
		}
	}
	if cfg.Metrics.IsValid() {
		list = append(list, net.TCPAddrFromAddrPort(cfg.Metrics))
	}
	return list
}
