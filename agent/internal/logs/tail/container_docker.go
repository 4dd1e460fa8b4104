package tail

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// A container is what the files of Docker or podman say of one.
type container struct {
	id, name string
	driver   string   // of its log: json-file, journald, ...
	log      string   // the file of the log; empty if the driver writes none
	program  string   // the mail server that it runs directly, else the name
	project  string   // of docker compose
	service  string   // in the project
	running  bool     // or to be started with Docker
	ports    []string // of this host that lead to it, such as "25"
}

// dockerFiles knows the containers of this host from the files that Docker has of them. It does not use Docker's socket, because
// whoever may do that has all of the host. Files are read again only when they have changed.
type dockerFiles struct {
	roots  []string // of Docker: /var/lib/docker
	podman string   // /var/lib/containers/storage

	mu    sync.Mutex
	cache map[string]cachedContainer // by folder
}

type cachedContainer struct {
	at time.Time // of its config file
	c  container
}

// newDockerFiles looks under root for the places of Docker's packages, of the snap, and of daemon.json.
func newDockerFiles(root string) *dockerFiles {
	at := func(p string) string { return filepath.Join(root, p) }
	d := &dockerFiles{podman: at("/var/lib/containers/storage"), cache: map[string]cachedContainer{}}
	var conf struct {
		Root string `json:"data-root"`
	}
	if readJSON(at("/etc/docker/daemon.json"), &conf) == nil && filepath.IsAbs(conf.Root) {
		d.roots = append(d.roots, at(conf.Root))
	}
	for _, p := range []string{"/var/lib/docker", "/var/snap/docker/common/var-lib-docker"} {
		if p = at(p); !slices.Contains(d.roots, p) {
			d.roots = append(d.roots, p)
		}
	}
	return d
}

func readJSON(path string, v any) error {
	const most = 4 << 20
	fi, err := os.Stat(path)
	if err != nil {
		return err
	}
	if !fi.Mode().IsRegular() || fi.Size() > most {
		return fmt.Errorf("read %s: no small file", path)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, v); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

// list returns all containers. The error is about those that could not be read.
func (d *dockerFiles) list() (all []container, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	seen := map[string]bool{}
	var faults []error
	for _, root := range d.roots {
		folder := filepath.Join(root, "containers")
		entries, err := os.ReadDir(folder)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			faults = append(faults, hint.New("run the agent as its unit does, or as root", "look for Docker's containers: %w", err))
		}
		for _, e := range entries {
			dir := filepath.Join(folder, e.Name())
			seen[dir] = true
			c, err := d.docker(dir)
			switch {
			case err == nil:
				all = append(all, c)
			case !errors.Is(err, fs.ErrNotExist): // it was just removed
				faults = append(faults, err)
			}
		}
	}
	for dir := range d.cache {
		if !seen[dir] {
			delete(d.cache, dir)
		}
	}
	return append(all, d.podmans()...), errors.Join(faults...)
}

// docker reads config.v2.json and hostconfig.json, as dockerd has written them since 1.10.
func (d *dockerFiles) docker(dir string) (container, error) {
	path := filepath.Join(dir, "config.v2.json")
	fi, err := os.Stat(path)
	if err != nil {
		return container{}, err
	}
	if k, ok := d.cache[dir]; ok && k.at.Equal(fi.ModTime()) {
		return k.c, nil
	}
	var conf struct {
		ID, Name, Path, LogPath string
		Args                    []string
		State                   struct{ Running bool }
		Config                  struct {
			ExposedPorts map[string]struct{}
			Labels       map[string]string
		}
	}
	if err := readJSON(path, &conf); err != nil {
		return container{}, err
	}
	var host struct {
		LogConfig     struct{ Type string }
		NetworkMode   string
		RestartPolicy struct{ Name string }
		PortBindings  map[string][]struct{ HostIp, HostPort string } //nolint:revive // as Docker spells it
	}
	if err := readJSON(filepath.Join(dir, "hostconfig.json"), &host); err != nil {
		return container{}, err
	}
	c := container{id: conf.ID, name: strings.TrimPrefix(conf.Name, "/"), driver: host.LogConfig.Type,
		// After a start of the machine the agent may be there before Docker starts them.
		running: conf.State.Running || host.RestartPolicy.Name != "" && host.RestartPolicy.Name != "no",
		project: conf.Config.Labels["com.docker.compose.project"], service: conf.Config.Labels["com.docker.compose.service"]}
	if c.driver == "" || c.driver == "json-file" {
		c.driver, c.log = "json-file", filepath.Join(dir, conf.ID+"-json.log")
	}
	c.program = programIn(append([]string{conf.Path}, conf.Args...), c.name)
	for inside, list := range host.PortBindings {
		for _, b := range list {
			ip, err := netip.ParseAddr(b.HostIp)
			if strings.HasSuffix(inside, "/tcp") && (err != nil || !ip.IsLoopback()) {
				c.ports = append(c.ports, b.HostPort)
			}
		}
	}
	if host.NetworkMode == "host" {
		for p := range conf.Config.ExposedPorts {
			c.ports = append(c.ports, strings.TrimSuffix(p, "/tcp"))
		}
	}
	d.cache[dir] = cachedContainer{fi.ModTime(), c}
	return c, nil
}

