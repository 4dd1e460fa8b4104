package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/enforce/containers"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// This file gathers the settings that a replay takes from the host on which it runs.

// loadConfig returns the config for a replay. Unprivileged users may run a replay, but cannot read the host's config,
// which is restricted because it lists the spamtraps. If the default config file is unreadable, loadConfig therefore
// returns the built-in defaults. isExplicit is true if the user has given the path with --config.
func loadConfig(path string, isExplicit bool, stderr io.Writer) (*config.Config, error) {
	cfg, err := config.Read(path, isExplicit)
	if !isExplicit && errors.Is(err, os.ErrPermission) {
		fmt.Fprintf(stderr, "note: no permission to read %s; using the defaults instead of this host's spamtraps, "+
			"allowlist and weights (run with sudo to use them)\n", path)
		return config.Default(), nil
	}
	return cfg, err
}

// readMailServerSettings locates the mail server, which may run in a container, and reads its settings.
func (o *options) readMailServerSettings(ctx context.Context, cfg *config.Config, stderr io.Writer) {
	found := containers.Find(ctx, containers.Options{
		Ports:         cfg.Ports,
		Interfaces:    cfg.Interfaces,
		OwnDomains:    cfg.OwnDomains,
		DiscoversLogs: cfg.Logs.AreDiscovered(),
	})
	settings := found.MTA()
	found.Close()
	settings.NoLookups = true // a replay has no use for the listeners, and --no-dns forbids lookups
	o.mailServer = func() mtaconf.DiscoverOptions { return settings }

	o.dnsbls, _ = mtaconf.RejectingDNSBLs(ctx, settings) // a failure of postconf is reported below
	trusted, notes := allowlist.QueryTrustedHosts(ctx, settings)
	o.trusted = trusted
	for _, note := range notes {
		fmt.Fprintf(stderr, "note: %s\n", note)
	}
}

// configName returns the label of a config in the output of a comparison.
func configName(path string) string {
	if _, err := os.Stat(path); err != nil {
		return "the defaults"
	}
	return path
}
