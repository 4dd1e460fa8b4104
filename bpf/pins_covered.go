package bpf

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/pin"
	"golang.org/x/sys/unix"
)

// Each mount of a bpf file system is a new, empty one. If other software mounts one over /sys/fs/bpf, it covers the pin
// directory: the filter keeps running, but the path no longer leads to its pins. This file reaches such pins.
//
//   - A running agent has its pin directory open, and continues to use it through that file descriptor.
//   - Root can open a covered directory, by unmounting the upper file system in a private mount namespace.
//   - Between two agents, the pins are moved to the upper file system, where an unprivileged agent finds them. The
//     filter stays attached meanwhile.
//
// The mounts of the host are never changed, because other software depends on them.

// A pinDirectory is a pin directory that may be covered by another mount.
type pinDirectory struct {
	name string   // the configured path, which also identifies the clsact filters; see pinDir
	file *os.File // the open directory; if nil, the directory is the one to which name leads
}

// isCovered reports whether the directory exists, but its name no longer leads to its file system.
func (d pinDirectory) isCovered() bool {
	if d.file == nil {
		return false
	}

	var own, visible unix.Stat_t
	if err := unix.Stat(d.descriptorPath(), &own); err != nil || own.Nlink == 0 {
		return false // the directory has been closed or removed
	}
	err := unix.Stat(existingAncestor(d.name), &visible)
	return err != nil || visible.Dev != own.Dev
}

// path returns a path that leads to the directory at present.
func (d pinDirectory) path() string {
	if d.isCovered() {
		return d.descriptorPath()
	}
	return d.name
}

// descriptorPath returns the path of the open directory in /proc; see proc_pid_fd(5).
func (d pinDirectory) descriptorPath() string {
	return fmt.Sprintf("/proc/self/fd/%d", int(d.file.Fd()))
}

// existingAncestor returns path if it exists, and otherwise its nearest ancestor that does.
func existingAncestor(path string) string {
	for isMissing(path) && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}
	return path
}

// pinDirectories is a list of directories that have the same name, from the uppermost file system to the lowest.
type pinDirectories []pinDirectory

func (dirs pinDirectories) close() {
	for _, dir := range dirs {
		dir.file.Close() // file may be nil
	}
}

// findPinDirs returns the directory to which pins leads, whether it exists or not, followed by the results of
// findCoveredDirs. The caller must close the list.
func findPinDirs(pins string) pinDirectories {
	return append(pinDirectories{{name: pins}}, findCoveredDirs(pins)...)
}

// findCoveredDirs returns the covered directories with the name pins whose filter is attached in this network
// namespace. It finds none without CAP_SYS_ADMIN. The caller must close the list.
//
// It omits the directories of other agents. For example, a container may have mounted its own file system over that of
// its host, and use the same name.
func findCoveredDirs(pins string) (found pinDirectories) {
	if !mayBeCovered(pins) {
		return nil
	}

	visibleGenerations, _ := listGenerations(pins)
	for _, dir := range openCoveredDirs(pins) {
		// Below a bind mount of the same file system, dir is the visible directory.
		if !dir.isCovered() {
			dir.file.Close()
			continue
		}

		// An agent that uses a covered directory pins nothing in the visible one.
		isOtherAgent := len(visibleGenerations) > 0 && checkUnlocked(dir.path()) != nil
		if isOtherAgent || !isFiltering(dir) {
			dir.file.Close()
			continue
		}
		found = append(found, dir)
	}
	return found
}

// mayBeCovered reports whether the mount table has a bpf file system on the path pins, other than the visible one.
func mayBeCovered(pins string) bool {
	path, err := filepath.EvalSymlinks(existingAncestor(pins))
	if err != nil {
		return false
	}

	count := 0
	for mountPoint := range allBPFMounts() {
		if strings.HasPrefix(path+"/", mountPoint+"/") {
			count++
		}
	}
	return count > 1 || count == 1 && checkBPFFS(pins) != nil
}

// openCoveredDirs opens each directory on a bpf file system that has the name pins, and is covered by another mount.
func openCoveredDirs(pins string) (found pinDirectories) {
	path, err := filepath.EvalSymlinks(existingAncestor(pins))
	if err != nil {
		return nil
	}

	inPrivateMountNamespace(func() {
		for ; path != filepath.Dir(path); path = filepath.Dir(path) {
			// Unmount fails once path is not a mount point. Open directories stay usable after MNT_DETACH.
			for unix.Unmount(path, unix.MNT_DETACH) == nil {
				if checkBPFFS(pins) != nil {
					continue
				}
				if file, err := os.Open(pins); err == nil {
					found = append(found, pinDirectory{name: pins, file: file})
				}
			}
		}
	})
	return found
}

