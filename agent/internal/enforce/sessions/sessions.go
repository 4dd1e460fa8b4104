// Package sessions closes the open TCP sessions of a source that has just been blocked. The shield drops its packets from now on, so
// the mail server would keep a process for each session until a timeout.
//
// The caller names the blocked prefixes (Fresh) and decides for each connection whether it ends (Options.Ends). The package reads the
// kernel's list of sockets with sock_diag(7), at most once in Options.Every and for all new prefixes together, and closes
// connections with SOCK_DESTROY.
//
// Only connections to the protected local ports are closed, never those that the mail server opens itself. Only the network
// namespace of the calling thread is searched. If the mail server runs in another one (a container), its sessions stay open
// until their timeout; Listeners tells whether that may be so.
package sessions

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/hint"
)

// Options of an Ender.
type Options struct {
	// Ports are the protected local ports.
	Ports []uint16
	// Ends says whether a connection from peer to local is to end now. Addresses are never IPv4-mapped. It is called
	// without locks, on the goroutine of Run.
	Ends func(local netip.AddrPort, peer netip.Addr) bool
	// Every bounds how often the sockets are walked. 0: once a second.
	Every time.Duration
	Log   *slog.Logger
}

const (
	// maxFresh is how many prefixes are remembered until the next walk. If there are more, the walk checks every source.
	maxFresh = 1 << 16
	// looks is how often a prefix is checked again while it has sessions. A packet that was on its way may just have finished a
	// handshake, and a walk over a busy table may miss a socket.
	looks = 3
)

// An Ender ends sessions. Fresh, All and Status may be called from any goroutine.
type Ender struct {
	o    Options
	kick chan struct{}

	mu      sync.Mutex
	fresh   map[netip.Prefix]int // how often each prefix will still be checked
	all     int                  // how often every source will still be checked
	ended   uint64
	problem error // the error of the last walk
	never   bool  // this host cannot end sessions at all
}

// New returns an Ender. It does nothing until Run is called.
func New(o Options) *Ender {
	if o.Every == 0 {
		o.Every = time.Second
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	return &Ender{o: o, kick: make(chan struct{}, 1), fresh: map[netip.Prefix]int{}}
}

// Fresh tells Run that p has just been blocked. It returns at once.
func (e *Ender) Fresh(p netip.Prefix) {
	e.mu.Lock()
	if len(e.fresh) < maxFresh {
		e.fresh[p] = looks
	} else {
		e.all = looks
	}
	e.mu.Unlock()
	e.wake()
}

// All makes Run check every source. It is for sources that were blocked while the shield did not drop packets.
func (e *Ender) All() {
	e.mu.Lock()
	e.all = looks
	e.mu.Unlock()
	e.wake()
}

func (e *Ender) wake() {
	select {
	case e.kick <- struct{}{}:
	default:
	}
}

// Status is what an Ender has done.
type Status struct {
	Ended   uint64 // sessions
	Problem error  // why the last attempt failed, or nil; it has a hint if somebody can do something about it
}

// Status returns what the Ender has done so far.
func (e *Ender) Status() Status {
	e.mu.Lock()
	defer e.mu.Unlock()
	return Status{e.ended, e.problem}
}

// Run ends sessions until ctx ends. It first checks when a prefix is blocked, and then at most once in Options.Every.
func (e *Ender) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-e.kick:
		}
		began := time.Now()
		if e.walk() {
			e.wake()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(e.o.Every - time.Since(began)):
		}
	}
}

// walk checks all sockets once. It reports whether it must be called again.
func (e *Ender) walk() (again bool) {
	e.mu.Lock()
	fresh, all, never := e.fresh, e.all, e.never
	e.fresh, e.all = map[netip.Prefix]int{}, 0
	e.mu.Unlock()
	if never || len(fresh) == 0 && all == 0 {
		return false
	}
	ended, found, err := e.end(newSet(fresh), all > 0)

	e.mu.Lock()
	defer e.mu.Unlock()
	e.ended += uint64(ended)
	old := e.problem
	e.problem, e.never = explain(err)
	if e.problem != nil && (old == nil || old.Error() != e.problem.Error()) {
		e.o.Log.Warn("live sessions of blocked sources are not ended; their packets are dropped all the same", "error", e.problem)
	}
	if e.never {
		return false
	}
	for p, left := range fresh {
		if _, newer := e.fresh[p]; !newer && left > 1 && (err != nil || found[p]) {
			e.fresh[p] = left - 1
			again = true
		}
	}
	if all > 1 && e.all == 0 && (err != nil || found[netip.Prefix{}]) {
		e.all = all - 1
		again = true
	}
	return again
}

