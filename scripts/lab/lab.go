//go:build linux

// Package lab simulates mail hosts, attackers and legitimate senders on one machine. It provides network namespaces,
// real mail servers in private root file systems (Postfix, Exim, OpenSMTPD, Sendmail, Courier, Cyrus and Dovecot; see
// StartPostfix and StartDaemon), and clients that use real SMTP. The demo and the end-to-end tests are built on it.
//
// The lab needs root privileges for namespaces and mounts. It installs no packages, starts no services and changes no
// interfaces on the machine. The names of its resources include the creator's PID (mxshield-lab-PID-...), so
// RemoveOrphanedLabs can distinguish the leftovers of a killed run from resources that are in use.
//
//	l, err := lab.New()
//	defer l.Close()
//	top, err := l.StandardTopology()
//	root, err := lab.PostfixRoot(ctx, lab.CacheDir(), log.Print)
//	pf, err := lab.StartPostfix(ctx, top.MX[0], root, l.Dir()+"/postfix", lab.Options{})
//	r := lab.RunDictionaryAttack(ctx, top.Net, lab.Sources(lab.Attack4, 1)[0],
//		netip.AddrPortFrom(lab.MX4, 25), lab.DictionaryOptions{Recipients: 20})
//
// The lab is not a sandbox. A mail server runs as root in its own mount, PID and network namespaces, and its options
// are trusted input.
//
// On Debian, the lab uses the host's release and apt sources. On Ubuntu, it downloads Debian 12 from deb.debian.org and
// verifies it with the keys in root_sources_keys.asc. Postfix and Exim deliver to real mailboxes and keep their stock
// error delays.
package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

var (
	// ErrNotRoot is returned if the process lacks the root privileges that namespaces and mounts require.
	ErrNotRoot = errors.New("the lab requires root (for network namespaces and mounts)")
	// ErrClosed is returned when a resource is added to a lab that has been closed, for example by a signal handler.
	ErrClosed = errors.New("the lab is closed")
)

const namePrefix = "mxshield-lab-"

// serverUmask lets the unprivileged users of the servers read the files that the lab and its child processes create.
const serverUmask = 0o022

var labCounter atomic.Uint32

// Lab is a simulated network for tests. It owns all hosts and servers that are created in it. Its methods are safe for
// concurrent use, and Close may be called from a goroutine that handles signals.
type Lab struct {
	id  string // unique lab name of the form mxshield-lab-PID-N
	dir string

	mu       sync.Mutex
	closed   bool
	closeErr error // result of the first Close
	hosts    []*Host
	servers  []stopper
}

type stopper interface{ Stop() error }

// New creates an empty lab with a private directory. It also removes the leftovers of labs whose process has died. If
// that fails, it only prints a note on stderr, because each lab uses unique names and cannot conflict with the
// leftovers. It sets the umask of the process to 022.
func New() (*Lab, error) {
	if os.Geteuid() != 0 {
		return nil, ErrNotRoot
	}
	unix.Umask(serverUmask)
	if err := RemoveOrphanedLabs(); err != nil {
		fmt.Fprintf(os.Stderr, "note: cannot clean up after an earlier lab: %v\n", err)
	}

	id := fmt.Sprintf("%s%d-%d", namePrefix, os.Getpid(), labCounter.Add(1))
	dir, err := os.MkdirTemp("", id+"-")
	if err != nil {
		return nil, fmt.Errorf("create lab directory: %w", err)
	}
	// Postfix and Dovecot switch to unprivileged users, which must be able to reach their files in this directory.
	if err := os.Chmod(dir, 0o755); err != nil {
		return nil, err
	}
	return &Lab{id: id, dir: dir}, nil
}

// Dir returns the lab's private directory, which Close removes.
func (l *Lab) Dir() string { return l.dir }

// stopOnClose registers s to be stopped when the lab is closed. Call it before s creates any resource that would
// otherwise leak after an error.
func (l *Lab) stopOnClose(s stopper) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return ErrClosed
	}
	l.servers = append(l.servers, s)
	return nil
}

// Close stops the mail servers, terminates all remaining processes in the lab's namespaces (by PID, with SIGTERM and
// after two seconds SIGKILL), and removes the namespaces, mounts and directory. It may be called repeatedly and
// concurrently. Later calls wait for the first and return its error.
func (l *Lab) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return l.closeErr
	}
	l.closed = true

	var errs []error
	for _, s := range slices.Backward(l.servers) {
		errs = append(errs, s.Stop())
	}

	var namespaces []string
	for _, h := range l.hosts {
		namespaces = append(namespaces, h.Netns())
	}
	errs = append(errs, terminateProcesses(namespaces))
	for _, h := range slices.Backward(l.hosts) {
		errs = append(errs, h.close())
	}

	errs = append(errs, removeTree(l.dir))
	l.closeErr = errors.Join(errs...)
	return l.closeErr
}

