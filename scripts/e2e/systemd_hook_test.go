//go:build linux

package e2e

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestSystemdRunsOnlyConfiguredHooksAsRoot checks that hooks written according to the 0.2.0 manual still work,
// including those that need root privileges and leave the sandbox with systemd-run. The agent may run only the programs
// named in the root-owned config, even while that config is invalid.
func TestSystemdRunsOnlyConfiguredHooksAsRoot(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	m := bootMachine(t, "notify: {command: /usr/local/bin/hook}\n", nil)
	const login = `-rf $HOME "%n`
	const hook = "#!/bin/sh\nset -- '" + login + "'\n" +
		`exec systemd-run --quiet --collect --setenv=LOGIN="$1" --property=WorkingDirectory=/srv -- /usr/bin/touch -- '${LOGIN}'` + "\n"
	program := func(text string) {
		t.Helper()
		m.run("sh", "-ec", `rm -rf /srv; mkdir -p /srv /usr/local/bin; printf %s "$1" >/usr/local/bin/hook; chmod 755 /usr/local/bin/hook`, "sh", text)
	}
	made := func() string { return m.run("sh", "-c", "cd /srv && cat ./* && ls") }
	program(hook)
	m.run(ctlPath, "notify", "test")
	m.eventually("systemd has run the program", func() bool { return made() == login })

	program("#!/bin/sh\nid -u >/srv/as\necho \"$# $1 $2 $MXSHIELD_NODE\" >>/srv/as\n(sleep 2; touch /srv/later) >/dev/null 2>&1 &\n")
	m.run(ctlPath, "notify", "test")
	if got := made(); got != "0\n4 test report vm\nas" {
		t.Errorf("a program that needs root: %q", got)
	}
	m.eventually("the hook's background process has finished", func() bool {
		return strings.HasSuffix(made(), "later")
	})

	const sendRequest = `$s = IO::Socket::UNIX->new("/run/mxshield-hook.sock") or die "no way in: $!"; print $s $ARGV[0]; $s->shutdown(1); print <$s>`
	as := func(user, call string) string {
		out, err := m.systemd.Run("setpriv", "--reuid", user, "--clear-groups", "perl", "-MIO::Socket::UNIX", "-e", sendRequest, call)
		if err != nil {
			return err.Error()
		}
		return string(out)
	}
	const other = `{"program": "/usr/bin/touch", "args": ["/srv/taken"]}`
	if got := as("mxshield-agent", other); !strings.Contains(got, "is not a configured hook") {
		t.Errorf("the agent can run an arbitrary program: %s", got)
	}
	if got := as("65534", other); !strings.Contains(got, "no way in") {
		t.Errorf("any user can use the hook socket: %s", got)
	}
	m.run("sh", "-ec", "chown 65534 /usr/local/bin/hook")
	if out, err := m.systemd.Run(ctlPath, "notify", "test"); err == nil || !strings.Contains(err.Error(), "is owned by UID 65534") {
		t.Errorf("a program that others can change: %s, %v", out, err)
	}

	program("#!/bin/sh\ntouch /srv/in-need\n")
	m.run("sh", "-ec", "chown 0 /usr/local/bin/hook; echo 'block: {for: 5h' >/etc/mxshield/mxshield.yaml; systemctl restart mxshield-agent")
	m.run(ctlPath, "notify", "test")
	if got := made(); got != "in-need" {
		t.Errorf("while the config is broken: %q", got)
	}
}

// TestRootOwnedClusterKeyCanBeRotated checks that a cluster key installed as root:root 0600, as configuration
// management would do, can be used and rotated and keeps its owner.
func TestRootOwnedClusterKeyCanBeRotated(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	const path = "/etc/mxshield/cluster.key"
	m := bootMachine(t, "cluster: {name: mx1, key_file: "+path+"}\n", nil)
	joined := func() bool {
		s, ok := m.status()
		return ok && s.Cluster.Addr != ""
	}
	m.eventually("the agent runs without its key, and warns", func() bool {
		s, _ := m.status()
		return len(s.Interfaces) > 0 && strings.Contains(strings.Join(s.Warnings, "\n"), "copy the key file from an existing node")
	})
	m.run(ctlPath, "cluster", "key", "new", path)
	m.run(ctlPath, "cluster", "key", "new", "/run/next.key")
	m.eventually("the agent joins without a restart", joined)
	m.run("systemctl", "restart", "mxshield-agent")
	m.eventually("the agent joins again", joined)

	m.run(ctlPath, "cluster", "key", "add", "/run/next.key")
	var keys control.Keys
	if err := json.Unmarshal([]byte(m.run(ctlPath, "cluster", "key", "list", "-o", "json")), &keys); err != nil || len(keys.Keys) != 2 {
		t.Fatalf("%+v, %v", keys, err)
	}
	m.run(ctlPath, "cluster", "key", "use", keys.Keys[1].ID)
	m.run(ctlPath, "cluster", "key", "remove", "--force", keys.Keys[0].ID)
	if got, want := m.run("cat", path), m.run("cat", "/run/next.key"); got != want {
		t.Error("the key file does not contain just the new key")
	}
	if got := m.run("stat", "-c", "%U:%G %a", path); got != "root:root 600" {
		t.Errorf("the key file is %s", got)
	}
}
