package syslog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file creates the socket on which a reader receives syslog datagrams, and interprets what the kernel attaches to
// them. It uses raw descriptors, because the reader decides itself when to wake up (see package pace).

// listenUnix creates a Unix datagram socket, and its directory if necessary. It stores the socket in r.fd.
func (r *reader) listenUnix() error {
	path := r.input.address
	oldMask := syscall.Umask(0o022) // the unit's umask denies all access, but the syslog daemon must reach the socket
	err := os.MkdirAll(filepath.Dir(path), 0o755)
	syscall.Umask(oldMask)
	if err != nil {
		return fmt.Errorf("cannot create the syslog socket directory: %w", err)
	}
	if err := removeStaleSocket(path); err != nil {
		return err
	}

	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("cannot create syslog socket: %w", err)
	}

	// SO_PASSCRED must be set before bind, so that every datagram carries its sender's credentials.
	err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSCRED, 1)
	if err == nil {
		err = r.bind(fd, path)
	}
	if err != nil {
		unix.Close(fd)
		return hint.New("check that the agent may write to the directory; "+
			"under systemd, use a path in /run/mxshield or in the unit's ReadWritePaths",
			"cannot listen on %s: %w", path, err)
	}
	r.fd = fd
	return nil
}

// removeStaleSocket removes the socket at path if no process uses it. It returns an error if anything else is there.
func removeStaleSocket(path string) error {
	fi, err := os.Lstat(path)
	if err != nil {
		return nil // bind reports any problem with the path
	}
	const useNewPath = "use a path that does not exist yet"
	if fi.Mode()&os.ModeSocket == 0 {
		return hint.New(useNewPath, "cannot listen on %s: path exists and is not a socket", path)
	}

	// A socket file stays when its process exits. Connecting to it then fails with ECONNREFUSED.
	conn, err := net.Dial("unixgram", path)
	if err == nil {
		conn.Close()
		return hint.New("stop the other process, or use another path",
			"cannot listen on %s: socket is in use by another process", path)
	}
	if !errors.Is(err, syscall.ECONNREFUSED) {
		return hint.New(useNewPath, "cannot listen on %s: path exists: %w", path, err)
	}

	if err := os.Remove(path); err != nil {
		return fmt.Errorf("cannot remove stale syslog socket: %w", err)
	}
	return nil
}

// GroupDir returns a directory with which the agent can give its socket to a group of which its user is not a member.
// chown(2) does not allow that. Instead, `mxshield-agent own` creates this directory as root, such that new files in it
// inherit the group (inode_init_owner in the kernel's fs/inode.c). The agent creates the socket there, and then moves
// it to its final path.
func GroupDir(socket, group string) string {
	return filepath.Join(filepath.Dir(socket), ".group-"+group)
}

// bind binds fd to path. Only root can use the socket until its group is set.
func (r *reader) bind(fd int, path string) error {
	// bind(2) creates the socket file with the mode of fd.
	if err := unix.Fchmod(fd, 0o600); err != nil {
		return err
	}

	// Create the socket file in GroupDir if that exists. Otherwise the rename below changes nothing.
	bindPath := path
	dir := GroupDir(path, r.input.opts.Group)
	if _, err := os.Stat(dir); err == nil {
		bindPath = filepath.Join(dir, filepath.Base(path))
		_ = os.Remove(bindPath) // a killed agent may have left a socket there
	}
	if err := unix.Bind(fd, &unix.SockaddrUnix{Name: bindPath}); err != nil {
		return err
	}
	if err := os.Rename(bindPath, path); err != nil {
		return err
	}

	if err := r.setUpSocketFile(path); err != nil {
		os.Remove(path)
		return err
	}
	return nil
}

// setUpSocketFile lets the configured group write to the socket file, and records the file's inode.
func (r *reader) setUpSocketFile(path string) error {
	gid := r.groupID()
	fi, err := os.Lstat(path)
	if err != nil {
		return err
	}
	st := fi.Sys().(*syscall.Stat_t)
	r.ino = st.Ino

	if int(st.Gid) != gid { // the group may already be inherited from GroupDir
		if err := os.Lchown(path, -1, gid); err != nil {
			return err
		}
	}
	return os.Chmod(path, 0o660)
}

// keepGroup is the ID that makes chown(2) keep the current group.
const keepGroup = -1

// groupID returns the ID of the configured group, or keepGroup if that is unknown.
func (r *reader) groupID() int {
	group, err := user.LookupGroup(r.input.opts.Group)
	if err != nil {
		r.Log.Warn("group does not exist; only root can write to the syslog socket",
			"input", r.InputID, "group", r.input.opts.Group)
		return keepGroup
	}
	gid, err := strconv.Atoi(group.Gid)
	if err != nil {
		return keepGroup
	}
	return gid
}

