package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/enforce/containers"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// This file gathers the settings that a replay takes from the host on which it runs.

// stringList is the value of a flag that can be repeated.
type stringList []string

func (l *stringList) Set(s string) error {
	if s == "" {
		return errors.New("the value must not be empty")
	}
	*l = append(*l, s)
	return nil
}

func (l *stringList) String() string { return strings.Join(*l, " ") }

// prepareLookups reads Postfix's mynetworks and creates a DNS resolver. The returned function closes the resolver.
func (o *options) prepareLookups(ctx context.Context, cfg *config.Config, noDNS bool, stderr io.Writer) (end func(), err error) {
	if o.printEvents {
		return func() {}, nil
	}
	found := containers.Find(ctx, containers.Options{
		Ports:         cfg.Ports,
		Interfaces:    cfg.Interfaces,
		OwnDomains:    cfg.OwnDomains,
		DiscoversLogs: cfg.Logs.AreDiscovered(),
	})
	settings := found.MTA()
	found.Close()
	o.mailServer = func() mtaconf.DiscoverOptions { return settings }
	var notes []string
	if o.myNetworks, notes, err = mtaconf.MyNetworks(ctx, settings); err != nil && !errors.Is(err, exec.ErrNotFound) {
		notes = append(notes, fmt.Sprintf("cannot get mynetworks from Postfix, so those networks are not exempt from blocks: %v", err))
	}
	for _, n := range notes {
		fmt.Fprintf(stderr, "note: %s\n", n)
	}
	if noDNS {
		return func() {}, nil
	}
	if o.resolver, err = resolve.New(resolve.Options{Servers: cfg.DNS.Resolvers}); err != nil {
		return nil, err
	}
	return o.resolver.Close, nil
}

// exitOnCancel makes the process exit when ctx is canceled, unless stopExit has been called. A replay changes nothing,
// so it is safe to exit at any point, even while waiting for standard input. The caller calls stopExit after the last
// line, so that a signal then only cancels the DNS lookups and the result is still printed.
func exitOnCancel(ctx context.Context) (stopExit func() bool) {
	return context.AfterFunc(ctx, func() { os.Exit(1) })
}

// configName returns the label of a config in the output of a comparison.
func configName(path string) string {
	if _, err := os.Stat(path); err != nil {
		return "the defaults"
	}
	return path
}
