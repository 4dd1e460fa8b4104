package docker

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/bounded"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/logs/daemons"
)

// A Container holds the metadata that Docker or podman stores on disk about a container.
type Container struct {
	id, Name string
	driver   string   // logging driver, such as json-file or journald
	logPath  string   // path of the log file; empty if the driver writes none
	program  string   // name of the mail server in the container's command line, or else the container name
	Project  string   // Docker Compose project
	Service  string   // service name within the Compose project
	Running  bool     // currently running, or set to start with Docker
	Ports    []string // published host ports, such as "25"
}

// List returns all readable containers. root is a prefix for the paths of Docker and podman. The error describes the
// containers that could not be read.
func List(root string) ([]Container, error) { return newContainerStore(root).list() }

// containerStore lists the local containers by reading the state files of Docker and podman. It avoids the Docker
// socket, because access to that socket gives full control of the host. A Docker container's files are reread only when
// they have changed.
type containerStore struct {
	dockerRoots []string // Docker data directories, such as /var/lib/docker
	podmanRoot  string   // podman's storage directory, /var/lib/containers/storage

	mu    sync.Mutex
	cache map[string]cachedContainer // keyed by container directory
}

type cachedContainer struct {
	modTime   time.Time // modification time of the container's config file
	container Container
}

// newContainerStore returns a store that searches Docker's data directories below root: the one set in daemon.json, the
// default one, and that of the snap package.
func newContainerStore(root string) *containerStore {
	at := func(p string) string { return filepath.Join(root, p) }
	d := &containerStore{podmanRoot: at("/var/lib/containers/storage"), cache: map[string]cachedContainer{}}
	var conf struct {
		Root string `json:"data-root"`
	}
	if readJSON(at("/etc/docker/daemon.json"), &conf) == nil && filepath.IsAbs(conf.Root) {
		d.dockerRoots = append(d.dockerRoots, at(conf.Root))
	}
	for _, p := range []string{"/var/lib/docker", "/var/snap/docker/common/var-lib-docker"} {
		p = at(p)
		if !slices.Contains(d.dockerRoots, p) {
			d.dockerRoots = append(d.dockerRoots, p)
		}
	}
	return d
}

func readJSON(path string, v any) error {
	b, err := bounded.ReadFile(path, 4<<20)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, v); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

// list returns all readable containers. The error describes the containers that could not be read.
func (d *containerStore) list() (all []Container, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	seen := map[string]bool{}
	var errs []error
	for _, root := range d.dockerRoots {
		containersDir := filepath.Join(root, "containers")
		entries, err := os.ReadDir(containersDir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, hint.New("run the agent from its systemd unit, or as root", "cannot list Docker containers: %w", err))
		}
		for _, e := range entries {
			dir := filepath.Join(containersDir, e.Name())
			seen[dir] = true
			c, err := d.readDockerContainer(dir)
			switch {
			case err == nil:
				all = append(all, c)
			case !errors.Is(err, fs.ErrNotExist): // a missing file means that the container was just removed
				errs = append(errs, err)
			}
		}
	}
	maps.DeleteFunc(d.cache, func(dir string, _ cachedContainer) bool { return !seen[dir] })
	return append(all, d.listPodman()...), errors.Join(errs...)
}

// readDockerContainer reads config.v2.json and hostconfig.json in the format that dockerd has used since version 1.10.
func (d *containerStore) readDockerContainer(dir string) (Container, error) {
	path := filepath.Join(dir, "config.v2.json")
	fi, err := os.Stat(path)
	if err != nil {
		return Container{}, err
	}
	if k, ok := d.cache[dir]; ok && k.modTime.Equal(fi.ModTime()) {
		return k.container, nil
	}
	var conf struct {
		ID, Name, Path string
		Args           []string
		State          struct{ Running bool }
		Config         struct {
			ExposedPorts map[string]struct{}
			Labels       map[string]string
		}
	}
	if err := readJSON(path, &conf); err != nil {
		return Container{}, err
	}
	var host struct {
		LogConfig     struct{ Type string }
		NetworkMode   string
		RestartPolicy struct{ Name string }
		PortBindings  map[string][]struct{ HostIp, HostPort string } //nolint:revive // as Docker spells it
	}
	if err := readJSON(filepath.Join(dir, "hostconfig.json"), &host); err != nil {
		return Container{}, err
	}
	c := Container{id: conf.ID, Name: strings.TrimPrefix(conf.Name, "/"), driver: host.LogConfig.Type,
		// A container with a restart policy counts as running, because after boot the agent may start before Docker
		// starts its containers.
		Running: conf.State.Running || host.RestartPolicy.Name != "" && host.RestartPolicy.Name != "no",
		Project: conf.Config.Labels["com.docker.compose.project"], Service: conf.Config.Labels["com.docker.compose.service"]}
	if c.driver == "" || c.driver == "json-file" {
		c.driver = "json-file"
		c.logPath = filepath.Join(dir, conf.ID+"-json.log")
	}
	c.program = mailProgramIn(append([]string{conf.Path}, conf.Args...), c.Name)
	for inside, list := range host.PortBindings {
		for _, b := range list {
			ip, err := netip.ParseAddr(b.HostIp)
			if strings.HasSuffix(inside, "/tcp") && (err != nil || !ip.IsLoopback()) {
				c.Ports = append(c.Ports, b.HostPort)
			}
		}
	}
	if host.NetworkMode == "host" {
		for p := range conf.Config.ExposedPorts {
			c.Ports = append(c.Ports, strings.TrimSuffix(p, "/tcp"))
		}
	}
	d.cache[dir] = cachedContainer{fi.ModTime(), c}
	return c, nil
}

// listPodman reads podman's container list, which records neither ports nor logging drivers. A container with a log
// file uses the k8s-file driver. All others are assumed to log to the journal, which is podman's default.
func (d *containerStore) listPodman() (all []Container) {
	for _, name := range []string{"containers.json", "volatile-containers.json"} {
		var list []struct {
			ID    string   `json:"id"`
			Names []string `json:"names"`
		}
		if readJSON(filepath.Join(d.podmanRoot, "overlay-containers", name), &list) != nil {
			continue
		}
		for _, p := range list {
			if len(p.Names) == 0 || !containerIDPattern.MatchString(p.ID) {
				continue
			}
			c := Container{id: p.ID, Name: p.Names[0], program: p.Names[0], driver: "journald", Running: true}
			log := filepath.Join(d.podmanRoot, "overlay-containers", p.ID, "userdata", "ctr.log")
			if fi, err := os.Stat(log); err == nil && fi.Size() > 0 {
				c.driver = "k8s-file"
				c.logPath = log
			}
			all = append(all, c)
		}
	}
	return all
}

var containerIDPattern = regexp.MustCompile(`^[0-9a-f]{12,64}$`)

// mailProgramIn returns the mail server program in a container's command line, or name if there is none.
func mailProgramIn(command []string, name string) string {
	for _, word := range command {
		word = filepath.Base(word)
		if daemons.ForTag(word) >= 0 {
			return word
		}
	}
	return name
}

// isRemoved reports whether id identifies the log file of a Docker container that has been removed.
func (d *containerStore) isRemoved(id string) bool {
	path, ok := strings.CutPrefix(id, "file:")
	if !ok || !strings.HasSuffix(path, "-json.log") {
		return false
	}
	dir := filepath.Dir(path)
	if !slices.ContainsFunc(d.dockerRoots, func(root string) bool { return filepath.Dir(dir) == filepath.Join(root, "containers") }) {
		return false
	}
	_, err := os.Stat(dir)
	return errors.Is(err, fs.ErrNotExist)
}
