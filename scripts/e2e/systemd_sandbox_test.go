//go:build linux

package e2e

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// postconfWrapper returns a shell script that runs the postconf binary under root with the machine's /etc/postfix.
// It uses the dynamic loader of root, because the machine's own works only with the machine's C library.
func postconfWrapper(root string) string {
	return "#!/bin/sh\ncd " + root + `/usr/lib/*-linux-gnu && exec ./ld-linux*.so.? --library-path .:../postfix ../../sbin/postconf -c /etc/postfix "$@"` + "\n"
}

// TestSystemdSandboxHidesSecrets checks that the agent can read what it needs, including Postfix's settings, but not
// private keys or password hashes. Members of the mxshield group can use its sockets without permission to read the
// config.
func TestSystemdSandboxHidesSecrets(t *testing.T) {
	postfixRoot := requireRootFS(t, lab.KindPostfix)
	const secret, private, sasl = "/etc/shadow", "/etc/letsencrypt/live/mx/privkey.pem", "/etc/postfix/sasl_passwd"
	m := bootMachine(t, "socket: /run/mxshield/for/members/sock\n", nil)
	write := func(path, mode, text string) {
		t.Helper()
		m.run("sh", "-ec", `mkdir -p "$(dirname "$1")"; printf %s "$3" >"$1"; chmod "$2" "$1"`, "sh", path, mode, text)
	}
	for _, path := range []string{secret, private, sasl} {
		write(path, "600", "secret")
	}
	write("/etc/postfix/main.cf", "644", "mynetworks = 198.51.100.0/24\nsmtp_sasl_password_maps = hash:"+sasl+"\n")
	write("/usr/sbin/postconf", "755", postconfWrapper(postfixRoot))
	m.run("sh", "-ec", "getent group mxshield || groupadd --system mxshield; chgrp -R mxshield /etc/mxshield; chmod 750 /etc/mxshield; chmod 600 /etc/mxshield/mxshield.yaml")
	m.run("systemctl", "restart", "mxshield-agent")

	member := []string{"setpriv", "--reuid=65534", "--regid=65534", "--groups=" + strings.Split(m.run("getent", "group", "mxshield"), ":")[2]}
	ctl := []string{ctlPath, "--socket", "/run/mxshield/for/members/sock", "-o", "json", "status"}
	var s control.Status
	m.eventually("a member of the group can query the agent, and Postfix's mynetworks are known", func() bool {
		out, err := m.systemd.Run(slices.Concat(member, ctl)...)
		return err == nil && json.Unmarshal(out, &s) == nil && slices.Contains(s.Never, block.Never{Prefix: netip.MustParsePrefix("198.51.100.0/24"), Rule: "Postfix mynetworks"})
	})
	if _, err := m.systemd.Run(append([]string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}, ctl...)...); err == nil {
		t.Error("a user outside the group can query the agent")
	}
	for _, path := range []string{secret, private, sasl} {
		if out, _ := m.systemd.Run("nsenter", "--mount", "--target", m.unitProperty("MainPID"), "cat", path); strings.Contains(string(out), "secret") {
			t.Errorf("the agent can read %s", path)
		}
	}
	for path, want := range map[string]string{"/var/lib/mxshield": "750", "/var/lib/mxshield/state.db": "600", "/run/mxshield": "755"} {
		if got := m.run("stat", "-c", "%a", path); got != want {
			t.Errorf("%s has mode %s, not %s", path, got, want)
		}
	}
}
