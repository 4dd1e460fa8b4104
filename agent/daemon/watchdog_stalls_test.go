package daemon

import (
	"testing"
	"testing/fstest"

	"golang.org/x/sys/unix"
)

func TestIsWaitingForDisk(t *testing.T) {
	status := func(state string) *fstest.MapFile {
		return &fstest.MapFile{Data: []byte("Name:\tmxshield-agent\nUmask:\t0022\nState:\t" + state + "\nTgid:\t7\n")}
	}

	for state, want := range map[string]bool{"R (running)": false, "S (sleeping)": false, "D (disk sleep)": true} {
		process := fstest.MapFS{"task/7/status": status("S (sleeping)"), "task/8/status": status(state)}
		if got := isWaitingForDisk(process); got != want {
			t.Errorf("isWaitingForDisk with a thread in the state %s = %v, want %v", state, got, want)
		}
	}
	if isWaitingForDisk(fstest.MapFS{}) {
		t.Error("isWaitingForDisk without /proc = true, want false")
	}
}

func TestWriteWouldBlockOnlyWhileReaderStalls(t *testing.T) {
	// Docker passes a pipe as standard error, and journald a socket.
	const socketType = unix.SOCK_STREAM | unix.SOCK_NONBLOCK | unix.SOCK_CLOEXEC
	for name, open := range map[string]func() ([2]int, error){
		"pipe": func() (fds [2]int, err error) {
			err = unix.Pipe2(fds[:], unix.O_NONBLOCK|unix.O_CLOEXEC)
			return fds, err
		},
		"socket": func() ([2]int, error) { return unix.Socketpair(unix.AF_UNIX, socketType, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			fds, err := open()
			if err != nil {
				t.Fatal(err)
			}
			reader, writer := fds[0], fds[1]
			defer unix.Close(reader)
			defer unix.Close(writer)

			transferAll := func(transfer func(int, []byte) (int, error), fd int) {
				for {
					if _, err := transfer(fd, make([]byte, 4096)); err != nil {
						return
					}
				}
			}

			transferAll(unix.Write, writer)
			if !wouldWriteBlock(writer) {
				t.Error("wouldWriteBlock = false while the buffer is full, want true")
			}
			transferAll(unix.Read, reader)
			if wouldWriteBlock(writer) {
				t.Error("wouldWriteBlock = true after the reader has caught up, want false")
			}
		})
	}
}
