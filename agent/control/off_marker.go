package control

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/google/renameio/v2"
)

// Marker is the content of the file that keeps the shield disabled. `off` writes it and `on` removes it. An agent that
// finds the file does not attach the eBPF program, so `off` works without an agent and survives a reboot.
type Marker struct {
	Off
	// Interfaces lists the detached interfaces, so that `on` can reattach to them without an agent.
	Interfaces []Interface `json:"interfaces,omitempty"`
}

// OffUntilStart is the warning that `mxshieldctl off` prints if it could not write the marker file that keeps dropping
// disabled across restarts.
const OffUntilStart = "an agent that starts will drop again, because the marker that keeps the shield off could not be written"

// MarkerName is the name of the file in the state directory that keeps dropping disabled.
const MarkerName = "off"

// DefaultStateDir is the default directory of the state file.
const DefaultStateDir = "/var/lib/mxshield"

// maxMarkerSize is the maximum size of a valid marker file in bytes.
const maxMarkerSize = 64 << 10

// ReadMarker returns the off marker in dir, or nil if there is none. A corrupt marker file also keeps the shield
// disabled, because an operator must have run `mxshieldctl off` to create it.
func ReadMarker(dir string) (*Marker, error) {
	path := filepath.Join(dir, MarkerName)
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the marker of `mxshieldctl off`: %w", err)
	}
	if fi, err := os.Stat(path); len(b) == 0 && err == nil {
		return &Marker{Off: Off{Since: fi.ModTime(), By: "unknown", Reason: "the disk had no room for more"}}, nil
	}
	m := new(Marker)
	if len(b) > maxMarkerSize || json.Unmarshal(b, m) != nil {
		fi, err := os.Stat(path)
		m = &Marker{Off: Off{By: "unknown", Reason: "the marker " + path + " is damaged"}}
		if err == nil {
			m.Since = fi.ModTime()
		}
	}
	return m, nil
}

// WriteMarker writes the marker to dir and syncs it to disk. If the disk is full, it writes an empty file, which still
// keeps the shield disabled.
func WriteMarker(dir string, m *Marker) error {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return fmt.Errorf("leave the off marker: %w", err)
	}
	m.Since = m.Since.UTC().Truncate(time.Second)
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	f, err := renameio.NewPendingFile(filepath.Join(dir, MarkerName), renameio.WithTempDir(dir), renameio.WithStaticPermissions(0o644))
	if err != nil {
		return fmt.Errorf("leave the off marker: %w", err)
	}
	defer f.Cleanup()
	if _, err = f.Write(append(b, '\n')); isDiskFull(err) {
		err = f.Truncate(0)
	}
	if err == nil {
		err = f.CloseAtomicallyReplace()
	}
	if d, oerr := os.Open(dir); err == nil && oerr == nil {
		err = errors.Join(d.Sync(), d.Close()) // make the directory entry durable too
	}
	if err != nil {
		return fmt.Errorf("leave the off marker: %w", err)
	}
	return nil
}

func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// RemoveMarker removes the marker file from dir. It is not an error if there is none.
func RemoveMarker(dir string) error {
	if err := os.Remove(filepath.Join(dir, MarkerName)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove the off marker: %w", err)
	}
	return nil
}

// watchersOffFile returns the path of an empty flag file next to the sockets. While it exists, `mxshieldctl watch`
// reports an empty set without querying the agent. Watchers cannot read the Marker, because they have no access to the
// state directory.
func watchersOffFile(socket string) string { return filepath.Join(filepath.Dir(socket), "watch.off") }

// PauseWatchers makes the watchers of the agent at socket report an empty set, even if that agent hangs or does not
// run.
func PauseWatchers(socket string) (err error) {
	withUmask(0o022, func() { err = os.MkdirAll(filepath.Dir(socket), 0o755) })
	if err != nil {
		return err
	}
	// The directory belongs to the agent's user. O_EXCL does not follow a symbolic link.
	f, err := os.OpenFile(watchersOffFile(socket), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if errors.Is(err, os.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return f.Close()
}

// ResumeWatchers undoes PauseWatchers.
func ResumeWatchers(socket string) error {
	if !WatchersPaused(socket) {
		return nil
	}
	if err := os.Remove(watchersOffFile(socket)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// WatchersPaused reports whether PauseWatchers is in effect.
func WatchersPaused(socket string) bool {
	_, err := os.Lstat(watchersOffFile(socket))
	return err == nil
}
