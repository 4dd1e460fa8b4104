// Package fdstore keeps the agent's ports open across restarts. systemd holds the listening sockets in its file
// descriptor store (FileDescriptorStoreMax= in systemd.service(5)) and passes them to the next agent process. As a
// result:
//
//   - No other program can bind a port and impersonate the agent, for example to make the MTA reject clients.
//   - Datagrams and connections that arrive during the restart are queued in the kernel and served afterwards.
//
// Sockets of a .socket unit are used in the same way, and their ports stay open even while the agent is stopped.
// Without systemd, the package opens sockets as package net does.
//
// There is one drawback. If the agent repeatedly crashes before it can serve, its clients time out, whereas a closed
// port would give them an immediate error.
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

// Sockets provides ListenTCP and ListenUDP like package net, but reuses a socket that systemd has kept if there is one.
// It is safe for concurrent use. A nil *Sockets always opens new sockets.
type Sockets struct {
	log     *slog.Logger
	systemd notifySocket

	mu          sync.Mutex
	heldSockets []*heldSocket
}

// Receive adopts the sockets passed by systemd that listen on one of the wanted addresses. It closes the others and
// removes them from systemd's store, so their ports are free when it returns. Call it before starting any child
// process, which would inherit the sockets.
func Receive(log *slog.Logger, wanted ...net.Addr) *Sockets {
	return receive(log, notifySocket(os.Getenv("NOTIFY_SOCKET")), inheritedFiles(), wanted)
}

// receive implements Receive for the given files, each of which is named like its socket in systemd.
func receive(log *slog.Logger, systemd notifySocket, files []*os.File, wanted []net.Addr) *Sockets {
	s := &Sockets{log: log, systemd: systemd}
	var unused []string
	for _, f := range files {
		name := f.Name()
		held, err := socketFromFile(f)
		if err == nil && !slices.ContainsFunc(wanted, held.matchesAddr) {
			held.Close()
			err = errors.New("the config has no listener on " + held.network + " " + held.addr.String())
		}

		switch {
		case err == nil:
			held.name = name
			s.heldSockets = append(s.heldSockets, held)
			log.Debug("received a socket from systemd", "network", held.network, "listen", held.addr)
		case isStoredName(name): // the config has changed since the socket was stored
			unused = append(unused, name)
		default:
			log.Warn("ignoring a socket from systemd", "socket", name, "error", err, "hint",
				"set ListenDatagram= and ListenStream= in the .socket unit to the listen addresses in mxshield.yaml")
		}
	}

	s.removeFromStore(unused)
	return s
}

// ListenTCP is like net.ListenTCP but reuses a stored socket if possible.
func (s *Sockets) ListenTCP(network string, at *net.TCPAddr) (*net.TCPListener, error) {
	got, err := s.listen(network, at.AddrPort(), func() (socket, error) { return net.ListenTCP(network, at) })
	if err != nil {
		return nil, err
	}
	return got.(*net.TCPListener), nil
}

// ListenUDP is like net.ListenUDP but reuses a stored socket if possible.
func (s *Sockets) ListenUDP(network string, at *net.UDPAddr) (*net.UDPConn, error) {
	got, err := s.listen(network, at.AddrPort(), func() (socket, error) { return net.ListenUDP(network, at) })
	if err != nil {
		return nil, err
	}
	return got.(*net.UDPConn), nil
}

// listen returns a duplicate of a held socket that matches. If there is none, it calls open and stores the new socket.
func (s *Sockets) listen(network string, at netip.AddrPort, open func() (socket, error)) (socket, error) {
	if s == nil {
		return open()
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, held := range s.heldSockets {
		if !held.matches(network, at) {
			continue
		}
		copied, err := duplicate(held)
		if err != nil {
			return nil, err
		}
		return copied.socket, nil
	}

	opened, err := open()
	if err != nil {
		// The agent serves a port over both TCP and UDP or not at all. If only one of the sockets stayed open, its
		// clients would time out.
		s.releaseLocked(at)
		return nil, err
	}

	hasFixedPort := at.Port() != 0
	if s.systemd != "" && hasFixedPort {
		if err := s.storeLocked(opened); err != nil {
			s.log.Warn("cannot store the socket in systemd; "+
				"another process could take its port while the agent restarts", "listen", at, "error", err)
		}
	}
	return opened, nil
}

// storeLocked passes a duplicate of a socket to systemd. It retains another duplicate in case this process opens the
// port again.
func (s *Sockets) storeLocked(opened socket) error {
	held, err := duplicate(opened)
	if err != nil {
		return err
	}

	held.name = storedName(held.network, held.addr)
	if err := s.systemd.store(held, held.name); err != nil {
		held.Close()
		return err
	}
	s.heldSockets = append(s.heldSockets, held)
	return nil
}

// releaseLocked closes the sockets that this package opened at an address and removes them from systemd's store. The
// sockets of a .socket unit always stay open.
func (s *Sockets) releaseLocked(at netip.AddrPort) {
	var unused []string
	s.heldSockets = slices.DeleteFunc(s.heldSockets, func(held *heldSocket) bool {
		if !isStoredName(held.name) || !held.matches(held.network, at) {
			return false
		}
		held.Close()
		unused = append(unused, held.name)
		return true
	})
	s.removeFromStore(unused)
}

// removeFromStore makes systemd close the named sockets and waits until it has done so.
func (s *Sockets) removeFromStore(names []string) {
	if len(names) == 0 {
		return
	}
	if err := s.systemd.remove(names); err != nil {
		s.log.Warn("cannot remove unused sockets from systemd; their ports may stay open",
			"sockets", strings.Join(names, ", "), "error", err,
			"hint", "run `systemctl stop mxshield-agent` to release them")
	}
}
