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

// Scrapes serves the metrics to Prometheus.
type Scrapes struct {
	at      netip.AddrPort // not valid: metrics are not served
	log     *slog.Logger
	alarms  *health.Warnings
	sockets *fdstore.Sockets
	figures func() control.Status
	where   atomic.Pointer[string] // the address while it is served
}

func NewScrapes(at netip.AddrPort, sockets *fdstore.Sockets, figures func() control.Status, log *slog.Logger, alarms *health.Warnings) *Scrapes {
	return &Scrapes{at: at, log: log, alarms: alarms, sockets: sockets, figures: figures}
}

// registry creates the registry of the endpoint: the agent's metrics, and those of Go and of the process.
func (s *Scrapes) registry(g *task.Group) (*prometheus.Registry, error) {
	reg := prometheus.NewRegistry()
	return reg, errors.Join(
		reg.Register(guardedCollector{newCollector(s.figures), g}),
		reg.Register(collectors.NewGoCollector()),
		reg.Register(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{})),
	)
}

// guardedCollector passes a panic in Collect to a group. The registry calls Collect in goroutines of its own.
type guardedCollector struct {
	prometheus.Collector
	group *task.Group
}

func (c guardedCollector) Collect(to chan<- prometheus.Metric) {
	defer c.group.Recover()
	c.Collector.Collect(to)
}

// Run serves metrics until ctx ends. After a panic during a scrape it closes the listener and repeats the panic. It may
// then be called again.
func (s *Scrapes) Run(ctx context.Context) error {
	if !s.at.IsValid() {
		return nil
	}
	g, ctx := task.WithContext(ctx)
	defer g.Wait()
	reg, err := s.registry(g)
	if err != nil {
		return err
	}
	Retry(ctx, s.alarms, "metrics", "there are no metrics; it is tried again", func() error {
		l, err := s.sockets.ListenTCP("tcp", net.TCPAddrFromAddrPort(s.at))
		if err != nil {
			return err
		}
		s.alarms.Clear("metrics")
		s.log.Info("serving metrics", "listen", l.Addr())
		where := l.Addr().String()
		s.where.Store(&where)
		defer s.where.Store(nil)
		return Serve(ctx, l, reg, s.figures, s.log)
	})
	return nil
}

// Status adds the address of the metrics to the status.
func (s *Scrapes) Status(to *control.Status, _ map[string]string) {
	if at := s.where.Load(); at != nil {
		to.Metrics = *at
	}
}

// CheckMetrics prints where the metrics would be served, and tests whether that works.
func CheckMetrics(at netip.AddrPort, running bool, p func(name, format string, a ...any)) error {
	p("metrics", "http://%s/metrics", at)
	l, err := net.Listen("tcp", at.String())
	switch {
	case err == nil:
		defer l.Close()
		if !at.Addr().IsLoopback() {
			p("", "note: the metrics need no authentication, so restrict access to this port with a firewall")
		}
	case running && errors.Is(err, syscall.EADDRINUSE): // most likely by the agent itself
	default:
		return fmt.Errorf("metrics: %w", hint.Add(err, listenHint(err)))
	}
	return nil
}