// end checks all sockets, and ends the sessions that must end. found has the prefixes with such a session. The zero prefix
// stands for those that were only found because of all.
func (e *Ender) end(fresh *set, all bool) (ended int, found map[netip.Prefix]bool, err error) {
	c, err := dial()
	if err != nil {
		return 0, nil, err
	}
	defer c.close()
	found = map[netip.Prefix]bool{}
	var list []socket
	err = c.dump(established|synRecv|closeWait, e.o.Ports, func(s *socket) {
		p, ok := fresh.around(s.remote.Addr())
		if (ok || all) && e.o.Ends(s.local, s.remote.Addr()) {
			list = append(list, *s)
			found[p] = true
		}
	})
	// If the walk fails in the middle, the sockets that it found are still valid.
	errs := []error{err}
	for i := range list {
		switch err := c.destroy(&list[i]); {
		case err == nil:
			ended++
		case errors.Is(err, unix.ENOENT): // it has ended by itself
		default:
			errs = append(errs, fmt.Errorf("end a session: %w", err))
			if _, never := explain(err); never {
				return ended, found, errors.Join(errs...)
			}
		}
		if len(errs) > 10 {
			break // there will be more errors like these
		}
	}
	if ended > 0 {
		e.o.Log.Debug("ended live sessions of blocked sources", "sessions", ended)
	}
	return ended, found, errors.Join(errs...)
}

// Listeners returns the ports on which a process listens, in the network namespace of the calling thread.
func Listeners(ports []uint16) (found []uint16, err error) {
	c, err := dial()
	if err != nil {
		return nil, err
	}
	defer c.close()
	err = c.dump(listening, ports, func(s *socket) {
		if p := s.local.Port(); !slices.Contains(found, p) {
			found = append(found, p)
		}
	})
	return found, err
}

// explain adds a hint to an error of the kernel's socket diagnosis. It also reports whether it is useless to try again.
func explain(err error) (error, bool) {
	switch {
	case err == nil:
		return nil, false
	case errors.Is(err, unix.EOPNOTSUPP), errors.Is(err, unix.ENOENT), errors.Is(err, unix.EPROTONOSUPPORT):
		return hint.New("a kernel with CONFIG_INET_DIAG_DESTROY, and its module tcp_diag where that is one, can",
			"this kernel cannot end them (it has no SOCK_DESTROY for TCP): %w", err), true
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		return hint.New("it takes CAP_NET_ADMIN over the network namespace, and a RestrictAddressFamilies= with AF_NETLINK",
			"this process may not end them: %w", err), true
	case errors.Is(err, unix.EAFNOSUPPORT):
		return hint.New("RestrictAddressFamilies= of the systemd unit needs AF_NETLINK", "this process may not ask for them: %w", err), true
	}
	return err, false
}

// set is a set of prefixes that can be searched by address.
type set struct {
	prefixes map[netip.Prefix]int
	lengths4 []int
	lengths6 []int
}

func newSet(prefixes map[netip.Prefix]int) *set {
	s := &set{prefixes: prefixes}
	var seen [2][129]bool
	for p := range prefixes {
		family, list := 0, &s.lengths4
		if p.Addr().Is6() {
			family, list = 1, &s.lengths6
		}
		if !seen[family][p.Bits()] {
			seen[family][p.Bits()] = true
			*list = append(*list, p.Bits())
		}
	}
	return s
}

// around returns one of the prefixes that contain a.
func (s *set) around(a netip.Addr) (netip.Prefix, bool) {
	lengths := s.lengths4
	if a.Is6() {
		lengths = s.lengths6
	}
	for _, bits := range lengths {
		p, err := a.WithZone("").Prefix(bits)
		if err != nil {
			continue
		}
		if _, ok := s.prefixes[p]; ok {
			return p, true
		}
	}
	return netip.Prefix{}, false
}
