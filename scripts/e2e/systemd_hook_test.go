//go:build linux

package e2e

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// specialLogin is a login name that a command, a shell or systemd would interpret if a hook passed it carelessly.
const specialLogin = `-rf $HOME "%n`

// The scripts of TestSystemdRunsOnlyConfiguredHooksAsRoot. Its hooks create their files in /srv.
const (
	// systemdRunHook leaves the sandbox with systemd-run, and creates a file whose name is specialLogin.
	systemdRunHook = "#!/bin/sh\nset -- '" + specialLogin + "'\n" +
		`exec systemd-run --quiet --collect --setenv=LOGIN="$1" --property=WorkingDirectory=/srv ` +
		`-- /usr/bin/touch -- '${LOGIN}'` + "\n"

	// recordingHook writes its user ID, its arguments and the node's name to the file "as". It leaves a process in the
	// background, which creates the file "later" once the file "checked" exists.
	recordingHook = `#!/bin/sh
id -u >/srv/as
echo "$# $1 $2 $MXSHIELD_NODE" >>/srv/as
(sleep 2; until [ -e /srv/checked ]; do sleep 0.1; done; touch /srv/later) >/dev/null 2>&1 &
`

	// touchHook creates the empty file "ran".
	touchHook = "#!/bin/sh\ntouch /srv/ran\n"

	// showHookFilesScript prints the contents of the files that a hook has created, and then their names.
	showHookFilesScript = "cd /srv && cat ./* && ls"

	// breakConfigScript gives the hook back to root, and restarts the agent with a config that has a syntax error.
	breakConfigScript = `chown 0 /usr/local/bin/hook
echo 'block: {for: 5h' >/etc/mxshield/mxshield.yaml
systemctl restart mxshield-agent`
)

// TestSystemdRunsOnlyConfiguredHooksAsRoot checks that hooks work, including those that need root privileges and leave
// the sandbox with systemd-run. The agent may run only the programs named in the root-owned config, even while that
// config is invalid.
func TestSystemdRunsOnlyConfiguredHooksAsRoot(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	m := bootMachine(t, "notify: {command: /usr/local/bin/hook}\n", nil)
	installHook := func(text string) {
		t.Helper()
		m.run("sh", "-ec", "rm -rf /srv; mkdir /srv")
		m.writeFile("/usr/local/bin/hook", "755", text)
	}
	created := func() string { return m.run("sh", "-c", showHookFilesScript) }

	// A hook leaves the sandbox, and passes on a login name with special characters.
	installHook(systemdRunHook)
	m.run(ctlPath, "notify", "test")
	m.eventually("systemd has run the program", func() bool { return m.run("ls", "/srv") == specialLogin })

	// A hook runs as root, and can leave a process in the background.
	installHook(recordingHook)
	m.run(ctlPath, "notify", "test")
	const wantRecord = "0\n" + // root
		"4 test report vm\n" + // the number of arguments, the first two, and the node
		"as" // the only file so far
	if got := created(); got != wantRecord {
		t.Errorf("the hook recorded the user and the arguments %q, want %q", got, wantRecord)
	}
	m.run("touch", "/srv/checked")
	m.eventually("the hook's background process has finished", func() bool {
		return strings.HasSuffix(created(), "later")
	})

	// The root helper runs no other program.
	const otherProgram = `{"program": "/usr/bin/touch", "args": ["/srv/taken"]}`
	out, err := m.callHookSocket("mxshield-agent", otherProgram)
	if err != nil {
		t.Errorf("the agent's user cannot use the hook socket: %v", err)
	}
	expectContains(t, "the reply to a request for another program", out, "is not a configured hook")

	// No other user can connect to it.
	out, err = m.callHookSocket(nobodyID, otherProgram)
	if err == nil {
		t.Error("another user's request to the hook socket succeeded, want an error")
	}
	expectContains(t, "the output of another user's request", out, "cannot connect: Permission denied")

	// It rejects a hook that another user can change.
	m.run("chown", nobodyID, "/usr/local/bin/hook")
	m.expectFailure("is owned by UID "+nobodyID, ctlPath, "notify", "test")

	// The hook still runs while the config is invalid.
	installHook(touchHook)
	m.run("sh", "-ec", breakConfigScript)
	m.run(ctlPath, "notify", "test")
	if got, want := created(), "ran"; got != want {
		t.Errorf("with an invalid config, the hook created %q, want %q", got, want)
	}
}

// perlHookClient sends its argument to the socket of the root helper, and prints the reply.
const perlHookClient = `$s = IO::Socket::UNIX->new("/run/mxshield-hook.sock") or die "cannot connect: $!"; ` +
	`print $s $ARGV[0]; $s->shutdown(1); print <$s>`

// callHookSocket sends a request to the root helper as the given user. The output is the reply or the client's error
// message. Check that rather than the text of err, which quotes the client's source code.
func (m *systemdMachine) callHookSocket(user, request string) (output string, err error) {
	out, err := m.systemd.Run("setpriv", "--reuid", user, "--clear-groups",
		"perl", "-MIO::Socket::UNIX", "-e", perlHookClient, request)
	return string(out), err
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
	list := m.run(ctlPath, "cluster", "key", "list", "-o", "json")
	mustSucceed(t, json.Unmarshal([]byte(list), &keys))
	if len(keys.Keys) != 2 {
		t.Fatalf("the keys are %+v, want two", keys)
	}
	oldKey, newKey := keys.Keys[0], keys.Keys[1]
	m.run(ctlPath, "cluster", "key", "use", newKey.ID)
	m.run(ctlPath, "cluster", "key", "remove", "--force", oldKey.ID)

	if got, want := m.run("cat", path), m.run("cat", "/run/next.key"); got != want {
		t.Error("the key file does not contain just the new key")
	}
	if got := m.run("stat", "-c", "%U:%G %a", path); got != "root:root 600" {
		t.Errorf("the key file has the owner and mode %s, want root:root 600", got)
	}
}
