package containers

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
)

const ownNamespacePath = "/proc/thread-self/ns/net"

// A processGroup holds the processes of one network namespace, oldest first.
type processGroup struct {
	namespaceInode uint64
	processes      []process
}

type process struct {
	pid       int
	name      string
	startTime uint64 // in clock ticks since boot
}

func (p *process) path(name string) string { return fmt.Sprintf("/proc/%d/%s", p.pid, name) }

func inodeOf(fi os.FileInfo) uint64 { return fi.Sys().(*syscall.Stat_t).Ino }

// listProcesses groups the visible processes by network namespace. The first result is the caller's namespace.
func listProcesses() (own *processGroup, others []*processGroup, err error) {
	fi, err := os.Stat(ownNamespacePath)
	if err != nil {
		return nil, nil, err
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, nil, err
	}
	own = &processGroup{namespaceInode: inodeOf(fi)}
	groups := map[uint64]*processGroup{own.namespaceInode: own}
	for _, e := range entries {
		var p process
		if p.pid, err = strconv.Atoi(e.Name()); err != nil {
			continue
		}
		if fi, err = os.Stat(p.path("ns/net")); err != nil || !p.readStat() {
			continue // the process has exited, or is hidden from the caller
		}
		inode := inodeOf(fi)
		if groups[inode] == nil {
			groups[inode] = &processGroup{namespaceInode: inode}
		}
		groups[inode].processes = append(groups[inode].processes, p)
	}
	for _, inode := range slices.Sorted(maps.Keys(groups)) {
		g := groups[inode]
		slices.SortStableFunc(g.processes, func(a, b process) int { return cmp.Compare(a.startTime, b.startTime) })
		if g != own {
			others = append(others, g)
		}
	}
	return own, others, nil
}

// readStat sets the name and start time from fields 2 and 22 of /proc/PID/stat (see proc_pid_stat(5)).
func (p *process) readStat() bool {
	b, err := os.ReadFile(p.path("stat"))
	stat := string(b)
	begin, end := strings.IndexByte(stat, '('), strings.LastIndexByte(stat, ')') // the name can contain parentheses
	if err != nil || begin < 0 || end < begin {
		return false
	}
	const startTimeField = 22 - 3
	fields := strings.Fields(stat[end+1:])
	p.name, p.startTime = stat[begin+1:end], math.MaxUint64
	if len(fields) > startTimeField {
		p.startTime, _ = strconv.ParseUint(fields[startTimeField], 10, 64)
	}
	return true
}

// open returns the network namespace, and a pidfd of its oldest process, which normally lives as long as the container.
func (g *processGroup) open() (namespace, pidfd *os.File, err error) {
	p := &g.processes[0]
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("pidfd_open", err)
	}
	pidfd = os.NewFile(uintptr(fd), "pidfd")
	if namespace, err = os.Open(p.path("ns/net")); err == nil {
		if fi, err := namespace.Stat(); err == nil && inodeOf(fi) == g.namespaceInode {
			return namespace, pidfd, nil
		}
		namespace.Close()
	}
	pidfd.Close()
	return nil, nil, unix.ESRCH // the process has exited, and its PID may have been reused
}

// hasExited reports whether the process of a pidfd has exited.
func hasExited(pidfd *os.File) bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(pidfd.Fd()), Events: unix.POLLIN}}, 0)
	return n > 0
}

// maxSearchedFiles limits the open files of a process that findOwner examines.
const maxSearchedFiles = 4096

// findOwner returns the /proc directory of a process that has one of the names and holds one of the listening sockets,
// or nil. Any process can choose its name, but only the server has the socket. The caller closes the directory, which
// keeps referring to that process even if its PID is reused.
func (g *processGroup) findOwner(names []string, listeners []sessions.Listener) *os.File {
	for _, p := range g.processes {
		if len(listeners) == 0 || !slices.Contains(names, p.name) {
			continue
		}
		dir, err := os.Open(p.path(""))
		if err != nil {
			continue
		}
		if len(listenersIn(dir, listeners)) > 0 {
			return dir
		}
		dir.Close()
	}
	return nil
}

// hasOwner reports whether findOwner finds a process.
func (g *processGroup) hasOwner(names []string, listeners []sessions.Listener) bool {
	dir := g.findOwner(names, listeners)
	if dir != nil {
		dir.Close()
	}
	return dir != nil
}

// isPrivileged reports whether a process belongs to root, or to the user of the group's oldest process, which is root
// in a container with a user namespace. Docker lets every user in a container listen on port 25.
func (g *processGroup) isPrivileged(procDir *os.File) bool {
	realUID := func(status string) string {
		_, rest, _ := strings.Cut(status, "\nUid:\t")
		uid, _, _ := strings.Cut(rest, "\t")
		return uid
	}
	oldest, _ := os.ReadFile(g.processes[0].path("status"))
	uid := realUID(readProcFile(procDir, "status"))
	return uid == "0" || uid != "" && uid == realUID(string(oldest))
}

// readProcFile returns the start of a file in a process's /proc directory, or "" if the process has exited.
func readProcFile(procDir *os.File, name string) string {
	f, err := openAt(procDir, name, 0)
	if err != nil {
		return ""
	}
	defer f.Close()
	b, _ := io.ReadAll(io.LimitReader(f, maxFileSize))
	return string(b)
}

// isConfined reports whether the caller is in the PID namespace of an application container. A system container has an
// init system, and counts as a host.
func isConfined() bool {
	const initialPIDNamespace = 0xeffffffc // PROC_PID_INIT_INO in linux/proc_ns.h
	fi, err := os.Stat("/proc/self/ns/pid")
	name, _ := os.ReadFile("/proc/1/comm")
	return err == nil && inodeOf(fi) != initialPIDNamespace && string(name) != "systemd\n" && string(name) != "init\n"
}

// heldListeners returns those of the listening sockets that the process has open.
func (p *process) heldListeners(listeners []sessions.Listener) []sessions.Listener {
	dir, err := os.Open(p.path(""))
	if err != nil {
		return nil
	}
	defer dir.Close()
	return listenersIn(dir, listeners)
}

// listenersIn returns those of the listening sockets that are open in the process with the given /proc directory.
func listenersIn(procDir *os.File, listeners []sessions.Listener) []sessions.Listener {
	if len(listeners) == 0 {
		return nil
	}
	fds, err := openAt(procDir, "fd", unix.O_DIRECTORY)
	if err != nil {
		return nil
	}
	defer fds.Close()
	names, _ := fds.Readdirnames(maxSearchedFiles)
	open, target := map[string]bool{}, make([]byte, 64)
	for _, name := range names {
		if n, err := unix.Readlinkat(int(fds.Fd()), name, target); err == nil {
			open[string(target[:n])] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(listeners), func(l sessions.Listener) bool {
		return !open[fmt.Sprintf("socket:[%d]", l.Inode)]
	})
}

func openAt(dir *os.File, name string, flags int) (*os.File, error) {
	fd, err := unix.Openat(int(dir.Fd()), name, flags|unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: name, Err: err}
	}
	return os.NewFile(uintptr(fd), name), nil
}
