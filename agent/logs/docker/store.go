package docker

import (
	"cmp"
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

	"github.com/mxshield/mxshield/agent/lib/bounded"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/daemons"
)

// These are the logging drivers whose output can be read.
const (
	jsonFileDriver = "json-file" // Docker's default
	k8sFileDriver  = "k8s-file"  // podman's driver for files
	journaldDriver = "journald"
)

// A Container holds the metadata that Docker or podman stores on disk about a container.
type Container struct {
	Name    string
	Project string   // Docker Compose project
	Service string   // service name within the Compose project
	Running bool     // currently running, or set to start with Docker
	Ports   []string // published host ports, such as "25"

	driver  string // logging driver, such as json-file or journald
	logPath string // path of the log file; empty if the driver writes none
	program string // name of the mail server in the container's command line, or else the container name
}

// List returns all readable containers. root is a prefix for the paths of Docker and podman. The error describes the
// containers that could not be read.
func List(root string) ([]Container, error) { return newContainerStore(root).list() }

// containerStore lists the local containers by reading the state files of Docker and podman. It avoids the Docker
// socket, because access to that socket gives full control of the host. A Docker container's files are reread only when
// they have changed. The files are:
//
//	/var/lib/docker/containers/ID/config.v2.json                     name, command and labels
//	/var/lib/docker/containers/ID/hostconfig.json                    logging driver and published ports
//	/var/lib/containers/storage/overlay-containers/containers.json   IDs and names of podman's containers
//
// Rootless containers are not supported, because their logs are unreadable to the agent or can be forged. podman must
// use its overlay storage in the default directory.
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
	underRoot := func(p string) string { return filepath.Join(root, p) }
	s := &containerStore{podmanRoot: underRoot("/var/lib/containers/storage"), cache: map[string]cachedContainer{}}

	var conf struct {
		Root string `json:"data-root"`
	}
	if readJSON(underRoot("/etc/docker/daemon.json"), &conf) == nil && filepath.IsAbs(conf.Root) {
		s.dockerRoots = append(s.dockerRoots, underRoot(conf.Root))
	}

	for _, p := range []string{"/var/lib/docker", "/var/snap/docker/common/var-lib-docker"} {
		p = underRoot(p)
		if !slices.Contains(s.dockerRoots, p) {
			s.dockerRoots = append(s.dockerRoots, p)
		}
	}
	return s
}

func readJSON(path string, v any) error {
	const maxFileSize = 4 << 20
	b, err := bounded.ReadFile(path, maxFileSize)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, v); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

// list returns all readable containers. The error describes the containers that could not be read.
func (s *containerStore) list() (all []Container, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	seen := map[string]bool{}
	var errs []error
	for _, root := range s.dockerRoots {
		containersDir := filepath.Join(root, "containers")
		entries, err := os.ReadDir(containersDir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, hint.New("run the agent from its systemd unit, or as root",
				"cannot list Docker containers: %w", err))
		}

		for _, e := range entries {
			dir := filepath.Join(containersDir, e.Name())
			seen[dir] = true
			c, err := s.readDockerContainer(dir)
			switch {
			case err == nil:
				all = append(all, c)
			case !errors.Is(err, fs.ErrNotExist): // a missing file means that the container was just removed
				errs = append(errs, err)
			}
		}
	}

	// Forget the containers that have been removed.
	maps.DeleteFunc(s.cache, func(dir string, _ cachedContainer) bool { return !seen[dir] })
	return append(all, s.listPodman()...), errors.Join(errs...)
}

// dockerConfig holds the relevant parts of config.v2.json and hostconfig.json, in the format that dockerd has used
// since version 1.10.
type dockerConfig struct {
	container struct {
		ID, Name, Path string
		Args           []string
		State          struct{ Running bool }
		Config         struct {
			ExposedPorts map[string]struct{}
			Labels       map[string]string
		}
	}
	host struct {
		LogConfig     struct{ Type string }
		NetworkMode   string
		RestartPolicy struct{ Name string }
		PortBindings  map[string][]struct{ HostIp, HostPort string } //nolint:revive // as Docker spells it
	}
}

