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

func createPortsFile() (*portsFile, error) {
	const name = "mxshield-ports"
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("cannot create the file of ports for the hook: %w", err)
	}
	return &portsFile{File: os.NewFile(uintptr(fd), name)}, nil
}

// passTo lets the program of cmd inherit the file. It does nothing if f is nil.
func (f *portsFile) passTo(cmd *exec.Cmd) {
	if f == nil {
		return
	}

	const fd = 10 // shell scripts use the descriptors up to 9 for their own purposes
	const firstExtraFD = 3
	cmd.ExtraFiles = append(make([]*os.File, fd-firstExtraFD), f.File)
	cmd.Env = append(cmd.Environ(), fmt.Sprintf("MXSHIELD_PORTS_FILE=/proc/self/fd/%d", fd))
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
