package containers

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

const (
	maxFileSize = 1 << 20         // size limit of a file in a container, and of an encoded snapshot
	readTimeout = 3 * time.Second // a container's file system can hang
)

// readPostfixConfig copies the configuration of the Postfix that holds one of the listening sockets. Both results are
// empty if there is no such Postfix. A failure is not an error, because it must not affect other containers.
func (g *processGroup) readPostfixConfig(listeners []sessions.Listener) (snapshot *mtaconf.Snapshot, failure string) {
	type result struct {
		snapshot *mtaconf.Snapshot
		err      error
	}
	done := make(chan result, 1)
	go func() {
		s, err := g.copyPostfixConfig(listeners)
		done <- result{s, err}
	}()
	select {
	case r := <-done:
		if r.err != nil {
			return nil, fmt.Sprintf("%.200s", r.err)
		}
		return r.snapshot, ""
	case <-time.After(readTimeout):
		return nil, "reading Postfix's configuration timed out"
	}
}

func (g *processGroup) copyPostfixConfig(listeners []sessions.Listener) (*mtaconf.Snapshot, error) {
	master := g.findOwner([]string{"master"}, listeners)
	if master == nil {
		return nil, nil
	}
	defer master.Close()
	if !g.isPrivileged(master) {
		return nil, errors.New("its Postfix does not run as root")
	}
	root, err := openAt(master, "root", unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	snapshot, err := mtaconf.ReadSnapshot(configDirectory(master), func(path string) ([]byte, error) { return readInRoot(root, path) })
	if encoded, _ := json.Marshal(snapshot); len(encoded) > maxFileSize {
		return nil, fmt.Errorf("the configuration of its Postfix is %w", errTooLarge)
	}
	return snapshot, err
}

// configDirectory returns the configuration directory of a master process. The postfix command passes it in MAIL_CONFIG,
// and the option -c takes precedence (see master(8)).
func configDirectory(procDir *os.File) string {
	read := func(name string) []string { return strings.Split(readProcFile(procDir, name), "\x00") }
	args := read("cmdline")
	if i := slices.Index(args, "-c"); i >= 0 && i+1 < len(args) && path.IsAbs(args[i+1]) {
		return args[i+1]
	}
	for _, variable := range read("environ") {
		if dir, ok := strings.CutPrefix(variable, "MAIL_CONFIG="); ok && path.IsAbs(dir) {
			return dir
		}
	}
	return "/etc/postfix"
}

// readInRoot reads a regular file as a process with the given root directory would. Neither ".." nor a symbolic link can
// lead out of that directory.
func readInRoot(root *os.File, path string) ([]byte, error) {
	fail := func(err error) ([]byte, error) { return nil, fmt.Errorf("cannot read %.100q: %w", path, err) }
	// O_PATH does not open the file itself, which for a device or FIFO could have side effects or block.
	fd, err := unix.Openat2(int(root.Fd()), path, &unix.OpenHow{
		Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS,
	})
	if err != nil {
		return fail(err)
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	var fs unix.Statfs_t
	// The kernel's own file systems have no blocks. Their files look regular, but root can read secrets from them.
	if unix.Fstat(fd, &st) != nil || unix.Fstatfs(fd, &fs) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG || fs.Blocks == 0 && fs.Type != unix.TMPFS_MAGIC {
		return fail(errNotRegular)
	}
	f, err := os.Open(fmt.Sprintf("/proc/self/fd/%d", fd))
	if err != nil {
		return fail(err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxFileSize+1))
	if err == nil && len(b) > maxFileSize {
		err = errTooLarge
	}
	if err != nil {
		return fail(err)
	}
	return b, nil
}

var (
	errNotRegular = errors.New("not a regular file")
	errTooLarge   = errors.New("larger than 1 MiB")
)
