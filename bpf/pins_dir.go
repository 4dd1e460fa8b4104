package bpf

import (
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// An agent that is started with --dir DIR mounts a bpf file system on DIR/bpf. No config names its filter, so this file
// finds it through the mount table, and through the names of the clsact filters, which outlast the directory.

const (
	// DirPins is the pin directory of an agent with --dir, relative to its directory.
	DirPins = "bpf/pins"

	// DirMountSource is the source of the mount of an agent with --dir. A purge unmounts no other file system.
	DirMountSource = "mxshield"
)

// A DirFilter is the filter of an agent with --dir.
type DirFilter struct {
	Dir       string
	IsStopped bool // the agent is known to have exited; without access to the pin directory, that is unknown
}

// OtherDirFilters returns the filters of agents with --dir that are attached in this network namespace, except that of
// ownPins. For those that this process is not permitted to inspect, it relies on the mount table.
func OtherDirFilters(ownPins string) (found []DirFilter) {
	mounts := bpfMounts()
	var candidates []string
	for mount := range mounts {
		candidates = append(candidates, filepath.Join(mount, filepath.Base(DirPins)))
	}
	slices.Sort(candidates)
	filters, _ := listShieldFilters() // on error, the mounts are still useful
	for _, f := range filters {
		candidates = append(candidates, f.pins())
	}

	seen := []string{pinDir(ownPins), "/sys/fs/" + DirPins} // the system's mount belongs to no agent
	for _, pins := range candidates {
		dir, isDirPins := strings.CutSuffix(pins, "/"+DirPins)
		if !isDirPins || slices.ContainsFunc(seen, func(other string) bool { return isSameDir(other, pins) }) {
			continue
		}
		seen = append(seen, pins)

		mount := mounts[filepath.Dir(pins)]
		attached, err := Attachments(pins)
		mayBeAttached := errors.Is(err, fs.ErrPermission) && mount.isOwn && !mount.isDetached
		if len(attached) == 0 && !mayBeAttached {
			continue
		}

		f := DirFilter{Dir: dir, IsStopped: !isMissing(pins) && InUse(pins) == nil}
		if mount.isOwn || isMissing(pins) || f.hasAgentFiles() {
			found = append(found, f)
		}
	}
	return found
}

// hasAgentFiles tells an agent with --dir from one whose config names a similar pin directory. The mount does not show
// the difference if the agent has not created it itself.
func (f DirFilter) hasAgentFiles() bool {
	name := "control.sock"
	if f.IsStopped {
		name = "state.db"
	}
	return !isMissing(filepath.Join(f.Dir, name))
}

// publishDirState shows all users whether the filter of an agent with --dir is attached. They may have no access to its
// directory, but the mount table has the mode of the mount. The setuid bit, which has no effect on a directory, means
// that the filter is detached.
func publishDirState(pins string) {
	mount := findDirMount(pins)
	if mount == "" {
		return
	}

	mode := fs.FileMode(0o700)
	if attached, err := Attachments(pins); err == nil && len(attached) == 0 {
		mode |= fs.ModeSetuid
	}
	_ = os.Chmod(mount, mode) // only a warning depends on it
}

type bpfMount struct {
	isOwn      bool // an agent with --dir has created it
	isDetached bool // see publishDirState
}

// bpfMounts returns the uppermost bpf file system of each mount point.
func bpfMounts() map[string]bpfMount { return maps.Collect(allBPFMounts()) }

// allBPFMounts yields the bpf file systems with their mount points, including those that another mount covers. It
// yields nothing if /proc is unavailable.
func allBPFMounts() iter.Seq2[string, bpfMount] {
	table, _ := os.ReadFile("/proc/self/mounts")
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`) // see getmntent(3)

	return func(yield func(string, bpfMount) bool) {
		for line := range strings.Lines(string(table)) {
			fields := strings.Split(line, " ")
			if len(fields) <= 3 || fields[2] != "bpf" {
				continue
			}

			mount := bpfMount{
				isOwn:      fields[0] == DirMountSource,
				isDetached: strings.Contains(fields[3], "mode=4700"),
			}
			if !yield(unescape.Replace(fields[1]), mount) {
				return
			}
		}
	}
}

// findDirMount returns the mount point that an agent with --dir has created for pins, or "".
func findDirMount(pins string) string {
	if filepath.Base(pins) != filepath.Base(DirPins) {
		return ""
	}
	for path, mount := range bpfMounts() {
		if mount.isOwn && isSameDir(path, filepath.Dir(pins)) {
			return path
		}
	}
	return ""
}

// unmountDirPins unmounts the file system of an agent with --dir, if pins was its pin directory and has been removed.
func unmountDirPins(pins string) error {
	mount := findDirMount(pins)
	if mount == "" || !isMissing(pins) {
		return nil
	}
	if err := unix.Unmount(mount, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
		return fmt.Errorf("unmount %s: %w", mount, err)
	}
	return nil
}

// isSameDir reports whether two paths are equal or lead to the same directory.
func isSameDir(a, b string) bool {
	infoA, _ := os.Stat(a) // SameFile is false if a file is missing
	infoB, _ := os.Stat(b)
	return a == b || os.SameFile(infoA, infoB)
}
