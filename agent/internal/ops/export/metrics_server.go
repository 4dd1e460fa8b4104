package export

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/fdstore"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// MetricsServer serves the metrics to Prometheus.
type MetricsServer struct {
	addr      netip.AddrPort // invalid if metrics are disabled
	log       *slog.Logger
	warnings  *health.Warnings
	sockets   *fdstore.Sockets
	boundAddr atomic.Pointer[string] // the listener's address, or nil while not serving
}

// NewMetricsServer returns a server for the address addr. If that is invalid, the server does nothing.
func NewMetricsServer(
	addr netip.AddrPort, sockets *fdstore.Sockets, log *slog.Logger, warnings *health.Warnings,
) *MetricsServer {
	return &MetricsServer{addr: addr, log: log, warnings: warnings, sockets: sockets}
}

// newRegistry returns a registry with the metrics of the agent, the Go runtime and the process.
func newRegistry(g *task.Group, status func() control.Status) (*prometheus.Registry, error) {
	reg := prometheus.NewRegistry()
	return reg, errors.Join(
		reg.Register(guardedCollector{collector(status), g}),
		reg.Register(collectors.NewGoCollector()),
		reg.Register(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{})),
	)
}

// guardedCollector forwards a panic in Collect to a task group, because the registry calls Collect in its own
// goroutines.
type guardedCollector struct {
	prometheus.Collector
	group *task.Group
}

func (c guardedCollector) Collect(to chan<- prometheus.Metric) {
	defer c.group.Recover()
	c.Collector.Collect(to)
}

// Run serves metrics until ctx is canceled. If a scrape panics, Run closes the listener and re-panics. It may then be
// called again.
func (s *MetricsServer) Run(ctx context.Context, status func() control.Status) error {
	if !s.addr.IsValid() {
		return nil
	}

	g, ctx := task.WithContext(ctx)
	defer g.Wait()
	reg, err := newRegistry(g, status)
	if err != nil {
		return err
	}

	ServeWithRetry(ctx, s.warnings, "metrics", "cannot serve Prometheus metrics (will retry)", func() error {
		l, err := s.sockets.ListenTCP("tcp", net.TCPAddrFromAddrPort(s.addr))
		if err != nil {
			return err
		}

		s.warnings.Clear("metrics")
		s.log.Info("serving metrics", "listen", l.Addr())
		bound := l.Addr().String()
		s.boundAddr.Store(&bound)
		defer s.boundAddr.Store(nil)
		return Serve(ctx, l, reg, status, s.log)
	})
	return nil
}

// Status adds the address of the metrics endpoint to the status.
func (s *MetricsServer) Status(to *control.Status, _ map[string]string) {
	if addr := s.boundAddr.Load(); addr != nil {
		to.Metrics = *addr
	}
}

// CheckMetrics prints the URL of the metrics endpoint and verifies that its address can be bound.
func CheckMetrics(addr netip.AddrPort, isAgentRunning bool, printField func(name, format string, a ...any)) error {
	printField("metrics", "http://%s/metrics", addr)

	l, err := net.Listen("tcp", addr.String())
	switch {
	case err == nil:
		defer l.Close()
		if !addr.Addr().IsLoopback() {
			printField("", "note: the metrics endpoint has no authentication; restrict access to this port with a firewall")
		}
	case isAgentRunning && errors.Is(err, syscall.EADDRINUSE): // the running agent probably holds the port
	default:
		return fmt.Errorf("metrics: %w", hint.Add(err, listenHint(err)))
	}
	return nil
}
