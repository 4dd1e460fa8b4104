package fdstore

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// This file talks to systemd. The agent sends a socket to systemd in a datagram with the text
// "FDSTORE=1" and a name. systemd passes the stored sockets to the next process as the file descriptors from 3 on, and
// describes them in the LISTEN_* environment variables.

const (
	firstPassedFD    = 3               // SD_LISTEN_FDS_START
	barrierTimeout   = 5 * time.Second // systemd replies almost at once; versions before 246 never reply
	storedNamePrefix = "stored-"       // prefix of the socket names that this package assigns in systemd's store
)

// storedName returns the name of a socket in systemd's store. The name must not contain a colon.
func storedName(network string, at netip.AddrPort) string {
	return storedNamePrefix + network + "-" + strings.ReplaceAll(at.String(), ":", "_")
}

func isStoredName(name string) bool { return strings.HasPrefix(name, storedNamePrefix) }

// inheritedFiles returns the descriptors that systemd passed to this process, as sd_listen_fds_with_names(3) does.
func inheritedFiles() (files []*os.File) {
	pid, _ := strconv.Atoi(os.Getenv("LISTEN_PID")) // an invalid value yields no process's ID
	count, err := strconv.Atoi(os.Getenv("LISTEN_FDS"))
	names := strings.Split(os.Getenv("LISTEN_FDNAMES"), ":")
	if err != nil || pid != os.Getpid() {
		return nil
	}

	for _, key := range []string{"LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES"} {
		os.Unsetenv(key) // child processes must not inherit these variables
	}

	for i := range count {
		name := "unknown"
		if i < len(names) {
			name = names[i]
		}
		unix.CloseOnExec(firstPassedFD + i)
		files = append(files, os.NewFile(uintptr(firstPassedFD+i), name))
	}
	return files
}

// notifySocket is the address of systemd's notification socket (sd_notify(3)). It is empty if systemd did not start
// this process.
type notifySocket string

// store passes a socket to systemd. If the unit has no FileDescriptorStoreMax=, systemd silently ignores the socket.
func (n notifySocket) store(s socket, name string) error {
	raw, err := s.SyscallConn()
	if err != nil {
		return err
	}
	controlErr := raw.Control(func(fd uintptr) {
		// With FDPOLL=0 systemd keeps the socket even after an error on it.
		err = n.send([]int{int(fd)}, "FDSTORE=1", "FDPOLL=0", "FDNAME="+name)
	})
	return errors.Join(err, controlErr)
}

// remove makes systemd close stored sockets. Their ports are free when it returns.
func (n notifySocket) remove(names []string) error {
	for _, name := range names {
		if err := n.send(nil, "FDSTOREREMOVE=1", "FDNAME="+name); err != nil {
			return err
		}
	}

	// Wait for systemd with a BARRIER message: it closes its end of the pipe when it has processed all earlier
	// messages.
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return err
	}
	defer readEnd.Close()

	err = n.send([]int{int(writeEnd.Fd())}, "BARRIER=1")
	writeEnd.Close()
	if err != nil {
		return err
	}

	if err := readEnd.SetReadDeadline(time.Now().Add(barrierTimeout)); err != nil {
		return err
	}
	// Nothing is written to the pipe, so the read ends with io.EOF on success.
	if _, err := readEnd.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("no response from systemd: %w", err)
	}
	return nil
}

// send sends one datagram with the given VARIABLE=value lines, and attaches the file descriptors to it.
func (n notifySocket) send(fds []int, lines ...string) error {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	var rights []byte
	if fds != nil {
		rights = unix.UnixRights(fds...)
	}
	message := []byte(strings.Join(lines, "\n"))
	if err := unix.Sendmsg(fd, message, rights, &unix.SockaddrUnix{Name: string(n)}, 0); err != nil {
		return fmt.Errorf("cannot notify systemd: %w", err)
	}
	return nil
}
