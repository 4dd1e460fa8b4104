//go:build linux

package lab

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// systemdPath is the location of the systemd binary in common distributions.
const systemdPath = "/lib/systemd/systemd"

// SystemdOptions configures StartSystemd. All paths are absolute.
type SystemdOptions struct {
	// Root is the root file system to boot, of a kind such as KindDebian12. If it is empty, the machine's own is used.
	Root  string
	Units map[string]string // unit contents by name; they replace the machine's /etc/systemd/system
	Wants []string          // units to start in addition to systemd-journald
	Files map[string]string // file contents by path; scripts are made executable
	Copy  map[string]string // maps a destination path to an executable on the machine to copy there
}

// Systemd is an instance of systemd and its journal that runs as PID 1 in private namespaces. By default, its root is
// an overlay of the machine's root, without the machine's units and with empty /run, /tmp, /var/lib and /var/log. It is
// isolated from the machine's own systemd and services.
type Systemd struct {
	server
	cgroup string // name of the instance's cgroup, a child of the caller's cgroup
}

// bootScript sets up the mounts that the kernel and an initramfs would provide, and then starts systemd. It moves into
// a new cgroup before it creates the cgroup namespace. Otherwise systemd would create its slices next to the machine's.
//
// The caller sets two variables: GROUP is the name of that cgroup, and FRESH lists the directories that start empty.
const bootScript = `
	mount -t sysfs -o ro sysfs /sys
	mount -t bpf -o mode=700 bpf /sys/fs/bpf # as systemd mounts it at boot
	for d in $FRESH; do mount -t tmpfs -o mode=755 tmpfs /$d; done
	chmod 1777 /tmp
	mount -t proc proc /proc
	mount --bind /proc/sys /proc/sys
	mount -o remount,bind,ro /proc/sys
	ln -s /proc/self/fd /dev/fd
	ln -s pts/ptmx /dev/ptmx
	mkdir -p /dev/pts /dev/shm
	mount -t cgroup2 cgroup2 /sys/fs/cgroup
	group=/sys/fs/cgroup$(sed -n s/^0:://p /proc/self/cgroup)/$GROUP
	mkdir "$group"
	echo 0 >"$group/cgroup.procs"
	umount /sys/fs/cgroup
	exec unshare --cgroup sh -ec '
		mount -t cgroup2 cgroup2 /sys/fs/cgroup
		exec env -i container=lab PATH=/usr/sbin:/usr/bin:/sbin:/bin \
			` + systemdPath + ` --system --unit=lab.target --log-target=journal'`

// StartSystemd boots systemd on host and returns once it reports that startup has finished. Failed services are not an
// error.
func StartSystemd(ctx context.Context, host *Host, workDir string, o SystemdOptions) (*Systemd, error) {
	root := "/"
	emptyDirs := "run tmp var/lib var/log"
	if o.Root != "" {
		root = o.Root
		emptyDirs = "run tmp"
	}
	if _, err := os.Stat(filepath.Join(root, systemdPath)); err != nil {
		return nil, fmt.Errorf("systemd not found: %w", err)
	}

	workDir, err := filepath.Abs(workDir)
	if err != nil {
		return nil, err
	}
	s := &Systemd{
		cgroup: filepath.Base(host.Netns()),
		server: server{host: host, workDir: workDir, name: "systemd", diagnosticLogs: []string{"console.log"}},
	}

	if err := os.MkdirAll(workDir, 0o755); err != nil {
		return nil, err
	}
	// The overlay's upper layer must not be inside its lower layer, which is the machine's whole root file system.
	if err := unix.Mount("tmpfs", workDir, "tmpfs", 0, "mode=755"); err != nil {
		return nil, fmt.Errorf("mount a tmpfs: %w", err)
	}
	if err := host.lab.stopOnClose(s); err != nil {
		return nil, errors.Join(err, unix.Unmount(workDir, unix.MNT_DETACH))
	}

	if err := s.writeUpperLayer(o); err != nil {
		return nil, fmt.Errorf("populate root file system for systemd: %w", err)
	}
	script := "GROUP=" + s.cgroup + "\nFRESH='" + emptyDirs + "'\n" + bootScript
	if err := s.start(root, script, Options{Hostname: "mx1.example.org"}); err != nil {
		return nil, fmt.Errorf("start systemd: %w", err)
	}
	if err := s.awaitStartup(ctx); err != nil {
		return nil, err
	}
	return s, nil
}

