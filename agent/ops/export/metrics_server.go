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
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/fdstore"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/task"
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

// Run serves metrics until ctx is canceled. If a scrape panics, Run closes the listener and re-panics. It may then be
// called again.
func (s *MetricsServer) Run(ctx context.Context, status func() control.Status) error {
	if !s.addr.IsValid() {
		return nil
	}

	group, ctx := task.WithContext(ctx)
	defer group.Wait()
	reg, err := newRegistry(group, status)
	if err != nil {
		return err
	}

	s.warnings.ServeWithRetry(ctx, "metrics", "cannot serve Prometheus metrics (will retry)", func() error {
		listener, err := s.sockets.ListenTCP("tcp", net.TCPAddrFromAddrPort(s.addr))
		if err != nil {
			return err
		}

		s.warnings.Clear("metrics")
		s.log.Info("serving metrics", "listen", listener.Addr())
		bound := listener.Addr().String()
		s.boundAddr.Store(&bound)
		defer s.boundAddr.Store(nil)
		return Serve(ctx, listener, reg, status, s.log)
	})
	return nil
}

// newRegistry returns a registry with the metrics of the agent, the Go runtime and the process. A panic while the
// agent's metrics are collected goes to group.
func newRegistry(group *task.Group, status func() control.Status) (*prometheus.Registry, error) {
	reg := prometheus.NewRegistry()
	return reg, errors.Join(
		reg.Register(guardedCollector{collector(status), group}),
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

// Status adds the address of the metrics endpoint to the status.
func (s *MetricsServer) Status(to *control.Status, _ map[string]string) {
	if addr := s.boundAddr.Load(); addr != nil {
		to.Metrics = *addr
	}
}

// CheckMetrics prints the URL of the metrics endpoint and verifies that its address can be bound.
func CheckMetrics(addr netip.AddrPort, isAgentRunning bool, printField func(name, format string, a ...any)) error {
	printField("metrics", "http://%s/metrics", addr)

	listener, err := net.Listen("tcp", addr.String())
	if isAgentRunning && errors.Is(err, syscall.EADDRINUSE) {
		return nil // the running agent probably holds the port
	}
	if err != nil {
		return fmt.Errorf("metrics: %w", hint.Add(err, health.ListenHint(err)))
	}
	defer listener.Close()

	if !addr.Addr().IsLoopback() {
		printField("", "note: the metrics endpoint has no authentication; restrict access to this port with a firewall")
	}
	return nil
}
