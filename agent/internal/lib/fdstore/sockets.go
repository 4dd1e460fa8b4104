// Package fdstore keeps the agent's ports open while the agent restarts. systemd holds the listening sockets in the
// meantime, in its file descriptor store (FileDescriptorStoreMax= in systemd.service(5)), and passes them to the next agent. So
//
//   - no other program can take a port and answer in the agent's place, for example tell the mail server whom to refuse;
//   - datagrams and connections that arrive in the meantime wait in the kernel and are answered later.
//
// Sockets of a .socket unit are used in the same way, and their ports stay open even while the agent is stopped. Without systemd
// the package opens sockets as package net does.
//
// One case gets worse: if the agent crashes before it can serve, again and again, its clients wait for a timeout. With a closed
// port they would get an error at once.
package fdstore

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
)

// Sockets has the functions ListenTCP and ListenUDP of package net, which first look for a socket that systemd has kept. Its
// methods may be called from any goroutine. A nil *Sockets always opens new sockets.
type Sockets struct {
	log     *slog.Logger
	systemd systemd

	mu   sync.Mutex
	kept []*kept
}

// Receive takes the sockets that systemd passes to this process, if they listen on one of the wanted addresses. It closes the
// others, also in systemd's store, so that their ports are free when it returns. Call it before starting a child process, which
// would inherit the sockets.
func Receive(log *slog.Logger, wanted ...net.Addr) *Sockets {
	return receive(log, systemd(os.Getenv("NOTIFY_SOCKET")), inherited(), wanted)
}

func receive(log *slog.Logger, from systemd, files []*os.File, wanted []net.Addr) *Sockets {
	s := &Sockets{log: log, systemd: from}
	var left []string
	for _, f := range files {
		name := f.Name()
		k, err := examine(f)
		if err == nil && !slices.ContainsFunc(wanted, k.servesAddr) {
			k.Close()
			err = errors.New("no listener of the config is at " + k.network + " " + k.at.String())
		}
		switch {
		case err == nil:
			k.name = name
			s.kept = append(s.kept, k)
			log.Debug("took over a socket from systemd", "network", k.network, "listen", k.at)
		case stored(name): // the config has changed since it was stored
			left = append(left, name)
		default:
			log.Warn("a socket from systemd is not used", "socket", name, "error", err,
				"hint", "ListenDatagram= and ListenStream= of the .socket unit must name the addresses that mxshield.yaml names")
		}
	}
	s.forget(left)
	return s
}

// ListenTCP does what net.ListenTCP does.
func (s *Sockets) ListenTCP(network string, at *net.TCPAddr) (*net.TCPListener, error) {
	got, err := s.listen(network, at.AddrPort(), func() (socket, error) { return net.ListenTCP(network, at) })
	if err != nil {
		return nil, err
	}
	return got.(*net.TCPListener), nil
}

// ListenUDP does what net.ListenUDP does.
func (s *Sockets) ListenUDP(network string, at *net.UDPAddr) (*net.UDPConn, error) {
	got, err := s.listen(network, at.AddrPort(), func() (socket, error) { return net.ListenUDP(network, at) })
	if err != nil {
		return nil, err
	}
	return got.(*net.UDPConn), nil
}

func (s *Sockets) listen(network string, at netip.AddrPort, open func() (socket, error)) (socket, error) {
	if s == nil {
		return open()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.kept {
		if k.serves(network, at) {
			return duplicate(k)
		}
	}
	l, err := open()
	if err != nil {
		// The agent serves a port by both TCP and UDP, or not at all. If only one of them stayed open, clients would wait for
		// an answer in vain.
		s.giveBackLocked(at)
		return nil, err
	}
	if s.systemd != "" && at.Port() != 0 {
		if err := s.keepLocked(l); err != nil {
			s.log.Warn("systemd does not hold this socket: its port is free for others while the agent restarts", "listen", at, "error", err)
		}
	}
	return l, nil
}

// keepLocked passes a duplicate of a socket to systemd. It keeps another one, for the case that the port is opened again in
// this process.
func (s *Sockets) keepLocked(l socket) error {
	f, err := l.File()
	if err != nil {
		return err
	}
	k, err := examine(f)
	if err != nil {
		return err
	}
	k.name = storedName(k.network, k.at)
	if err := s.systemd.store(k, k.name); err != nil {
		k.Close()
		return err
	}
	s.kept = append(s.kept, k)
	return nil
}

// giveBackLocked closes the sockets at an address that this package opened, also in systemd's store. The sockets of a .socket
// unit always stay open.
func (s *Sockets) giveBackLocked(at netip.AddrPort) {
	var left []string
	s.kept = slices.DeleteFunc(s.kept, func(k *kept) bool {
		if !stored(k.name) || !k.serves(k.network, at) {
			return false
		}
		k.Close()
		left = append(left, k.name)
		return true
	})
	s.forget(left)
}

// forget tells systemd to close sockets, and waits until it has done so.
func (s *Sockets) forget(names []string) {
	if len(names) == 0 {
		return
	}
	if err := s.systemd.remove(names); err != nil {
		s.log.Warn("systemd may still hold ports that are no longer used", "sockets", strings.Join(names, ", "), "error", err,
			"hint", "`systemctl stop mxshield-agent` frees them")
	}
}
