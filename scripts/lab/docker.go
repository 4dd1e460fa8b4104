//go:build linux

package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"time"
)

// Docker is a Docker Engine that runs in private namespaces, with its own BPF file system. It is isolated from any
// Docker on the machine. Use Run to call the docker command.
type Docker struct {
	server
	cgroup      string // name of the engine's cgroup, a child of the caller's cgroup
	postfixRoot string
}

// dockerScript starts dockerd in a new cgroup namespace. The daemon moves to a child cgroup, because a cgroup that has
// processes cannot delegate controllers. The flags enable NAT for IPv6, which is the default since Docker 27.
const dockerScript = `
	mkdir -p /sys
	mount -t sysfs sysfs /sys
	mount -t bpf bpf /sys/fs/bpf
	mount -t tmpfs -o mode=755 tmpfs /run
	mount -t cgroup2 cgroup2 /sys/fs/cgroup
	group=/sys/fs/cgroup$(sed -n s/^0:://p /proc/self/cgroup)/$GROUP
	mkdir "$group" "$group/daemon"
	echo 0 >"$group/cgroup.procs"
	umount /sys/fs/cgroup
	echo 127.0.0.1 localhost >/etc/hosts
	for tool in iptables ip6tables; do ln -sf xtables-nft-multi /usr/sbin/$tool; done
	exec unshare --cgroup sh -ec '
		mount -t cgroup2 cgroup2 /sys/fs/cgroup
		echo 0 >/sys/fs/cgroup/daemon/cgroup.procs
		mount --make-rshared /
		exec dockerd --experimental --ip6tables'`

// StartDocker starts the Docker Engine from rootDir, which is of kind KindDocker, on host. It imports postfixRoot (see
// PostfixRoot) as the image for Docker.StartPostfix.
func StartDocker(ctx context.Context, host *Host, rootDir, postfixRoot, workDir string) (*Docker, error) {
	d := &Docker{
		cgroup:      filepath.Base(host.Netns()),
		postfixRoot: postfixRoot,
		server: server{
			host:           host,
			workDir:        workDir,
			name:           "Docker",
			diagnosticLogs: []string{"console.log"},
			bindMounts:     []string{"data:var/lib/docker", "shared:shared", postfixRoot + ":postfix-root"},
		},
	}
	o := Options{}.withDefaults()
	if err := d.writeWorkDir(map[string]string{}, o); err != nil {
		return nil, err
	}

	if err := d.start(rootDir, "GROUP="+d.cgroup+"\n"+dockerScript, o); err != nil {
		return nil, fmt.Errorf("start Docker: %w", err)
	}
	if err := host.lab.stopOnClose(d); err != nil {
		return nil, errors.Join(err, d.Stop())
	}
	if err := d.awaitReady(ctx); err != nil {
		return nil, err
	}

	_, err := d.Run("sh", "-c", "tar -C /postfix-root -c . | docker import - postfix")
	return d, err
}

// awaitReady waits until dockerd has logged that its API is available.
func (d *Docker) awaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()

	for {
		log, _ := os.ReadFile(d.path("console.log"))
		if bytes.Contains(log, []byte("API listen on")) {
			return nil
		}
		select {
		case <-d.done:
			return fmt.Errorf("dockerd exited: %s", d.logTails())
		case <-ctx.Done():
			return fmt.Errorf("dockerd did not start: %w: %s", ctx.Err(), d.logTails())
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// DataDir returns the directory that the engine sees as /var/lib/docker.
func (d *Docker) DataDir() string { return d.path("data") }

// SharedDir returns the directory that the engine and the docker command see as /shared.
func (d *Docker) SharedDir() string { return d.path("shared") }

// StartPostfix starts a container with a Postfix that publishes port 25 and logs to standard output. It does not wait
// for Postfix to accept connections. The container joins the named network; Docker's default is "bridge".
func (d *Docker) StartPostfix(name, network string, o Options) error {
	info, err := readRootInfo(d.postfixRoot)
	if err != nil {
		return err
	}

	o = o.withDefaults()
	settings := map[string]string{"maillog_file": "/dev/stdout", "maillog_file_prefixes": "/dev/stdout"}
	maps.Copy(settings, o.Main)
	o.Main = settings

	// This Postfix is never started. It only writes its configuration, which the container then mounts.
	p := Postfix{server: server{workDir: filepath.Join(d.SharedDir(), name), bindMounts: []string{"conf", "dovecot"}}}
	if err := p.writeFiles(info, d.postfixRoot, o); err != nil {
		return fmt.Errorf("configure Postfix: %w", err)
	}

	script := "[ -e /var/run ] || ln -s /run /var/run\n" + postfixScript(o)
	_, err = d.Run("docker", "run", "--detach", "--name", name, "--network", network,
		"--publish", "25:25", "--tmpfs", "/run",
		"--volume", "/shared/"+name+"/conf:/etc/postfix",
		"--volume", "/shared/"+name+"/dovecot:/etc/dovecot",
		"postfix", "sh", "-ec", script)
	return err
}

// Stop terminates the engine and its containers, and removes their cgroups.
func (d *Docker) Stop() error {
	return errors.Join(d.server.Stop(), removeCgroups(d.cgroup))
}
