package containers

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/enforce/sessions"
)

// This file reads /proc to group the processes by network namespace, and to find the process that holds a listening
// socket. A process may exit at any time and its PID may be reused, so files are opened first and checked afterwards.

const ownNamespacePath = "/proc/thread-self/ns/net"

// A processGroup holds the processes of one network namespace. It is not safe for concurrent use.
type processGroup struct {
	namespaceInode uint64
	pids           []int
	described      []process // cached result of the processes method
}

type process struct {
	pid       int
	name      string
	startTime uint64 // in clock ticks since boot
}

// procPath returns the path of a file in the /proc directory of a process.
func procPath(pid int, name string) string { return fmt.Sprintf("/proc/%d/%s", pid, name) }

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
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		fi, err := os.Stat(procPath(pid, "ns/net"))
		if err != nil {
			continue // the process has exited, or is hidden from the caller
		}
		inode := inodeOf(fi)
		if groups[inode] == nil {
			groups[inode] = &processGroup{namespaceInode: inode}
		}
		groups[inode].pids = append(groups[inode].pids, pid)
	}

	delete(groups, own.namespaceInode)
	for _, inode := range slices.Sorted(maps.Keys(groups)) {
		others = append(others, groups[inode])
	}
	return own, others, nil
}

// processes returns the processes, oldest first. It reads their details on the first call, because they are not needed
// for most containers.
func (g *processGroup) processes() []process {
	if g.described != nil {
		return g.described
	}

	for _, pid := range g.pids {
		p := process{pid: pid}
		if p.readStat() {
			g.described = append(g.described, p)
		}
	}
	slices.SortStableFunc(g.described, func(a, b process) int { return cmp.Compare(a.startTime, b.startTime) })
	return g.described
}

// readStat sets the name and start time from fields 2 and 22 of /proc/PID/stat (see proc_pid_stat(5)), which begins
// like "812 (master) S 1 812 ...". It reports false if the process has exited.
func (p *process) readStat() bool {
	b, err := os.ReadFile(procPath(p.pid, "stat"))
	if err != nil {
		return false
	}

	stat := string(b)
	begin, end := strings.IndexByte(stat, '('), strings.LastIndexByte(stat, ')') // the name can contain parentheses
	if begin < 0 || end < begin {
		return false
	}
	p.name = stat[begin+1 : end]

	const startTimeField = 22 - 3 // field 3 is the first after the name
	fields := strings.Fields(stat[end+1:])
	p.startTime = math.MaxUint64 // without a start time, it counts as the newest
	if len(fields) > startTimeField {
		p.startTime, _ = strconv.ParseUint(fields[startTimeField], 10, 64)
	}
	return true
}

// openNamespace opens the network namespace through any process that is still in it.
func (g *processGroup) openNamespace() (*os.File, error) {
	for _, pid := range g.pids {
		namespace, err := os.Open(procPath(pid, "ns/net"))
		if err != nil {
			continue
		}
		if fi, err := namespace.Stat(); err == nil && inodeOf(fi) == g.namespaceInode {
			return namespace, nil
		}
		namespace.Close() // the PID has been reused
	}
	return nil, unix.ESRCH
}

// openOldest returns the network namespace, and a pidfd of its oldest process, which normally lives as long as the
// container.
func (g *processGroup) openOldest() (namespace, pidfd *os.File, err error) {
	if len(g.processes()) == 0 {
		return nil, nil, unix.ESRCH
	}

	pid := g.processes()[0].pid
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("pidfd_open", err)
	}
	pidfd = os.NewFile(uintptr(fd), "pidfd")

	// Opening the namespace through the same PID shows that the PID had not been reused by another container.
	oldest := processGroup{namespaceInode: g.namespaceInode, pids: []int{pid}}
	namespace, err = oldest.openNamespace()
	if err != nil {
		pidfd.Close()
		return nil, nil, err
	}
	return namespace, pidfd, nil
}

// maxSearchedFiles limits the open files of a process that are searched for listening sockets.
const maxSearchedFiles = 4096

// anyProcess is the list of names with which holders considers all processes.
var anyProcess []string

