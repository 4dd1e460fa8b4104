package bpf

import (
	"errors"
	"fmt"
	"io/fs"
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
// ownPins. It includes those that this process is not permitted to inspect.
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

		attached, err := Attachments(pins)
		mayBeAttached := errors.Is(err, fs.ErrPermission) && mounts[filepath.Dir(pins)] == DirMountSource
		if len(attached) > 0 || mayBeAttached {
			found = append(found, DirFilter{Dir: dir, IsStopped: !isMissing(pins) && InUse(pins) == nil})
		}
	}
	return found
}

// bpfMounts maps the mount point of each bpf file system to its source. It is empty if /proc is unavailable.
func bpfMounts() map[string]string {
	table, _ := os.ReadFile("/proc/self/mounts")
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`) // see getmntent(3)

	mounts := map[string]string{}
	for line := range strings.Lines(string(table)) {
		if fields := strings.Split(line, " "); len(fields) > 2 && fields[2] == "bpf" {
			mounts[unescape.Replace(fields[1])] = fields[0]
		}
	}
	return mounts
}

// unmountDirPins unmounts the file system of an agent with --dir, if pins was its pin directory and has been removed.
func unmountDirPins(pins string) error {
	for mount, source := range bpfMounts() {
		isOwn := source == DirMountSource && isSameDir(mount, filepath.Dir(pins))
		if !isOwn || !isMissing(filepath.Join(mount, filepath.Base(DirPins))) {
			continue
		}
		if err := unix.Unmount(mount, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
			return fmt.Errorf("unmount %s: %w", mount, err)
		}
	}
	return nil
}

// isSameDir reports whether two paths are equal or lead to the same directory.
func isSameDir(a, b string) bool {
	infoA, _ := os.Stat(a) // SameFile is false if a file is missing
	infoB, _ := os.Stat(b)
	return a == b || os.SameFile(infoA, infoB)
}
