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
	installHook := func(text string) {
		t.Helper()
		m.run("sh", "-ec", "rm -rf /srv; mkdir /srv")
		m.writeFile("/usr/local/bin/hook", "755", text)
	}
	// The hooks create files in /srv. This returns their contents, and then their names.
	created := func() string { return m.run("sh", "-c", "cd /srv && cat ./* && ls") }

	// A hook leaves the sandbox, and passes on a login name with special characters.
	const login = `-rf $HOME "%n`
	installHook("#!/bin/sh\nset -- '" + login + "'\n" +
		`exec systemd-run --quiet --collect --setenv=LOGIN="$1" --property=WorkingDirectory=/srv ` +
		`-- /usr/bin/touch -- '${LOGIN}'` + "\n")
	m.run(ctlPath, "notify", "test")
	m.eventually("systemd has run the program", func() bool { return created() == login })

	// A hook runs as root, and can leave a process in the background.
	installHook(`#!/bin/sh
id -u >/srv/as
echo "$# $1 $2 $MXSHIELD_NODE" >>/srv/as
(sleep 2; touch /srv/later) >/dev/null 2>&1 &
`)
	m.run(ctlPath, "notify", "test")
	if got, want := created(), "0\n4 test report vm\nas"; got != want {
		t.Errorf("the hook recorded the user and the arguments %q, want %q", got, want)
	}
	m.eventually("the hook's background process has finished", func() bool {
		return strings.HasSuffix(created(), "later")
	})

	// The helper runs no other program, serves no other user, and rejects a hook that others can change.
	const otherProgram = `{"program": "/usr/bin/touch", "args": ["/srv/taken"]}`
	reply := m.callHookSocket("mxshield-agent", otherProgram)
	expectContains(t, "the reply to a request for another program", reply, "is not a configured hook")
	reply = m.callHookSocket("65534", otherProgram)
	expectContains(t, "the result of another user's request", reply, "cannot connect")
	m.run("sh", "-ec", "chown 65534 /usr/local/bin/hook")
	m.expectFailure("is owned by UID 65534", ctlPath, "notify", "test")

	// The hook still runs while the config is invalid.
	installHook("#!/bin/sh\ntouch /srv/ran\n")
	m.run("sh", "-ec", `chown 0 /usr/local/bin/hook
		echo 'block: {for: 5h' >/etc/mxshield/mxshield.yaml
		systemctl restart mxshield-agent`)
	m.run(ctlPath, "notify", "test")
	if got, want := created(), "ran"; got != want {
		t.Errorf("with an invalid config, the hook created %q, want %q", got, want)
	}
}

// callHookSocket sends a request to the root helper as the given user, and returns the reply or the error.
func (m *systemdMachine) callHookSocket(user, request string) string {
	const client = `$s = IO::Socket::UNIX->new("/run/mxshield-hook.sock") or die "cannot connect: $!"; ` +
		`print $s $ARGV[0]; $s->shutdown(1); print <$s>`
	out, err := m.systemd.Run("setpriv", "--reuid", user, "--clear-groups",
		"perl", "-MIO::Socket::UNIX", "-e", client, request)
	if err != nil {
		return err.Error()
	}
	return string(out)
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

	// The agent starts without its key, and finds it later.
	m.eventually("the agent runs without its key, and warns", func() bool {
		s, _ := m.status()
		warnings := strings.Join(s.Warnings, "\n")
		return len(s.Interfaces) > 0 && strings.Contains(warnings, "copy the key file from an existing node")
	})
	m.run(ctlPath, "cluster", "key", "new", path)
	m.run(ctlPath, "cluster", "key", "new", "/run/next.key")
	m.eventually("the agent joins without a restart", joined)
	m.run("systemctl", "restart", "mxshield-agent")
	m.eventually("the agent joins again", joined)

	// Rotate the key.
	m.run(ctlPath, "cluster", "key", "add", "/run/next.key")
	var keys control.Keys
	mustSucceed(t, json.Unmarshal([]byte(m.run(ctlPath, "cluster", "key", "list", "-o", "json")), &keys))
	if len(keys.Keys) != 2 {
		t.Fatalf("the keys are %+v, want two", keys)
	}
	m.run(ctlPath, "cluster", "key", "use", keys.Keys[1].ID)
	m.run(ctlPath, "cluster", "key", "remove", "--force", keys.Keys[0].ID)

	if got, want := m.run("cat", path), m.run("cat", "/run/next.key"); got != want {
		t.Error("the key file does not contain just the new key")
	}
	if got := m.run("stat", "-c", "%U:%G %a", path); got != "root:root 600" {
		t.Errorf("the key file has the owner and mode %s, want root:root 600", got)
	}
}
