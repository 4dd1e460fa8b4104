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

// A peer is the user at the other end of a connection, as the kernel knows him.
type peer struct {
	known bool
	uid   uint32
	pid   int
}

func peerOf(c net.Conn) peer {
	uid, pid, known := door.Credentials(c)
	return peer{known, uid, pid}
}

// gone says whether the peer of a request has closed the connection. Its order was taken while the agent hung, and has been left for it in
// another way since (package offline): done now, it would undo what was ordered later. The kernel reports POLLHUP if the other end is closed,
// and not if it has only finished to send (unix_poll in net/unix/af_unix.c).
func gone(ctx context.Context) bool {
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

var errGone = &Error{Status: http.StatusRequestTimeout, Text: "nobody waits for the answer any more, so nothing was done"}

// String names the peer for the audit trail. Nothing is decided by it.
func (p peer) String() string {
	if !p.known {
		return "unknown"
	}
	return UserWords(p.uid)
}

// mayChangeKeys says whether the peer may change what the nodes trust each other by: root, and the user the agent itself runs as,
// whose file that is. A member of the group mxshield could keep a key of his own after he has left the group.
func (p peer) mayChangeKeys() bool { return p.known && (p.uid == 0 || int(p.uid) == os.Geteuid()) }

var errNotRoot = &Error{Status: http.StatusForbidden, Text: "only root may change the keys of the cluster", Hint: "sudo mxshieldctl cluster key ...; `cluster key list` is open to the group mxshield"}

// userName is a name that cannot be taken for more than a name.
var userName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.@$-]{0,63}$`)

// UserWords names a user as "name (uid 1000)", or "uid 1000" if /etc/passwd has no name for the number. It does not ask os/user:
// without cgo that takes $USER for the name of who is not in /etc/passwd (lookup_stubs.go), which everybody sets as he likes.
func UserWords(uid uint32) string {
	b, _ := os.ReadFile("/etc/passwd")
	return userWords(uid, string(b))
}

func userWords(uid uint32, passwd string) string {
	id := strconv.FormatUint(uint64(uid), 10)
	if name := nameIn(passwd, id); name != "" {
		return name + " (uid " + id + ")"
	}
	return "uid " + id
}

// UserName returns the name that /etc/passwd has for a number, "" if it has none.
func UserName(uid string) string {
	b, _ := os.ReadFile("/etc/passwd")
	return nameIn(string(b), uid)
}

func nameIn(passwd, uid string) string {
	for line := range strings.Lines(passwd) {
		if f := strings.Split(line, ":"); len(f) > 2 && f[2] == uid && userName.MatchString(f[0]) {
			return f[0]
		}
	}
	return ""
}

type peerKey struct{}

func peerIn(ctx context.Context) peer {
	p, _ := ctx.Value(peerKey{}).(peer)
	return p
}
