package sessions

import (
	"errors"
	"io"
	"net/netip"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
)

// This file gives access to the sockets of containers. A sock_diag socket acts on the network namespace in which it was
// created, whichever process uses it. Root can therefore open a few in a container and pass them to the agent, which
// needs only CAP_NET_ADMIN to use them.

// diagSocketsPerNamespace is the number of requests that can run in a container at the same time.
const diagSocketsPerNamespace = 4

// NamespaceFiles is the number of files that OpenNamespaceFiles returns: /proc/net/snmp, and then the sock_diag
// sockets.
const NamespaceFiles = 1 + diagSocketsPerNamespace

// OpenNamespaceFiles opens the files for NewNamespace in the network namespace of the calling thread.
func OpenNamespaceFiles() (files []*os.File, err error) {
	snmp, err := os.Open(snmpPath)
	if err != nil {
		return nil, err
	}

	files = append(files, snmp)
	for range diagSocketsPerNamespace {
		c, err := dialDiag()
		if err != nil {
			for _, f := range files {
				f.Close()
			}
			return nil, err
		}
		files = append(files, os.NewFile(uintptr(c.fd), "sock_diag"))
	}
	return files, nil
}

// A Namespace is the network namespace of a container. The kernel keeps it, and its interfaces, until Close is called.
type Namespace struct {
	files  []*os.File     // from OpenNamespaceFiles
	idle   chan *diagConn // pool of the sockets that are not in use
	closed chan struct{}  // closed by Close
}

// NewNamespace takes ownership of the files from OpenNamespaceFiles.
func NewNamespace(files []*os.File) *Namespace {
	n := &Namespace{files: files, idle: make(chan *diagConn, diagSocketsPerNamespace), closed: make(chan struct{})}
	for _, f := range files[1:] {
		n.idle <- &diagConn{fd: int(f.Fd()), pool: n.idle}
	}
	return n
}

// Close waits for requests in progress and releases the namespace.
func (n *Namespace) Close() {
	close(n.closed)
	for range n.files[1:] {
		<-n.idle
	}
	for _, f := range n.files {
		f.Close()
	}
}

// isClosed reports whether Close has been called. The nil Namespace is never closed.
func (n *Namespace) isClosed() bool {
	if n == nil {
		return false
	}
	select {
	case <-n.closed:
		return true
	default:
		return false
	}
}

var errNamespaceClosed = errors.New("the container has stopped")

// dial returns a sock_diag socket in the namespace. A nil Namespace is that of the calling thread.
func (n *Namespace) dial() (*diagConn, error) {
	if n == nil {
		return dialDiag()
	}
	select {
	case c := <-n.idle:
		return c, nil
	case <-n.closed:
		return nil, errNamespaceClosed
	}
}

// readSNMP returns the namespace's /proc/net/snmp.
func (n *Namespace) readSNMP() ([]byte, error) {
	if n == nil {
		return os.ReadFile(snmpPath)
	}
	return io.ReadAll(io.NewSectionReader(n.files[0], 0, 1<<20))
}

// A Container is a member of a Set: a network namespace, and how the host's ports lead to it.
type Container struct {
	*Namespace
	NetnsID int // ID of the namespace as seen from the host, or -1 for the host's own
	// Serving reports whether the protected ports are forwarded to this container. Connections of blocked clients are
	// closed in all containers, but only those that serve count as the mail server's load.
	Serving bool
	// PublicPorts maps a port in the container to the protected port that is forwarded to it, if the two differ.
	PublicPorts map[uint16]uint16
}

// dump is like diagConn.dump, but takes and reports public ports. If port 25 of the host is forwarded to
// port 2525 of the container, a dump of port 25 includes the sockets on 2525, and reports them with the local port 25.
func (m *Container) dump(states uint32, ports []uint16, each func(*socket, []byte)) error {
	conn, err := m.dial()
	if err != nil {
		return err
	}
	defer conn.close()

	return conn.dump(states, m.innerPorts(ports), func(s *socket, attributes []byte) {
		s.namespace = m.Namespace
		s.netnsID = m.NetnsID
		s.innerPort = s.local.Port()
		if public, ok := m.PublicPorts[s.innerPort]; ok {
			s.local = netip.AddrPortFrom(s.local.Addr(), public)
		}
		each(s, attributes)
	})
}

// innerPorts returns the given public ports, followed by the container's ports to which they are forwarded.
func (m *Container) innerPorts(ports []uint16) []uint16 {
	for inner, public := range m.PublicPorts {
		if slices.Contains(ports, public) {
			ports = append(slices.Clip(ports), inner)
		}
	}
	return ports
}

// A Set holds the network namespaces in which a mail server may run: that of the calling thread, and those of some
// containers. The zero value and nil have no containers. A Set is safe for concurrent use.
type Set struct {
	mu         sync.Mutex
	containers []Container
}

// Replace sets the containers. The caller remains responsible for closing their namespaces.
func (set *Set) Replace(containers []Container) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.containers = containers
}

// A memberSelection chooses among the members of a Set. It always includes the local namespace.
type memberSelection int

const (
	allMembers     memberSelection = iota
	servingMembers                 // see Container.Serving
)

// members returns the local namespace, as a Container without a Namespace, followed by the containers.
func (set *Set) members(which memberSelection) []Container {
	all := []Container{{NetnsID: -1, Serving: true}}
	if set != nil {
		set.mu.Lock()
		all = append(all, set.containers...)
		set.mu.Unlock()
	}
	return slices.DeleteFunc(all, func(m Container) bool { return which == servingMembers && !m.Serving })
}

// HasServingContainer reports whether the protected ports are known to be forwarded to a container.
func (set *Set) HasServingContainer() bool { return len(set.members(servingMembers)) > 1 }

// dump calls Container.dump for each member. A container that has just stopped is not an error.
func (set *Set) dump(which memberSelection, states uint32, ports []uint16, each func(*socket, []byte)) error {
	var errs []error
	for _, m := range set.members(which) {
		err := m.dump(states, ports, each)
		if !errors.Is(err, errNamespaceClosed) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// destroy resets the connection, in whichever namespace it is. The error is ENOENT if it has already ended.
func (s *socket) destroy() error {
	conn, err := s.namespace.dial()
	if errors.Is(err, errNamespaceClosed) {
		return unix.ENOENT
	}
	if err != nil {
		return err
	}
	defer conn.close()
	return conn.destroy(s)
}
