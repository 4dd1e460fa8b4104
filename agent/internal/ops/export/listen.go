// Package export serves data to other programs: the block table as a DNSBL (publish.go) and the Prometheus metrics
// (scrapes.go, metrics.go). If a port cannot be opened, blocking continues and the status has a warning.
package export

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/gossip"
)

// serveAgain is how long to wait before trying again to serve.
const serveAgain = 30 * time.Second

// Addresses returns the addresses where the agent listens. systemd keeps these sockets open for the next agent.
func Addresses(cfg *config.Config) (list []net.Addr) {
	both := func(at netip.AddrPort) {
		list = append(list, net.UDPAddrFromAddrPort(at), net.TCPAddrFromAddrPort(at))
	}
	if p := cfg.DNS.Publish; p != nil {
		both(p.Listen)
	}
	if c := cfg.Cluster; c != nil {
		if at, err := gossip.ParseBind(cmp.Or(c.Bind, "0.0.0.0")); err == nil { // cannot fail, because the config was checked
			both(at)
		}
	}
	for _, l := range cfg.Logs {
		if at, err := netip.ParseAddrPort(l.Syslog); err == nil { // otherwise it is the path of a socket
			list = append(list, net.UDPAddrFromAddrPort(at))
		}
	}
	if cfg.Metrics.IsValid() {
		list = append(list, net.TCPAddrFromAddrPort(cfg.Metrics))
	}
	return list
}

// Retry calls serve until ctx ends. If serve fails, it warns and tries again.
func Retry(ctx context.Context, alarms *health.Warnings, key, text string, serve func() error) {
	for {
		err := serve()
		if ctx.Err() != nil {
			return
		}
		alarms.Warn(key, text, hint.Add(err, listenHint(err)))
		select {
		case <-ctx.Done():
			return
		case <-time.After(serveAgain):
		}
	}
}

// listenHint returns what to do if listening failed.
func listenHint(err error) string {
	switch {
	case errors.Is(err, syscall.EACCES), errors.Is(err, syscall.EPERM):
		return "ports below 1024 need CAP_NET_BIND_SERVICE: take another one"
	case errors.Is(err, syscall.EADDRINUSE):
		return "another program has that port: `ss -lpn` names it"
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return "this host has no such address: `ip address` shows those it has"
	}
	return ""
}
