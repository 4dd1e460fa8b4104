package control

import (
	"context"
	"net"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/door"
)

// clientCreds identifies the process at the other end of a Unix socket connection, as reported by the kernel.
type clientCreds struct {
	valid bool
	uid   uint32
	pid   int
}

func connCreds(c net.Conn) clientCreds {
	uid, pid, known := door.Credentials(c)
	return clientCreds{known, uid, pid}
}

// clientDisconnected reports whether the client of a request has closed its connection. That happens if the request was
// queued while the agent hung, and the client gave up and applied the change through package offline. Executing the
// stale request now could undo later commands. The kernel reports POLLHUP if the other end is closed, but not if it has
// only shut down writing (unix_poll in net/unix/af_unix.c).
func clientDisconnected(ctx context.Context) bool {
	c, ok := ctx.Value(connKey{}).(*door.Conn)
	if !ok {
		return false
	}
	u, ok := c.Conn.(*net.UnixConn)
	if !ok {
		return false
	}
	raw, err := u.SyscallConn()
	if err != nil {
		return true
	}
	closed := false
	err = raw.Control(func(fd uintptr) {
		f := []unix.PollFd{{Fd: int32(fd)}}
		n, err := unix.Poll(f, 0)
		closed = err == nil && n > 0 && f[0].Revents&unix.POLLHUP != 0
	})
	return closed || err != nil
}

var errClientDisconnected = &Error{
	Status: http.StatusRequestTimeout,
	Text:   "request canceled because the caller disconnected; no changes were made",
}

// String describes the client's user for the audit trail. It is not used for authorization.
func (c clientCreds) String() string {
	if !c.valid {
		return "unknown"
	}
	return DescribeUser(c.uid)
}

// mayChangeKeys reports whether the client may change the cluster keys. Only root and the agent's own user, which owns
// the key file, may do so. A member of the group mxshield could otherwise add a key and retain access after leaving the
// group.
func (c clientCreds) mayChangeKeys() bool {
	return c.valid && (c.uid == 0 || int(c.uid) == os.Geteuid())
}

var errNotRoot = &Error{
	Status: http.StatusForbidden,
	Text:   "permission denied: only root can change the cluster keys",
	Hint:   "run the command with sudo; members of the group mxshield can only run `cluster key list`",
}

// userNamePattern matches user names that cannot be mistaken for other parts of an audit line.
var userNamePattern = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.@$-]{0,63}$`)

// DescribeUser formats a user as "name (uid 1000)", or as "uid 1000" if the UID is not in /etc/passwd. It avoids
// os/user, which without cgo falls back to $USER for such a UID (lookup_stubs.go), and any caller can set that
// variable.
func DescribeUser(uid uint32) string {
	b, _ := os.ReadFile("/etc/passwd")
	return describeUser(uid, string(b))
}

func describeUser(uid uint32, passwd string) string {
	id := strconv.FormatUint(uint64(uid), 10)
	if name := lookupPasswdName(passwd, id); name != "" {
		return name + " (uid " + id + ")"
	}
	return "uid " + id
}

// UserName returns the name for uid in /etc/passwd, or "" if there is none.
func UserName(uid string) string {
	b, _ := os.ReadFile("/etc/passwd")
	return lookupPasswdName(string(b), uid)
}

func lookupPasswdName(passwd, uid string) string {
	for line := range strings.Lines(passwd) {
		if f := strings.Split(line, ":"); len(f) > 2 && f[2] == uid && userNamePattern.MatchString(f[0]) {
			return f[0]
		}
	}
	return ""
}

type credsKey struct{}

func credsFromContext(ctx context.Context) clientCreds {
	p, _ := ctx.Value(credsKey{}).(clientCreds)
	return p
}
