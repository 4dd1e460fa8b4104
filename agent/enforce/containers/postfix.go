package containers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// This file copies the configuration of a Postfix that may run in a container, as root and from outside. It finds the
// master process by the listening socket that it holds, and reads the files through /proc/PID/root.
//
// The container is not trusted. Its files may be huge, may be devices or links that lead out of its root directory, and
// may be on a file system that hangs.

const (
	maxFileSize = 1 << 20     // size limit of a file in a container, and of an encoded snapshot
	readTimeout = time.Second // time limit for each file, because a container's file system can hang
)

var (
	errReadTimeout = errors.New("reading Postfix's configuration timed out")
	errNotRegular  = errors.New("not a regular file")
	errTooLarge    = errors.New("larger than 1 MiB")
)

// hungReads holds the PID of each master process for which a read has timed out and not yet returned. No further read
// is started for it, because each one would block another thread.
var hungReads sync.Map

// readPostfixConfig copies the configuration of the Postfix that holds one of the listening sockets. Both results are
// empty if there is no such Postfix. A failure is returned as text for the status, because it must not end the
// inspection of other containers.
func (g *processGroup) readPostfixConfig(
	ctx context.Context, listeners []sessions.Listener,
) (snapshot *mtaconf.Snapshot, failure string) {
	// Only the first master process is used.
	for master := range g.holders(ctx, []string{"master"}, listeners) {
		if !g.isPrivileged(master.procDir) {
			return nil, "its Postfix does not run as root"
		}
		snapshot, err := copyWithTimeout(ctx, master)
		if err != nil {
			return nil, fmt.Sprintf("%.200s", err)
		}
		return snapshot, ""
	}

	if ctx.Err() != nil && len(listeners) > 0 { // the search for the master process is incomplete
		return nil, errReadTimeout.Error()
	}
	return nil, ""
}

// hasReadTimeout reports whether reading the configuration of some Postfix has timed out.
func (r *Report) hasReadTimeout() bool {
	timeout := errReadTimeout.Error()
	inContainer := slices.ContainsFunc(r.Containers, func(c Container) bool { return c.ReadError == timeout })
	return inContainer || r.HostReadError == timeout
}

// copyWithTimeout calls copyPostfixConfig, and stops waiting for it if a file takes too long or ctx is done.
func copyWithTimeout(ctx context.Context, master holder) (*mtaconf.Snapshot, error) {
	if _, isHung := hungReads.Load(master.pid); isHung {
		return nil, errReadTimeout
	}

	procDir, err := openAt(master.procDir, ".", unix.O_DIRECTORY) // the goroutine may outlive master.procDir
	if err != nil {
		return nil, err
	}

	// The timer cancels ctx when a file takes too long. It is restarted before each file.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.AfterFunc(readTimeout, cancel)
	defer timer.Stop()

	var snapshot *mtaconf.Snapshot
	done := make(chan error, 1)
	go func() {
		defer procDir.Close()
		var err error
		snapshot, err = copyPostfixConfig(procDir, func() error {
			timer.Reset(readTimeout)
			return ctx.Err()
		})
		done <- err
	}()

	select {
	case err := <-done:
		if ctx.Err() != nil { // a table may be missing from the snapshot
			return nil, errReadTimeout
		}
		return snapshot, err
	case <-ctx.Done():
		// A blocked read cannot be interrupted, so remember the process until the read returns.
		hungReads.Store(master.pid, nil)
		go func() {
			<-done
			hungReads.Delete(master.pid)
		}()
		return nil, errReadTimeout
	}
}

// copyPostfixConfig reads the configuration of a master process. It calls beforeRead for each file, and does not read
// the file if that fails.
func copyPostfixConfig(procDir *os.File, beforeRead func() error) (*mtaconf.Snapshot, error) {
	root, err := openAt(procDir, "root", unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return nil, err
	}
	defer root.Close()

	snapshot, err := mtaconf.ReadSnapshot(configDirectory(procDir), func(path string) ([]byte, error) {
		if err := beforeRead(); err != nil {
			return nil, err
		}
		content, err := readInRoot(root, path)
		if err != nil {
			return nil, fmt.Errorf("cannot read %.100q: %w", path, err)
		}
		return content, nil
	})

	// The snapshot is passed to the agent as JSON, so its encoded size is limited too.
	if encoded, _ := json.Marshal(snapshot); len(encoded) > maxFileSize {
		return nil, fmt.Errorf("the configuration of its Postfix is %w", errTooLarge)
	}
	return snapshot, err
}

// configDirectory returns the configuration directory of a master process. The postfix command passes it in
// MAIL_CONFIG, and the option -c takes precedence (see master(8)).
func configDirectory(procDir *os.File) string {
	args := readProcList(procDir, "cmdline")
	if dir := optionValue(args, "-c"); path.IsAbs(dir) {
		return dir
	}

	for _, variable := range readProcList(procDir, "environ") {
		if dir, ok := strings.CutPrefix(variable, "MAIL_CONFIG="); ok && path.IsAbs(dir) {
			return dir
		}
	}
	return "/etc/postfix"
}

// readInRoot reads a regular file as a process with the given root directory would. Neither ".." nor a symbolic link
// can lead out of that directory.
func readInRoot(root *os.File, path string) ([]byte, error) {
	// O_PATH does not open the file itself, which for a device or FIFO could have side effects or block.
	fd, err := unix.Openat2(int(root.Fd()), path, &unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS,
	})
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	if !isRegularFile(fd) {
		return nil, errNotRegular
	}

	// Open the file for reading through the descriptor, so that it is the one that was checked.
	f, err := os.Open(fmt.Sprintf("/proc/self/fd/%d", fd))
	if err != nil {
		return nil, err
	}
	defer f.Close()

	b, err := io.ReadAll(io.LimitReader(f, maxFileSize+1))
	if err == nil && len(b) > maxFileSize {
		return nil, errTooLarge
	}
	return b, err
}

// isRegularFile reports whether fd refers to a regular file that is not in one of the kernel's own file systems. Their
// files look regular, but root can read secrets from them.
func isRegularFile(fd int) bool {
	var stat unix.Stat_t
	var fs unix.Statfs_t
	if unix.Fstat(fd, &stat) != nil || unix.Fstatfs(fd, &fs) != nil {
		return false
	}
	belongsToKernel := fs.Blocks == 0 && fs.Type != unix.TMPFS_MAGIC
	return stat.Mode&unix.S_IFMT == unix.S_IFREG && !belongsToKernel
}