// listenUDP creates a UDP socket at the input's address, which Run has validated. It stores the socket in r.fd.
func (r *reader) listenUDP() error {
	addr := net.UDPAddrFromAddrPort(netip.MustParseAddrPort(r.input.address))
	conn, err := r.input.opts.ListenUDP("udp", addr)
	if err != nil {
		return hint.New("check whether another process is using the port", "%w", err)
	}
	defer conn.Close()

	fd, err := duplicateFD(conn)
	if err != nil {
		return fmt.Errorf("cannot create syslog socket: %w", err)
	}

	// SO_RCVBUFFORCE may exceed net.core.rmem_max, and needs CAP_NET_ADMIN.
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, r.input.opts.BufferSize) != nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, r.input.opts.BufferSize)
	}

	// With SO_RXQ_OVFL, datagrams carry the number of drops so far; see handleControlMessages.
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RXQ_OVFL, 1); err != nil {
		unix.Close(fd)
		return fmt.Errorf("cannot enable the socket's drop counter: %w", err)
	}

	// Count drops from zero, even though a socket that systemd kept across a restart still has the previous agent's
	// drop count. Older drops are then reported twice, but drops during the restart are not missed.
	r.fd = fd
	r.kernelDrops = 0
	return nil
}

// duplicateFD returns a second descriptor for a socket. The reader needs one that is not in Go's poller; see
// pace.FDWatch.
func duplicateFD(conn *net.UDPConn) (fd int, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return -1, err
	}
	controlErr := raw.Control(func(original uintptr) {
		fd, err = unix.FcntlInt(original, unix.F_DUPFD_CLOEXEC, 0)
	})
	return fd, errors.Join(err, controlErr)
}

// close closes the socket. It removes the socket file, unless another one has taken its place.
func (r *reader) close() {
	if r.input.network == unixNetwork {
		if ino, err := lstatInode(r.input.address); err == nil && ino == r.ino {
			os.Remove(r.input.address)
		}
	}
	unix.Close(r.fd)
}

func lstatInode(path string) (uint64, error) {
	var st unix.Stat_t
	err := unix.Lstat(path, &st)
	return st.Ino, err
}

// handleControlMessages acts on the control messages of a datagram. It adds the kernel's new drops to r.dropped, closes
// any file descriptors that were passed, and returns the sender's UID. ok is false if there is none, as over UDP.
func (r *reader) handleControlMessages(oob []byte) (uid uint32, ok bool) {
	msgs, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return 0, false
	}

	for i := range msgs {
		msg := &msgs[i]
		if msg.Header.Level != unix.SOL_SOCKET {
			continue
		}
		switch msg.Header.Type {
		case unix.SCM_CREDENTIALS:
			if len(msg.Data) < unix.SizeofUcred {
				continue
			}
			if cred, err := unix.ParseUnixCredentials(msg); err == nil {
				uid = cred.Uid
				ok = true
			}
		case unix.SCM_RIGHTS:
			fds, _ := unix.ParseUnixRights(msg)
			for _, fd := range fds {
				unix.Close(fd)
			}
		case unix.SO_RXQ_OVFL:
			if len(msg.Data) >= 4 {
				drops := binary.NativeEndian.Uint32(msg.Data)
				r.dropped += uint64(drops - r.kernelDrops) // the unsigned subtraction handles counter wraparound
				r.kernelDrops = drops
			}
		}
	}
	return uid, ok
}

func fromLoopback(sa unix.Sockaddr) bool {
	switch a := sa.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrFrom4(a.Addr).IsLoopback()
	case *unix.SockaddrInet6:
		return netip.AddrFrom16(a.Addr).IsLoopback() // includes IPv4-mapped addresses
	}
	return false
}

// These constants are about what fits into a socket buffer of the default size, 208 KiB. On a Unix socket, the sender's
// buffer is the limit. The reader reads more often if a batch comes close to them.
const (
	maxQueuedDatagrams = 160
	maxQueuedBytes     = 64 << 10
)

// queueCapacity returns the number of datagrams that can wait in the socket before a sender blocks or loses some.
func (r *reader) queueCapacity() int {
	if r.input.network == udpNetwork {
		return maxQueuedDatagrams
	}
	text, _ := os.ReadFile("/proc/sys/net/unix/max_dgram_qlen")
	maxQueueLen, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		maxQueueLen = 10 // the kernel's default; systemd raises it to 512
	}
	return min(maxQueueLen+1, maxQueuedDatagrams) // the kernel blocks a sender only once the limit is exceeded
}
