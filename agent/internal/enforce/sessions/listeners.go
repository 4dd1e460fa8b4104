package sessions

import "slices"

// A Listener is a listening TCP socket.
type Listener struct {
	Port  uint16
	Inode uint32
}

// Listeners returns the sockets that accept connections from other hosts on one of the ports, in the network namespace
// of the calling thread.
func Listeners(ports []uint16) (list []Listener, err error) {
	err = new(Container).dump(0, stateListen, ports, func(s *socket, _ []byte) {
		if !s.local.Addr().IsLoopback() {
			list = append(list, Listener{s.local.Port(), s.inode})
		}
	})
	return list, err
}

// ListeningPorts returns those of the ports on which a process listens, locally or in any container.
func (set *Set) ListeningPorts(ports []uint16) (found []uint16, err error) {
	err = set.dump(false, 0, stateListen, ports, func(s *socket, _ []byte) {
		if p := s.local.Port(); !slices.Contains(found, p) {
			found = append(found, p)
		}
	})
	return found, err
}

// AcceptQueueLens returns, for each of the ports, the number of connections that no mail server process has accepted
// yet. It is cheap, because it dumps only the listening sockets.
func (set *Set) AcceptQueueLens(ports []uint16) (map[uint16]int, error) {
	lens := map[uint16]int{}
	err := set.dump(true, 0, stateListen, ports, func(s *socket, _ []byte) { lens[s.local.Port()] += int(s.acceptQueueLen) })
	return lens, err
}