// publishedPorts returns the TCP ports at which other hosts can reach the container.
func (conf *dockerConfig) publishedPorts() (ports []string) {
	for containerPort, bindings := range conf.host.PortBindings { // keyed like "25/tcp"
		for _, b := range bindings {
			ip, err := netip.ParseAddr(b.HostIp)
			isLoopback := err == nil && ip.IsLoopback()
			if strings.HasSuffix(containerPort, "/tcp") && !isLoopback {
				ports = append(ports, b.HostPort)
			}
		}
	}

	// A container in the host's network has no bindings, but listens on the host's ports directly.
	if conf.host.NetworkMode == "host" {
		for port := range conf.container.Config.ExposedPorts {
			ports = append(ports, strings.TrimSuffix(port, "/tcp"))
		}
	}

	// Sort by number. A port that is bound on several addresses is listed once.
	slices.SortFunc(ports, func(a, b string) int { return cmp.Or(len(a)-len(b), cmp.Compare(a, b)) })
	return slices.Compact(ports)
}

// readDockerContainer returns the container whose state files are in dir.
func (s *containerStore) readDockerContainer(dir string) (Container, error) {
	path := filepath.Join(dir, "config.v2.json")
	fi, err := os.Stat(path)
	if err != nil {
		return Container{}, err
	}
	if cached, ok := s.cache[dir]; ok && cached.modTime.Equal(fi.ModTime()) {
		return cached.container, nil
	}

	var conf dockerConfig
	if err := readJSON(path, &conf.container); err != nil {
		return Container{}, err
	}
	if err := readJSON(filepath.Join(dir, "hostconfig.json"), &conf.host); err != nil {
		return Container{}, err
	}

	// A container with a restart policy counts as running, because after boot the agent may start before Docker starts
	// its containers.
	policy := conf.host.RestartPolicy.Name
	restarts := policy != "" && policy != "no"
	labels := conf.container.Config.Labels
	c := Container{
		Name:    strings.TrimPrefix(conf.container.Name, "/"),
		Project: labels["com.docker.compose.project"],
		Service: labels["com.docker.compose.service"],
		Running: conf.container.State.Running || restarts,
		Ports:   conf.publishedPorts(),
		driver:  cmp.Or(conf.host.LogConfig.Type, jsonFileDriver),
	}
	if c.driver == jsonFileDriver {
		c.logPath = filepath.Join(dir, conf.container.ID+"-json.log")
	}
	command := append([]string{conf.container.Path}, conf.container.Args...)
	c.program = mailProgramIn(command, c.Name)

	s.cache[dir] = cachedContainer{fi.ModTime(), c}
	return c, nil
}

// listPodman reads podman's container list, which records neither ports nor logging drivers. A container with a log
// file uses the k8s-file driver. All others are assumed to log to the journal, which is podman's default.
func (s *containerStore) listPodman() (all []Container) {
	for _, name := range []string{"containers.json", "volatile-containers.json"} {
		var list []struct {
			ID    string   `json:"id"`
			Names []string `json:"names"`
		}
		if readJSON(filepath.Join(s.podmanRoot, "overlay-containers", name), &list) != nil {
			continue
		}

		for _, entry := range list {
			if len(entry.Names) == 0 || !containerIDPattern.MatchString(entry.ID) {
				continue
			}

			c := Container{Name: entry.Names[0], program: entry.Names[0], driver: journaldDriver, Running: true}
			logPath := filepath.Join(s.podmanRoot, "overlay-containers", entry.ID, "userdata", "ctr.log")
			if fi, err := os.Stat(logPath); err == nil && fi.Size() > 0 {
				c.driver = k8sFileDriver
				c.logPath = logPath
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
		if daemons.ForTag(word) != daemons.None {
			return word
		}
	}
	return name
}

// isRemoved reports whether an input ID belongs to the log file of a Docker container that has been removed. Such an ID
// has the form file:/var/lib/docker/containers/ID/ID-json.log.
func (s *containerStore) isRemoved(id string) bool {
	path, ok := strings.CutPrefix(id, "file:")
	if !ok || !strings.HasSuffix(path, "-json.log") {
		return false
	}

	dir := filepath.Dir(path)
	holdsDir := func(root string) bool { return filepath.Dir(dir) == filepath.Join(root, "containers") }
	if !slices.ContainsFunc(s.dockerRoots, holdsDir) {
		return false
	}
	_, err := os.Stat(dir)
	return errors.Is(err, fs.ErrNotExist)
}
