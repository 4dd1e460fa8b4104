package sessions

import (
	"errors"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// A Listener is a listening TCP socket.
type Listener struct {
	Addr  netip.Addr // unspecified if the socket listens on all addresses
	Port  uint16
	Inode uint32
}

// Listeners returns the sockets that accept connections from other hosts, in the network namespace of the calling
// thread.
func Listeners() (list []Listener, err error) {
	err = new(Container).dump(stateListen, []uint16{anyPort}, func(s *socket, _ []byte) {
		if !s.local.Addr().IsLoopback() {
			list = append(list, Listener{Addr: s.local.Addr(), Port: s.local.Port(), Inode: s.inode})
		}
	})
	return list, err
}

// HasListener reports whether a process accepts connections from other hosts on one of the ports, locally or in any
// container.
func (set *Set) HasListener(ports []uint16) (found bool, err error) {
	err = set.dump(allMembers, stateListen, ports, func(s *socket, _ []byte) {
		found = found || !s.local.Addr().IsLoopback()
	})
	return found, err
}

// ListeningPorts returns those of the ports on which a process listens, locally or in any container. It includes
// listeners on a loopback address.
func (set *Set) ListeningPorts(ports []uint16) (found []uint16, err error) {
	err = set.dump(allMembers, stateListen, ports, func(s *socket, _ []byte) {
		if p := s.local.Port(); !slices.Contains(found, p) {
			found = append(found, p)
		}
	})
	return found, err
}

// AcceptQueues measures the accept queues of the mail server. It is meant to be used several times a second, so it
// keeps its sock_diag socket open. The zero value is ready to use. It is not safe for concurrent use.
type AcceptQueues struct {
	local *Namespace // holds one socket in the namespace of the thread that first called Lens
}

// Lens returns, for each of the ports, the number of connections that no mail server process has accepted yet. It is
// cheap, because it dumps only the listening sockets.
func (q *AcceptQueues) Lens(set *Set, ports []uint16) (map[uint16]int, error) {
	// Keep one socket of the local namespace in a pool, as a container has several.
	if q.local == nil {
		c, err := dialDiag()
		if err != nil {
			return nil, err
		}
		q.local = &Namespace{idle: make(chan *diagConn, 1)}
		c.pool = q.local.idle
		q.local.idle <- c
	}

	members := set.members(servingMembers)
	members[0].Namespace = q.local // the first member is the local namespace
	lens := map[uint16]int{}
	for _, m := range members {
		err := m.dump(stateListen, ports, func(s *socket, _ []byte) {
			lens[s.local.Port()] += int(s.receiveQueue) // for a listening socket, the length of its accept queue
		})
		if err != nil && !errors.Is(err, errNamespaceClosed) {
			q.Close() // an unfinished dump would make the next one fail too
			return nil, err
		}
	}
	return lens, nil
}

// Close closes the socket. A later call of Lens opens a new one.
func (q *AcceptQueues) Close() {
	if q.local != nil {
		unix.Close((<-q.local.idle).fd)
		q.local = nil
	}
}
