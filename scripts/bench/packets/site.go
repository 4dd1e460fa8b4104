//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

var smtpAddr = netip.AddrPortFrom(lab.MX4, 25)

// A site is a mail host with Postfix and one filter, and the router in front of it.
type site struct {
	sources int // number of blocked addresses

	dir        string
	mx, router *lab.Host
	nic        *net.Interface // the mail host's end of the veth
	postfix    *lab.Postfix
	tap        int // file descriptor
	receiver   int // PID of the kernel thread that receives on nic

	frames int // number of frames that were written to the tap

	generator   generator
	dropsAll    bool
	stateChecks []func() error
	cleanups    []func() error
}

// start sets up the site. The caller must call close, also after an error.
func (s *site) start(ctx context.Context, f filter) error {
	l, err := lab.New()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	s.cleanups = append(s.cleanups, func() error {
		cancel()
		return l.Close()
	})

	topology, err := l.StandardTopology()
	if err != nil {
		return err
	}
	s.dir = l.Dir()
	s.mx = topology.MX[0]
	s.router = topology.Net

	if err := s.mx.Do(s.prepareNIC); err != nil {
		return fmt.Errorf("prepare the veth: %w", err)
	}
	if err := s.router.Do(s.openTap); err != nil {
		return fmt.Errorf("create the tap device: %w", err)
	}
	if err := s.startPostfix(ctx); err != nil {
		return err
	}
	if err := f.install(s, ctx); err != nil {
		return err
	}
	if err := s.loadGenerator(); err != nil {
		return fmt.Errorf("load the generator: %w", err)
	}
	return s.startReceiver()
}

func (s *site) close() (err error) {
	for _, cleanup := range slices.Backward(s.cleanups) {
		err = errors.Join(err, cleanup())
	}
	return err
}

// resolverAddr is on the mail host itself, so that the flood does not affect DNS.
const resolverAddr = "127.0.0.1"

func (s *site) startPostfix(ctx context.Context) error {
	root, err := lab.PostfixRoot(ctx, lab.CacheDir(), nil)
	if err != nil {
		return err
	}
	if err := s.mx.StartNXDomainResolver(ctx, netip.MustParseAddr(resolverAddr)); err != nil {
		return err
	}

	opts := lab.Options{Resolver: resolverAddr, Main: harness.StockPostfixSettings}
	s.postfix, err = lab.StartPostfix(ctx, s.mx, root, filepath.Join(s.dir, "postfix"), opts)
	return err
}

// verifyState returns an error unless the filter is in the state that its row describes.
func (s *site) verifyState() (err error) {
	for _, check := range s.stateChecks {
		err = errors.Join(err, check())
	}
	return err
}

// tcpSegments returns the number of segments that the mail host's TCP has received.
func (s *site) tcpSegments() (n int, err error) {
	err = s.mx.Do(func() error {
		text, err := os.ReadFile("/proc/thread-self/net/snmp")
		if err != nil {
			return err
		}

		// A line of names is followed by a line of values.
		_, rest, _ := strings.Cut(string(text), "Tcp:")
		names, values, _ := strings.Cut(rest, "Tcp:")
		n, err = strconv.Atoi(strings.Fields(values)[slices.Index(strings.Fields(names), "InSegs")])
		return err
	})
	return n, err
}
