package daemon

import (
	"io"
	"net"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/wiring"
)

// operatorFeatures holds the entry points that the daemon needs from the packages under ops/.
type operatorFeatures struct {
	commands    func(stdout, terminal io.Writer, onUsage cli.OnUsageErrorFunc) []*cli.Command
	rewriteArgs func(args []string) []string
	addresses   func(*config.Config) []net.Addr // addresses of the listeners to inherit from the previous agent
	open        func(*wiring.Core) (features, error)
}

// features is the interface to the operator features of a running agent; see wiring.Ops.
type features interface {
	Resume()
	Tasks(admin net.Listener) []wiring.Task
	Reload(*config.Config)
	Flush()
}

// operations is a no-op implementation until the init function in ops.go replaces it.
var operations = operatorFeatures{
	commands:    func(io.Writer, io.Writer, cli.OnUsageErrorFunc) []*cli.Command { return nil },
	rewriteArgs: func(args []string) []string { return args },
	addresses:   func(*config.Config) []net.Addr { return nil },
	open:        func(*wiring.Core) (features, error) { return noFeatures{}, nil },
}

type noFeatures struct{}

func (noFeatures) Resume()                          {}
func (noFeatures) Tasks(net.Listener) []wiring.Task { return nil }
func (noFeatures) Reload(*config.Config)            {}
func (noFeatures) Flush()                           {}