// inPrivateMountNamespace calls f on a thread that has a private copy of the mounts, and waits for it. It does not call
// f if the process is not permitted to create a mount namespace.
func inPrivateMountNamespace(f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // the thread ends with this goroutine, unless it is unlocked

		// The main thread cannot end, and /proc/self shows its mounts. While it is locked, another one is chosen.
		if unix.Gettid() == unix.Getpid() {
			defer runtime.UnlockOSThread()
			inPrivateMountNamespace(f)
			return
		}

		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return
		}
		// Without this step, an unmount would propagate to the original namespace; see mount_namespaces(7).
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return
		}
		f()
	}()
	<-done
}

// isFiltering reports whether an interface in this network namespace runs a program with the maps that dir has pinned.
func isFiltering(dir pinDirectory) (found bool) {
	numbers, _ := listGenerations(dir.path())
	var stateIDs []ebpf.MapID
	for _, n := range numbers {
		stateIDs = append(stateIDs, stateMapID(filepath.Join(dir.path(), generationDirName(n))))
	}

	_ = forEachHook(dir, func(h hook) error { // after an error, the hooks that were read so far decide
		if _, isAttached := h.attachment(); !isAttached {
			return nil
		}

		// A link belongs to the directory that has its pin. The name of a clsact filter fits all the directories.
		_, isLink := h.(*pinnedLink)
		ids, _ := mapIDs(h, dir.path())
		hasStateMap := slices.ContainsFunc(ids, func(id ebpf.MapID) bool { return slices.Contains(stateIDs, id) })
		found = found || isLink || hasStateMap
		return nil
	})
	return found
}

// Uncover moves the pins of a stopped agent into view, if another file system has been mounted over them. If the
// visible directory already has a filter, Uncover removes the covered one instead, because no agent would update it.
//
// It does nothing without CAP_SYS_ADMIN. [Open] calls it, so it is needed only before an unprivileged agent starts.
func Uncover(pins string) error {
	covered := findCoveredDirs(pinDir(pins))
	defer covered.close()

	var errs []error
	for _, dir := range covered {
		if err := lockDir(dir.file); err != nil {
			continue // its agent is running
		}

		err := movePins(dir)
		if errors.Is(err, errHasPins) {
			err = removeCoveredFilter(dir)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("take over the pins that another mount covers at %s: %w", dir.name, err))
		}
	}
	return errors.Join(errs...)
}

// errHasPins means that pins cannot be moved to a directory, because it has those of another filter.
var errHasPins = errors.New("the upper file system has the pins of another filter")

// movePins moves the pins of a covered directory to the directory to which its name leads. Each object has at least one
// pin at all times.
func movePins(covered pinDirectory) error {
	if err := checkBPFFS(covered.name); err != nil {
		return err
	}
	generations, err := listGenerations(covered.name)
	if err != nil {
		return err
	}
	if len(generations) > 0 {
		return errHasPins
	}

	if err := os.MkdirAll(covered.name, 0o700); err != nil {
		return err
	}
	if err := copyPins(covered.path(), covered.name, IsPin); err != nil {
		return err
	}
	_, err = removePins(covered.path())
	return err
}

// copyPins pins the objects of the directory from in the directory to as well. A file cannot be renamed or linked to
// another file system. isOwn selects the entries by name.
func copyPins(from, to string, isOwn func(name string) bool) error {
	entries, err := readPinDir(from)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		source := filepath.Join(from, entry.Name())
		target := filepath.Join(to, entry.Name())
		switch {
		case !isOwn(entry.Name()):
		case entry.IsDir():
			err = copyGeneration(source, target)
		case entry.Type().IsRegular():
			err = copyPin(source, target)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// copyGeneration copies the directory of a generation. As in pinAll, the copy gets its name only once it is complete.
func copyGeneration(source, target string) error {
	if _, ok := parseGenerationDirName(filepath.Base(source)); !ok {
		return nil // a killed agent has left this directory incomplete
	}

	tmp := filepath.Join(filepath.Dir(target), tempPinPrefix+filepath.Base(target))
	if err := os.Mkdir(tmp, 0o700); err != nil {
		// An earlier attempt may have left the directory. Root must not follow a link that the agent's user has made.
		if info, statErr := os.Lstat(tmp); statErr != nil || !info.IsDir() {
			return err
		}
	}
	if err := copyPins(source, tmp, isGenerationPin); err != nil {
		return err
	}
	return os.Rename(tmp, target)
}

// copyPin pins the map, program or link at source again, in place of any pin at target.
func copyPin(source, target string) error {
	object, err := pin.Load(source, nil)
	if err != nil {
		return err
	}
	defer object.Close()

	if err := removeIfExists(target); err != nil {
		return err
	}
	return object.Pin(target)
}

// removeCoveredFilter detaches the links of a covered directory, and removes its pins. It leaves the clsact filters,
// which the agent finds by their name, and switches to its own programs.
func removeCoveredFilter(covered pinDirectory) error {
	err := forEachHook(covered, func(h hook) error {
		if _, isLink := h.(*pinnedLink); isLink {
			return h.remove()
		}
		return nil
	})
	if err != nil {
		return err
	}

	_, err = removePins(covered.path())
	return err
}