// awaitStartup waits until systemd reports that startup has finished.
func (s *Systemd) awaitStartup(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	for {
		out, err := s.Run("systemctl", "is-system-running")
		switch strings.TrimSpace(string(out)) {
		case "running", "degraded":
			return nil
		}

		select {
		case <-s.done:
			return fmt.Errorf("systemd exited: %s", s.logTails())
		case <-ctx.Done():
			return fmt.Errorf("systemd did not start: %s, %w: %s", out, err, s.logTails())
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// writeUpperLayer writes the units and files from o to the overlay's upper layer.
func (s *Systemd) writeUpperLayer(o SystemdOptions) error {
	if err := s.writeWorkDir(map[string]string{}, Options{Resolver: "127.0.0.1"}); err != nil {
		return err
	}

	hidden := []string{"old-root", "etc/systemd/system", "etc/mxshield"}
	if o.Root == "" {
		// Generators turn the machine's configuration into units. Those of netplan, which Ubuntu uses, would make
		// network-online.target wait for interfaces that do not exist here.
		hidden = append(hidden, "usr/lib/systemd/system-generators")
	}
	for _, dir := range hidden {
		dir = s.path("upper/" + dir)
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		// Mark the directory opaque to hide the machine's files in it.
		if err := unix.Setxattr(dir, "trusted.overlay.opaque", []byte("y"), 0); err != nil {
			return fmt.Errorf("make %s opaque: %w", dir, err)
		}
	}

	wants := append([]string{"systemd-journald.service"}, o.Wants...)
	files := map[string]string{
		"/etc/systemd/system/lab.target": "[Unit]\nDescription=lab\nWants=" + strings.Join(wants, " ") + "\n",
	}
	for name, text := range o.Units {
		files["/etc/systemd/system/"+name] = text
	}
	maps.Copy(files, o.Files)

	writeFile := func(name string, text []byte, mode os.FileMode) error {
		path := s.path("upper" + name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		return os.WriteFile(path, text, mode)
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		mode := os.FileMode(0o644)
		if strings.HasPrefix(files[name], "#!") {
			mode = 0o755
		}
		if err := writeFile(name, []byte(files[name]), mode); err != nil {
			return err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(o.Copy)) {
		program, err := os.ReadFile(o.Copy[name])
		if err != nil {
			return err
		}
		if err := writeFile(name, program, 0o755); err != nil {
			return err
		}
	}
	return nil
}

// Stop kills systemd and all processes that it started.
func (s *Systemd) Stop() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cmd != nil && s.done != nil {
		// SIGTERM would make systemd re-execute itself. Killing PID 1 kills all processes in its namespace.
		_ = s.cmd.Process.Kill()
		<-s.done
	}
	return errors.Join(removeCgroups(s.cgroup), removeTree(s.workDir))
}

// removeCgroups removes a child of the caller's cgroup and its descendants. It uses a temporary cgroup2 mount, because
// the mount point differs between machines.
func removeCgroups(name string) error {
	self, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return err
	}

	// The line of the unified hierarchy looks like "0::/user.slice".
	ownGroup := ""
	for line := range strings.Lines(string(self)) {
		if path, ok := strings.CutPrefix(strings.TrimSpace(line), "0::"); ok {
			ownGroup = path
		}
	}

	dir, err := os.MkdirTemp("", namePrefix+"cgroup-")
	if err != nil {
		return err
	}
	defer os.Remove(dir)
	if err := unix.Mount("cgroup2", dir, "cgroup2", 0, ""); err != nil {
		return nil // without cgroup2, no cgroups were created
	}
	defer unix.Unmount(dir, unix.MNT_DETACH)

	// A cgroup can be removed only after its children, so list the tree and remove it in reverse order.
	var dirs []string
	top := filepath.Join(dir, ownGroup, name)
	_ = filepath.WalkDir(top, func(path string, d os.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			dirs = append(dirs, path)
		}
		return nil
	})

	for _, cgroup := range slices.Backward(dirs) {
		if err := os.Remove(cgroup); err != nil {
			return fmt.Errorf("remove cgroup: %w", err)
		}
	}
	return nil
}
