package daemon

import (
	"context"
	"io"
	"net"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/wiring"
)

// operatorFeatures holds the daemon's entry points into the packages under ops/, which implement the control API,
// reports, notifications and other features that blocking does not depend on.
type operatorFeatures struct {
	commands    func(stdout, terminal io.Writer, onUsage cli.OnUsageErrorFunc) []*cli.Command
	rewriteArgs func(args []string) []string
	// listenAddrs returns the addresses whose listening sockets are inherited from the previous agent process.
	listenAddrs func(*config.Config) []net.Addr
	open        func(context.Context, *wiring.Base) (*wiring.Core, runningFeatures, error)
}

// runningFeatures controls the operator features (control API, reports and so on) of a running agent; see wiring.Ops.
type runningFeatures interface {
	LoadFeeds()
	IsLoadingFeeds() bool
	Resume()
	Tasks(admin net.Listener) []wiring.Task
	Reload(*config.Config)
	Flush()
	RespondToPeer(ctx context.Context, peer string, request []byte) []byte
}

// operations holds the entry points of the operator features (control API, reports and so on). The defaults here do
// nothing; the init function in ops.go installs the real ones.
var operations = operatorFeatures{
	commands:    func(io.Writer, io.Writer, cli.OnUsageErrorFunc) []*cli.Command { return nil },
	rewriteArgs: func(args []string) []string { return args },
	listenAddrs: func(*config.Config) []net.Addr { return nil },
	open: func(ctx context.Context, b *wiring.Base) (*wiring.Core, runningFeatures, error) {
		core, err := wiring.NewCore(ctx, b, nil)
		return core, noFeatures{}, err
	},
}

type noFeatures struct{}

func (noFeatures) LoadFeeds()                       {}
func (noFeatures) IsLoadingFeeds() bool             { return false }
func (noFeatures) Resume()                          {}
func (noFeatures) Tasks(net.Listener) []wiring.Task { return nil }
func (noFeatures) Reload(*config.Config)            {}
func (noFeatures) Flush()                           {}

func (noFeatures) RespondToPeer(context.Context, string, []byte) []byte { return nil }
