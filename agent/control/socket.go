package control

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// DefaultSocket is the default path of the agent's control socket.
const DefaultSocket = "/run/mxshield/control.sock"

// Socket describes a Unix socket on which the agent listens, and the rights that it grants. The agent has one socket
// for each kind of client, so that the file's group decides who may do what.
type Socket struct {
	Path   string
	Group  string // group whose members may connect, in addition to root
	Rights *Rights
}

// ControlSocket returns the main control socket, which grants full rights.
func ControlSocket(path string) Socket { return Socket{path, "mxshield", nil} }

// HelpdeskSocket returns the socket for helpdesk staff, in the same directory as the control socket.
func HelpdeskSocket(control string) Socket {
	return Socket{siblingPath(control, "desk.sock"), "mxshield-desk", &helpdeskRights}
}

// WatchSocket returns the socket for unprivileged programs that follow the block table. It is in the same directory as
// the control socket.
func WatchSocket(control string) Socket {
	return Socket{siblingPath(control, "watch.sock"), "mxshield-watch", &watcherRights}
}

// ComplainSocket returns the socket for scripts that forward users' spam complaints. It is in the same directory as the
// control socket.
func ComplainSocket(control string) Socket {
	return Socket{siblingPath(control, "complain.sock"), "mxshield-complain", &complainantRights}
}

// SenderSocket returns the socket for the self-service delisting page, in the same directory as the control socket. A
// process with access to it can query whether and why any address is blocked, and unblock ten known senders per day.
func SenderSocket(control string) Socket {
	return Socket{siblingPath(control, "sender.sock"), "mxshield-sender", &senderPageRights}
}

// siblingPath returns the path of the file with the given name in the directory of socket.
func siblingPath(socket, name string) string { return filepath.Join(filepath.Dir(socket), name) }

// ErrRunning is returned by Listen if another agent is already listening on the socket.
var ErrRunning = errors.New("another agent is already running")

// Listen opens the control socket.
func Listen(path string) (net.Listener, error) { return ControlSocket(path).Listen() }

// Listen creates the socket with mode 0660, owned by its group if that group exists. It replaces a stale socket left by
// a killed agent.
func (s Socket) Listen() (net.Listener, error) {
	if err := makeSocketDir(s.Path); err != nil {
		return nil, fmt.Errorf("cannot create the socket directory: %w", err)
	}
	if err := removeStaleSocket(s.Path); err != nil {
		return nil, err
	}

	listener, err := listenPrivate(s.Path)
	if err != nil {
		return nil, fmt.Errorf("cannot create the socket: %w", err)
	}

	if group, err := user.LookupGroup(s.Group); err == nil {
		if gid, err := strconv.Atoi(group.Gid); err == nil {
			const sameOwner = -1
			_ = os.Chown(s.Path, sameOwner, gid) // on failure only root has access, which is safe
		}
	}
	if err := os.Chmod(s.Path, 0o660); err != nil {
		listener.Close()
		return nil, fmt.Errorf("cannot set the socket's permissions: %w", err)
	}
	return listener, nil
}

// removeStaleSocket removes the file at path, if there is one. It fails unless the file is a socket on which no process
// listens.
func removeStaleSocket(path string) error {
	info, err := os.Lstat(path)
	if err != nil {
		return nil // any error other than a missing file recurs when the socket is created
	}
	if info.Mode()&os.ModeSocket == 0 {
		return fmt.Errorf("cannot listen on %s: file exists and is not a socket", path)
	}
	if staysListening(path) {
		return fmt.Errorf("cannot listen on %s: %w", path, ErrRunning)
	}

	if err := os.Remove(path); err != nil {
		return fmt.Errorf("cannot remove the stale socket: %w", err)
	}
	return nil
}

// staysListening reports whether a process keeps listening on the socket for half a second. A single check is not
// enough: if an agent is killed while it starts a program, the child holds the socket open until it calls exec.
func staysListening(path string) bool {
	for range 10 {
		if !IsListening(path) {
			return false
		}
		time.Sleep(50 * time.Millisecond)
	}
	return true
}

// IsListening reports whether an agent accepts connections on the socket at path.
func IsListening(path string) bool {
	c, err := net.DialTimeout("unix", path, time.Second)
	if err != nil {
		return false
	}
	c.Close()
	return true
}

// umaskMu serializes changes to the process-wide umask. Otherwise, concurrent callers could restore each other's
// temporary value.
var umaskMu sync.Mutex

// makeSocketDir creates the directory of a socket. The agent's umask, set by systemd, would make the directory private,
// but the socket's group must be able to enter it.
func makeSocketDir(socket string) error {
	umaskMu.Lock()
	defer umaskMu.Unlock()

	previous := syscall.Umask(0o022)
	defer syscall.Umask(previous)
	return os.MkdirAll(filepath.Dir(socket), 0o755)
}

// listenPrivate creates a socket that only the current user can reach, so that it is never world-accessible, even
// briefly. bind gives the file the mode of the socket's descriptor (unix_bind_bsd in net/unix/af_unix.c). Changing the
// umask would also work, but would affect files created concurrently.
func listenPrivate(path string) (net.Listener, error) {
	restrictMode := func(_, _ string, c syscall.RawConn) error {
		var err error
		controlErr := c.Control(func(fd uintptr) { err = syscall.Fchmod(int(fd), 0o600) })
		return errors.Join(controlErr, err)
	}

	config := net.ListenConfig{Control: restrictMode}
	return config.Listen(context.Background(), "unix", path)
}
