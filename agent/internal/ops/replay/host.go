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
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// This file has what replay finds out about the host on which it runs.

// fileList is a flag that can be given several times.
type fileList []string

func (l *fileList) Set(s string) error {
	if s == "" {
		return errors.New("it is empty")
	}
	*l = append(*l, s)
	return nil
}

func (l *fileList) String() string { return strings.Join(*l, " ") }

// lookAround asks Postfix for mynetworks, and creates a resolver. end closes the resolver.
func (o *replayOptions) lookAround(ctx context.Context, cfg *config.Config, noDNS bool, stderr io.Writer) (end func(), err error) {
	if o.events {
		return func() {}, nil
	}
	var notes []string
	if o.nets, notes, err = mtaconf.MyNetworks(ctx, mtaconf.DiscoverOptions{}); err != nil && !errors.Is(err, exec.ErrNotFound) {
		notes = append(notes, fmt.Sprintf("Postfix does not tell its mynetworks, so that they count as strangers: %v", err))
	}
	for _, n := range notes {
		fmt.Fprintf(stderr, "note: %s\n", n)
	}
	if noDNS {
		return func() {}, nil
	}
	if o.dns, err = resolve.New(resolve.Options{Servers: cfg.DNS.Resolvers}); err != nil {
		return nil, err
	}
	return o.dns.Close, nil
}

// mayStop ends the program when ctx ends, until stay is called. A replay changes nothing, so it may stop anywhere, even while it waits
// for standard input. Once all lines are read, a signal only ends the questions to the DNS, and the result is printed.
func mayStop(ctx context.Context) (stay func() bool) {
	return context.AfterFunc(ctx, func() { os.Exit(1) })
}

// configName is the name of a config in a comparison.
func configName(path string) string {
	if _, err := os.Stat(path); err != nil {
		return "the defaults"
	}
	return path
}