// holders yields each process that has one of the names and holds some of the listening sockets, oldest first. It stops
// when ctx is done.
func (g *processGroup) holders(ctx context.Context, names []string, listeners []sessions.Listener) iter.Seq[holder] {
	return func(yield func(holder) bool) {
		if len(listeners) == 0 {
			return
		}

		// In /proc/PID/fd, a socket is a link to a target such as "socket:[12345]".
		byLink := make(map[string]sessions.Listener, len(listeners))
		for _, l := range listeners {
			byLink[fmt.Sprintf("socket:[%d]", l.Inode)] = l
		}

		for _, p := range g.processes() {
			if ctx.Err() != nil {
				return
			}
			if names != nil && !slices.Contains(names, p.name) {
				continue
			}

			dir, err := os.Open(procPath(p.pid, ""))
			if err != nil {
				continue
			}
			held := listenersIn(dir, byLink)
			mustStop := len(held) > 0 && !yield(holder{p.pid, p.name, dir, held})
			dir.Close()
			if mustStop {
				return
			}
		}
	}
}

// A holder is a process that has listening sockets open.
type holder struct {
	pid  int
	name string
	// procDir is its /proc directory, which keeps referring to it even if the PID is reused. It is open only until the
	// iteration continues.
	procDir   *os.File
	listeners []sessions.Listener
}

// hasHolder reports whether a process has one of the names and holds one of the listening sockets. Any process can
// choose its name, but only the server has the socket.
func (g *processGroup) hasHolder(ctx context.Context, names []string, listeners []sessions.Listener) bool {
	for range g.holders(ctx, names, listeners) {
		return true
	}
	return false
}

// isPrivileged reports whether a process belongs to root, or to the user of the group's oldest process, which is root
// in a container with a user namespace. Holding port 25 does not prove that, because Docker lets every user in a
// container listen on it.
func (g *processGroup) isPrivileged(procDir *os.File) bool {
	// The real UID is the first number in a line such as "Uid:\t0\t0\t0\t0".
	realUID := func(status string) string {
		_, rest, _ := strings.Cut(status, "\nUid:\t")
		uid, _, _ := strings.Cut(rest, "\t")
		return uid
	}

	oldestStatus, _ := os.ReadFile(procPath(g.processes()[0].pid, "status"))
	uid := realUID(readProcFile(procDir, "status"))
	sharesOldestUser := uid != "" && uid == realUID(string(oldestStatus))
	return uid == "0" || sharesOldestUser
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

// readProcList is like readProcFile for a file that holds strings separated by null bytes.
func readProcList(procDir *os.File, name string) []string {
	return strings.Split(readProcFile(procDir, name), "\x00")
}

// optionValue returns the argument that follows an option, or "" if there is none.
func optionValue(args []string, option string) string {
	if i := slices.Index(args, option); i >= 0 && i+1 < len(args) {
		return args[i+1]
	}
	return ""
}

// isConfined reports whether the caller is in the PID namespace of an application container. A system container has an
// init system, and counts as a host.
func isConfined() bool {
	const initialPIDNamespace = 0xeffffffc // PROC_PID_INIT_INO in linux/proc_ns.h
	fi, err := os.Stat("/proc/self/ns/pid")
	if err != nil || inodeOf(fi) == initialPIDNamespace {
		return false
	}
	initName, _ := os.ReadFile("/proc/1/comm")
	return string(initName) != "systemd\n" && string(initName) != "init\n"
}

// listenersIn returns the listening sockets that are open in the process with the given /proc directory. The keys of
// byLink are the targets of the sockets' links in /proc/PID/fd.
func listenersIn(procDir *os.File, byLink map[string]sessions.Listener) (held []sessions.Listener) {
	fds, err := openAt(procDir, "fd", unix.O_DIRECTORY)
	if err != nil {
		return nil
	}
	defer fds.Close()

	names, _ := fds.Readdirnames(maxSearchedFiles)
	target := make([]byte, 64) // enough for "socket:[INODE]"
	for _, name := range names {
		n, err := unix.Readlinkat(int(fds.Fd()), name, target)
		if err != nil {
			continue
		}
		if l, ok := byLink[string(target[:n])]; ok {
			held = append(held, l)
		}
	}
	return held
}

// openAt opens a file in a directory for reading, with additional flags for openat(2).
func openAt(dir *os.File, name string, flags int) (*os.File, error) {
	fd, err := unix.Openat(int(dir.Fd()), name, flags|unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: name, Err: err}
	}
	return os.NewFile(uintptr(fd), name), nil
}