// RemoveOrphanedLabs removes the leftovers of labs whose process has died: the processes in their namespaces, the
// namespaces, and their directories with any mounts below them. It skips a lab whose PID exists, even if the PID has
// been reused.
func RemoveOrphanedLabs() error {
	var errs []error
	var namespaces []string
	for _, name := range dirNames(netnsDir) {
		if isOrphaned(name) {
			namespaces = append(namespaces, filepath.Join(netnsDir, name))
		}
	}
	if len(namespaces) > 0 {
		errs = append(errs, terminateProcesses(namespaces))
	}
	for _, path := range namespaces {
		errs = append(errs, removeNetns(path))
	}

	for _, name := range dirNames(os.TempDir()) {
		if isOrphaned(name) {
			errs = append(errs, removeTree(filepath.Join(os.TempDir(), name)))
		}
	}
	return errors.Join(errs...)
}

// dirNames returns the names in a directory, or nil if it cannot be read.
func dirNames(dir string) (names []string) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil
	}
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// labNamePattern matches the name of a lab's namespace or directory, such as mxshield-lab-4711-1-mx, and captures the
// PID.
var labNamePattern = regexp.MustCompile(`^` + namePrefix + `([0-9]{1,9})-[0-9]+-`)

// isOrphaned reports whether name belongs to a lab whose process no longer exists.
func isOrphaned(name string) bool {
	match := labNamePattern.FindStringSubmatch(name)
	if match == nil {
		return false
	}
	pid, err := strconv.Atoi(match[1])
	return err == nil && !isAlive(pid)
}

// isAlive reports whether the process exists. Zombies count as dead, because they hold no resources.
func isAlive(pid int) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return false
	}

	fields := fieldsAfterCommand(stat) // the first is the state
	const zombie, dead = "Z", "X"
	return len(fields) > 0 && fields[0] != zombie && fields[0] != dead
}

// terminateProcesses terminates every process in the given network namespaces. Only processes that were started there
// deliberately, by Host.Command, and their descendants can be affected.
func terminateProcesses(namespaces []string) error {
	var ids []unix.Stat_t
	for _, path := range namespaces {
		var st unix.Stat_t
		if unix.Stat(path, &st) == nil {
			ids = append(ids, st)
		}
	}
	if len(ids) == 0 {
		return nil
	}

	killAt := time.Now().Add(2 * time.Second)
	deadline := killAt.Add(3 * time.Second)
	for {
		sig := unix.SIGTERM
		if time.Now().After(killAt) {
			sig = unix.SIGKILL
		}

		remaining := signalProcesses(ids, sig)
		if remaining == 0 {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("processes in the lab's namespaces did not exit (%d left)", remaining)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// signalProcesses sends sig to every other process in the given network namespaces, and returns how many it found.
func signalProcesses(namespaces []unix.Stat_t, sig unix.Signal) (found int) {
	for _, name := range dirNames("/proc") {
		pid, err := strconv.Atoi(name)
		if err != nil || pid == os.Getpid() {
			continue
		}
		if !inNamespaces(pid, namespaces) || !isAlive(pid) {
			continue
		}
		found++

		// The PID may have been reused since the check above. os.FindProcess holds a handle to the process, so check
		// again with that handle open: the signal then cannot reach a process outside the lab.
		process, err := os.FindProcess(pid)
		if err != nil {
			continue
		}
		if inNamespaces(pid, namespaces) {
			_ = process.Signal(sig)
		}
		_ = process.Release()
	}
	return found
}

// inNamespaces reports whether a process is in one of the network namespaces, which are identified by device and inode.
func inNamespaces(pid int, ids []unix.Stat_t) bool {
	var st unix.Stat_t
	if unix.Stat(fmt.Sprintf("/proc/%d/ns/net", pid), &st) != nil {
		return false
	}
	return slices.ContainsFunc(ids, func(id unix.Stat_t) bool { return id.Ino == st.Ino && id.Dev == st.Dev })
}

// removeTree unmounts everything below dir and then removes dir. RemoveAll alone would descend into the mounts. The lab
// itself only mounts in private mount namespaces, but a test may have added its own mounts.
func removeTree(dir string) error {
	// /proc/self shows the main thread, which removeShadowedNetns may have left in another mount namespace.
	info, err := os.ReadFile("/proc/thread-self/mountinfo")
	if err != nil {
		return err
	}

	const mountPointField = 4 // see proc_pid_mountinfo(5)
	var points []string
	for line := range strings.Lines(string(info)) {
		fields := strings.Fields(line)
		if len(fields) <= mountPointField {
			continue
		}
		point := unescapeMount(fields[mountPointField])
		if point == dir || strings.HasPrefix(point, dir+"/") {
			points = append(points, point)
		}
	}

	for _, point := range slices.Backward(points) {
		if err := unix.Unmount(point, unix.MNT_DETACH); err != nil {
			return fmt.Errorf("unmount %s: %w", point, err)
		}
	}
	return os.RemoveAll(dir)
}

// unescapeMount decodes the octal escapes in a path from /proc/self/mountinfo.
func unescapeMount(s string) string {
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(s)
}
