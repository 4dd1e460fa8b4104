package door

import (
	"net"

	"golang.org/x/sys/unix"
)

// PeerUID returns the user ID of the peer of a unix socket, as reported by the kernel (SO_PEERCRED, unix(7)).
func PeerUID(c net.Conn) (uid uint32, known bool) {
	uid, _, known = Credentials(c)
	return uid, known
}

// Credentials returns the user ID and process ID of the peer of a unix socket. pid is 0 if the process is outside this
// PID namespace.
func Credentials(c net.Conn) (uid uint32, pid int, known bool) {
	unixConn, ok := c.(*net.UnixConn)
	if !ok {
		return 0, 0, false
	}
	raw, err := unixConn.SyscallConn()
	if err != nil {
		return 0, 0, false
	}

	_ = raw.Control(func(fd uintptr) {
		cred, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err != nil {
			return
		}
		uid = cred.Uid
		pid = int(cred.Pid)
		known = true
	})
	return uid, pid, known
}
