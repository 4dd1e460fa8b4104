package discover

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/logs/docker"
	"github.com/mxshield/mxshield/agent/logs/logtest"
)

// Of the containers on a host, those are selected that publish a mail port or are mail services of a Compose project.
// Unrelated containers, a server on loopback, a proxy and a container with an unreadable log driver are not.
func TestDiscoverSelectsMailContainers(t *testing.T) {
	d := &logtest.DockerHost{T: t, Root: t.TempDir()}

	// service and ports return the parts of Docker's state files that name a Compose service and its published ports.
	service := func(project, name string) string {
		return fmt.Sprintf(`,"Config":{"ExposedPorts":{"25/tcp":{}},`+
			`"Labels":{"com.docker.compose.project":%q,"com.docker.compose.service":%q}}`, project, name)
	}
	ports := func(list string) string {
		return `"LogConfig":{"Type":"json-file"},"NetworkMode":"x","PortBindings":{` + list + `}`
	}
	smtp := `"25/tcp":[{"HostIp":"","HostPort":"25"}]`
	imap := `"143/tcp":[{"HostIp":"","HostPort":"143"}]`

	d.CreateContainer("01", "mailcow-postfix-1", service("mailcow", "postfix-mailcow"), ports(smtp))
	d.CreateContainer("02", "mailcow-dovecot-1", service("mailcow", "dovecot-mailcow"), ports(imap))
	d.CreateContainer("03", "mailcow-unbound-1", service("mailcow", "unbound-mailcow"), ports(""))
	d.CreateContainer("04", "mailu-front-1", service("mailu", "front"), ports(smtp+","+imap))
	d.CreateContainer("05", "mailu-smtp-1", service("mailu", "smtp"), ports(""))
	d.CreateContainer("06", "mailu-webmail-1", service("mailu", "webmail"), ports(""))
	d.CreateContainer("07", "dms", "", ports(`"25/tcp":[{"HostIp":"192.0.2.1","HostPort":"25"}]`))
	d.CreateContainer("08", "inner", "", ports(`"25/tcp":[{"HostIp":"127.0.0.1","HostPort":"25"}]`))
	d.CreateContainer("09", "web", "", ports(`"80/tcp":[{"HostIp":"","HostPort":"80"}]`))
	d.CreateContainer("10", "hostnet", service("", ""), `"LogConfig":{"Type":"json-file"},"NetworkMode":"host"`)
	d.CreateContainer("11", "local", "", `"LogConfig":{"Type":"local"},"PortBindings":{`+smtp+`}`)
	d.CreateContainer("12", "st-haproxy-1", service("st", "haproxy"), ports(smtp))
	d.CreateContainer("13", "st-stalwart-1", service("st", "stalwart"), ports(""))

	h := newMailHost(t)
	h.opts.Root = d.Root
	found := h.wantDiscovered([]wantLog{
		{"docker:dms", "publishes port 25"},
		{"docker:hostnet", "port 25"},
		{"docker:mailcow-dovecot-1", "mailcow"},
		{"docker:mailcow-postfix-1", anyReason},
		{"docker:mailu-front-1", "port"},
		{"docker:mailu-smtp-1", "mailu"},
		{"docker:st-stalwart-1", anyReason},
	}, skipped("docker:st-haproxy-1", "assumed to be a proxy"))
	if len(found.Warnings) != 1 || !strings.Contains(found.Warnings[0], `driver "local"`) {
		t.Errorf("Warnings = %q, want one about the driver \"local\"", found.Warnings)
	}

	// A corrupt state file is reported and does not hide the other containers.
	dovecotState := filepath.Join(d.Root, "var/lib/docker/containers/02/config.v2.json")
	must(t, os.WriteFile(dovecotState, []byte("{"), 0o600))
	all, err := docker.List(d.Root)
	if err == nil || !strings.Contains(err.Error(), "config.v2.json") {
		t.Errorf("List returned the error %v, want one that names config.v2.json", err)
	}
	isCorrupt := func(c docker.Container) bool { return c.Name == "mailcow-dovecot-1" }
	if len(all) != 12 || slices.ContainsFunc(all, isCorrupt) {
		t.Errorf("List returned %+v, want the 12 other containers", all)
	}
}
