package commands

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
)

// A hook that copies the blocks to a firewall must know where they apply. The watch command describes that in a file,
// whose path is in the hook's environment as MXSHIELD_PORTS_FILE:
//
//	mx 25 2525
//	exempt 192.0.2.26/32 2001:db8::26/128
//
// The stream itself cannot carry these lines, because hooks take every line but "all" and "now" for an entry. Nor can
// the environment, because the settings change when the agent restarts, while the hook keeps running.

// A portsFile is the file that tells a hook where blocks apply. It is empty until the agent has responded. It exists
// only in memory, so that it needs no writable directory, and no cleanup of old temporary files removes it.
type portsFile struct {
	*os.File
	text string // the current contents
}

// minPortsFD is the lowest file descriptor for a portsFile. Shell scripts use the low ones for their own purposes.
const minPortsFD = 100

// createPortsFile returns an empty file that child processes inherit. It is not passed in exec.Cmd.ExtraFiles, which
// would close the descriptors that the operator has opened for the hook, as in `watch -- ./hook 3>log`.
func createPortsFile() (*portsFile, error) {
	const name = "mxshield-ports"
	memfd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("cannot create the file of ports for the hook: %w", err)
	}
	defer unix.Close(memfd)

	fd, err := unix.FcntlInt(uintptr(memfd), unix.F_DUPFD, minPortsFD) // the copy stays open across exec
	if err != nil {
		return nil, fmt.Errorf("cannot pass the file of ports to the hook: %w", err)
	}
	return &portsFile{File: os.NewFile(uintptr(fd), name)}, nil
}

// passTo puts the path of the file into the environment of cmd. It does nothing if f is nil.
func (f *portsFile) passTo(cmd *exec.Cmd) {
	if f == nil {
		return
	}
	cmd.Env = append(cmd.Environ(), fmt.Sprintf("MXSHIELD_PORTS_FILE=/proc/self/fd/%d", f.Fd()))
}

// update rewrites the file if ports has changed. It does nothing if f or ports is nil.
func (f *portsFile) update(ports *control.WatchPorts) error {
	if f == nil || ports == nil {
		return nil
	}

	text := formatPortsLine("mx", ports.MX) + formatPortsLine("exempt", ports.Exempt)
	if text == f.text {
		return nil
	}

	_, writeErr := f.WriteAt([]byte(text), 0)
	truncateErr := f.Truncate(int64(len(text)))
	if err := errors.Join(writeErr, truncateErr); err != nil {
		return fmt.Errorf("cannot pass the protected ports to the hook: %w", err)
	}
	f.text = text
	return nil
}

func formatPortsLine[T any](key string, values []T) string {
	words := []string{key}
	for _, value := range values {
		words = append(words, fmt.Sprint(value))
	}
	return strings.Join(words, " ") + "\n"
}
