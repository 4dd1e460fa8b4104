package tail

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
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/hint"
)

// listen makes the socket.
func (r *datagrams) listen() error {
	if r.s.network == "udp" {
		return r.listenUDP()
	}
	path := r.s.address
	old := syscall.Umask(0o022) // systemd's forbids everything, but the syslog daemon must reach the socket
	err := os.MkdirAll(filepath.Dir(path), 0o755)
	syscall.Umask(old)
	if err != nil {
		return fmt.Errorf("make the folder of the syslog socket: %w", err)
	}
	if fi, err := os.Lstat(path); err == nil {
		if fi.Mode()&os.ModeSocket == 0 {
			return hint.New("name a path where nothing is yet", "listen on %s: something that is no socket is there", path)
		}
		if c, err := net.Dial("unixgram", path); err == nil {
			c.Close()
			return hint.New("stop the program that listens there, or name another path", "listen on %s: another program listens there", path)
		} else if !errors.Is(err, syscall.ECONNREFUSED) {
			return hint.New("name a path where nothing is yet", "listen on %s: something is there: %w", path, err)
		}
		if err := os.Remove(path); err != nil {
			return fmt.Errorf("remove the stale syslog socket: %w", err)
		}
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("make the syslog socket: %w", err)
	}
	// This must be set before bind, so that no datagram comes without its sender.
	if err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSCRED, 1); err == nil {
		err = r.bind(fd, path)
	}
	if err != nil {
		unix.Close(fd)
		return hint.New("the agent must be root, and with systemd the path must lie in /run/mxshield or in a ReadWritePaths of its unit", "listen on %s: %w", path, err)
	}
	r.fd = fd
	return nil
}

// GroupFolder is where a socket is made for a group of which the agent's user is no member. Files in there belong to the group from the start
// (inode_init_owner in the kernel's fs/inode.c), and the socket is then moved to its place. Root makes the folder: see daemon/asroot.go.
func GroupFolder(socket, group string) string {
	return filepath.Join(filepath.Dir(socket), ".group-"+group)
}

// bind binds fd to path. Only root can use it until its group is set.
func (r *datagrams) bind(fd int, path string) error {
	// bind makes the file with the mode of fd.
	if err := unix.Fchmod(fd, 0o600); err != nil {
		return err
	}
	made := path
	folder := GroupFolder(path, r.s.opts.Group)
	if _, err := os.Stat(folder); err == nil {
		made = filepath.Join(folder, filepath.Base(path))
		_ = os.Remove(made) // of an agent that was killed
	}
	if err := unix.Bind(fd, &unix.SockaddrUnix{Name: made}); err != nil {
		return err
	}
	if err := os.Rename(made, path); err != nil {
		return err
	}
	gid := -1
	if g, err := user.LookupGroup(r.s.opts.Group); err == nil {
		if n, err := strconv.Atoi(g.Gid); err == nil {
			gid = n
		}
	} else {
		r.s.opts.Log.Warn("only root can write to the syslog socket: there is no such group", "input", r.s.ID(), "group", r.s.opts.Group)
	}
	fi, err := os.Lstat(path)
	if err == nil && int(fi.Sys().(*syscall.Stat_t).Gid) != gid { // its folder may have seen to that: see daemon/asroot.go
		err = os.Lchown(path, -1, gid)
	}
	if err == nil {
		err = os.Chmod(path, 0o660)
	}
	if err == nil {
		r.ino, err = inodeOf(path)
	}
	if err != nil {
		os.Remove(path)
	}
	return err
}

func (r *datagrams) listenUDP() error {
	c, err := r.s.opts.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(r.s.address)))
	if err != nil {
		return hint.New("another program may have the port", "%w", err)
	}
	defer c.Close()
	fd := -1
	raw, err := c.SyscallConn()
	if err == nil {
		cerr := raw.Control(func(c uintptr) { fd, err = unix.FcntlInt(c, unix.F_DUPFD_CLOEXEC, 0) })
		err = errors.Join(err, cerr)
	}
	if err != nil {
		return fmt.Errorf("make the syslog socket: %w", err)
	}
	// SO_RCVBUFFORCE may exceed net.core.rmem_max, and needs CAP_NET_ADMIN.
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, r.s.opts.Buffer) != nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, r.s.opts.Buffer)
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RXQ_OVFL, 1); err != nil {
		unix.Close(fd)
		return fmt.Errorf("have the kernel count what it drops: %w", err)
	}
	// A socket that systemd kept still has the count of the last agent. What was lost at the restart must be told, even if more
	// is told twice.
	r.fd, r.overflow = fd, 0
	return nil
}

func (r *datagrams) close() {
	if ino, err := inodeOf(r.s.address); r.s.network == "unixgram" && err == nil && ino == r.ino {
		os.Remove(r.s.address)
	}
	unix.Close(r.fd)
}

func inodeOf(path string) (uint64, error) {
	var st unix.Stat_t
	err := unix.Lstat(path, &st)
	return st.Ino, err
}

// control reads the ancillary data of a datagram: who sent it, and how many the kernel has dropped. It closes descriptors that
// somebody sends along.
func (r *datagrams) control(oob []byte) (uid uint32, ok bool) {
	if len(oob) == 0 {
		return 0, false
	}
	msgs, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return 0, false
	}
	for i := range msgs {
		m := &msgs[i]
		if m.Header.Level != unix.SOL_SOCKET {
			continue
		}
		switch m.Header.Type {
		case unix.SCM_CREDENTIALS:
			if len(m.Data) < unix.SizeofUcred {
				continue
			}
			if c, err := unix.ParseUnixCredentials(m); err == nil {
				uid, ok = c.Uid, true
			}
		case unix.SCM_RIGHTS:
			fds, _ := unix.ParseUnixRights(m)
			for _, fd := range fds {
				unix.Close(fd)
			}
		case unix.SO_RXQ_OVFL:
			if len(m.Data) >= 4 {
				now := binary.NativeEndian.Uint32(m.Data)
				r.dropped += uint64(now - r.overflow) // it wraps
				r.overflow = now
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
		return netip.AddrFrom16(a.Addr).Unmap().IsLoopback()
	}
	return false
}

// pollIn waits until fd can be read or has ended, for at most d.
func pollIn(fd int, d time.Duration) (bool, error) {
	p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(p, int(d/time.Millisecond))
	if err == unix.EINTR {
		return false, nil
	}
	return n > 0, err
}