// podmans reads the list of podman's storage, which has no ports and drivers. A container with the driver k8s-file has a log
// file. The others are taken to write to the journal, podman's default.
func (d *dockerFiles) podmans() (all []container) {
	for _, name := range []string{"containers.json", "volatile-containers.json"} {
		var list []struct {
			ID    string   `json:"id"`
			Names []string `json:"names"`
		}
		if readJSON(filepath.Join(d.podman, "overlay-containers", name), &list) != nil {
			continue
		}
		for _, p := range list {
			if len(p.Names) == 0 || !containerID.MatchString(p.ID) {
				continue
			}
			c := container{id: p.ID, name: p.Names[0], program: p.Names[0], driver: "journald", running: true}
			log := filepath.Join(d.podman, "overlay-containers", p.ID, "userdata", "ctr.log")
			if fi, err := os.Stat(log); err == nil && fi.Size() > 0 {
				c.driver, c.log = "k8s-file", log
			}
			all = append(all, c)
		}
	}
	return all
}

var containerID = regexp.MustCompile(`^[0-9a-f]{12,64}$`)

// programIn finds the mail server in a container's command.
func programIn(command []string, name string) string {
	for _, word := range command {
		if word = filepath.Base(word); tagOwner(word) >= 0 {
			return word
		}
	}
	return name
}

// What shows that a container runs a mail server, see mailContainers.
var (
	mailPorts    = []string{"25", "465", "587"}
	mailboxPorts = []string{"110", "143", "993", "995", "4190"}
	besideWords  = regexp.MustCompile(`(?i)tlspol|mta-sts|webmail|exporter|auto(discover|config)`)
	mailWords    = regexp.MustCompile(`(?i)postfix|dovecot|exim|opensmtpd|sendmail|smtp|imap|mailserver|(^|[-_])(mta|mx|mail)([-_]|$)`)
)

func (c *container) leads(ports []string) bool {
	return slices.ContainsFunc(c.ports, func(p string) bool { return slices.Contains(ports, p) })
}

// mailContainers picks the containers that run mail servers: those that publish a mail port, and those of the same compose
// project that publish a mailbox port or have a name like a mail server's. If there is such a name, another container that
// publishes the mail port may be a proxy, as Mailu has one. Its log has no lines of a mail server, so it is returned apart.
func mailContainers(all []container) (mail, proxies []container) {
	projects := map[string]bool{}
	for _, c := range all {
		if c.running && c.project != "" && c.leads(mailPorts) {
			projects[c.project] = true
		}
	}
	named := map[string]bool{}
	called := func(c container) bool {
		word := c.service
		if word == "" {
			word = c.name
		}
		return mailWords.MatchString(word) && !besideWords.MatchString(word)
	}
	for _, c := range all {
		if c.running && projects[c.project] && called(c) {
			named[c.project] = true
		}
	}
	for _, c := range all {
		switch {
		case !c.running:
		case projects[c.project] && called(c):
			mail = append(mail, c)
		case c.leads(mailPorts) && named[c.project]:
			proxies = append(proxies, c)
		case c.leads(mailPorts), projects[c.project] && c.leads(mailboxPorts) && !named[c.project]:
			mail = append(mail, c)
		}
	}
	slices.SortFunc(mail, func(a, b container) int { return strings.Compare(a.name, b.name) })
	return mail, proxies
}

// gone says whether an input is the log of a Docker container that was removed.
func (d *dockerFiles) gone(id string) bool {
	path, ok := strings.CutPrefix(id, "file:")
	if !ok || !strings.HasSuffix(path, "-json.log") {
		return false
	}
	dir := filepath.Dir(path)
	if !slices.ContainsFunc(d.roots, func(root string) bool { return filepath.Dir(dir) == filepath.Join(root, "containers") }) {
		return false
	}
	_, err := os.Stat(dir)
	return errors.Is(err, fs.ErrNotExist)
}
