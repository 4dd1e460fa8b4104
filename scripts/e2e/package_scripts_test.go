//go:build linux

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

const (
	installedConfig = "/etc/mxshield/mxshield.yaml"
	installedAction = "/etc/fail2ban/action.d/mxshield.conf"
	actionOverride  = "/etc/fail2ban/action.d/mxshield.d/uninstalled.local"
	localFiles      = "/usr/local/sbin/mxshield-agent /usr/local/lib/systemd/system/mxshield-agent.service"
)

// These shell commands put a system into the state in which a maintainer script runs.
const (
	// `make install` has run.
	withSourceInstall = "mkdir -p /usr/local/sbin /usr/local/lib/systemd/system; touch " + localFiles + "\n"
	// The system has an SELinux policy.
	withSELinux = "mkdir -p /etc/selinux/targeted/policy; touch /etc/selinux/targeted/policy/policy.33\n"
	// The agent has a config, and its state directory records that the filter is off.
	withState = "mkdir -p /var/lib/mxshield /etc/mxshield; touch /var/lib/mxshield/off " + installedConfig + "\n"

	// The operator has linked a unit of their own, whose drop-in names the program in /usr/local.
	withCustomUnit = `mkdir -p /etc/systemd/system/mxshield-agent.service.d /usr/local/etc
		touch /usr/local/etc/mxshield-agent.service
		ln -s /usr/local/etc/mxshield-agent.service /etc/systemd/system/
		echo ExecStart=/usr/local/sbin/mxshield-agent --x >/etc/systemd/system/mxshield-agent.service.d/x.conf`

	// The operator has written a fail2ban action, which consists of the word "mine".
	withCustomAction = "mkdir -p /etc/fail2ban/action.d; echo mine >" + installedAction + "\n"
	// The package ships a new version of the action, which ends with the comment "new".
	withNewAction = "mkdir -p /usr/share/mxshield/fail2ban /etc/fail2ban/action.d; " +
		"{ cat ../package/fail2ban/mxshield.conf; echo '# new'; } >/usr/share/mxshield/fail2ban/mxshield.conf\n"
	// In addition, an earlier package has installed its version.
	withOldAction = withNewAction + "(. ../package/common.sh; install_action '' ../package/fail2ban/mxshield.conf)\n"
	// In addition, the operator has changed its timeout to 60s.
	withEditedAction = withOldAction + "sed -i s/10s/60s/ " + installedAction + "\n"
	// In addition to withOldAction, a jail uses the action.
	withJail = "printf '[sshd]\\nbanaction = mxshield\\n' >/etc/fail2ban/jail.local\n"
	// The action has been disabled, and fail2ban is running. Its client appends its arguments to /run/fail2ban-client.
	withDisabledAction = withOldAction + withJail + `(. ../package/common.sh; remove_action '')
		printf '#!/bin/sh\necho "$*" >>/run/fail2ban-client\n' >"$0/fail2ban-client"
		chmod +x "$0/fail2ban-client"
		`

	// The agent rejects its config.
	withInvalidConfig = `printf '#!/bin/sh\n[ "$*" != "check --config-only" ] || { echo bad key; exit 2; }\n' \
		>"$0/mxshield-agent"
		`
)

// actionIsDisabled is a check that the action's file is kept, and that its ban command is overridden.
const actionIsDisabled = "[ -e " + installedAction + " ]; grep -qx 'actionban =' " + actionOverride + "\n"

// withStatus returns the commands for a system with systemd, whose agent reports one JSON field as its status.
func withStatus(field string) string {
	return `mkdir -p /run/systemd/system
		printf '{\n  %s\n}\n' '` + field + `' >/run/status
		printf '#!/bin/sh\ncat /run/status\n' >"$0/mxshieldctl"`
}

// A maintainerScriptTest runs one maintainer script on a prepared system.
type maintainerScriptTest struct {
	name   string
	before string // shell commands that prepare the system
	call   string // the script and its argument
	after  string // shell commands that must succeed afterwards
}

// maintainerScriptTests run with stubs of mxshieldctl and semodule. Each stub writes its arguments to a file of its
// name in /run, and fails if /run/busy exists.
var maintainerScriptTests = []maintainerScriptTest{
	{
		name:   "over make install without systemd",
		before: withSourceInstall,
		call:   "postinstall configure",
		after:  "for f in " + localFiles + "; do [ ! -e $f ]; done",
	},
	{
		name:   "a custom unit",
		before: withSourceInstall + withCustomUnit,
		call:   "postinstall configure",
		after: `[ -e /etc/systemd/system/mxshield-agent.service ]
			grep -q =/usr/sbin/mxshield-agent /etc/systemd/system/mxshield-agent.service.d/x.conf`,
	},
	{
		name:   "a config that cannot be written",
		before: "touch /etc/mxshield",
		call:   "postinstall configure",
		after:  "[ -f /etc/mxshield ]",
	},

	// The last line of a first installation.
	{
		name:   "an enforcing agent",
		before: withStatus(`"dry_run": false`),
		call:   "postinstall configure >/run/output",
		after:  "grep -qF 'is running. Next' /run/output",
	},
	{
		name:   "a dry run",
		before: withStatus(`"dry_run": true`),
		call:   "postinstall configure >/run/output",
		after:  "grep -qF 'is running as a dry run' /run/output",
	},
	{
		name:   "filtering is off",
		before: withStatus(`"off": {}`),
		call:   "postinstall configure >/run/output",
		after:  "grep -qF 'filtering is off' /run/output",
	},
	{
		name:   "a dry run without a usable config",
		before: withStatus(`"dry_run": true, "frozen": true`),
		call:   "postinstall configure >/run/output",
		after:  "grep -qF 'detects no attacks' /run/output",
	},

	// The check of the config.
	{
		name:   "an invalid config without systemd",
		before: withInvalidConfig,
		call:   "postinstall configure 0.14.0-1 >/run/output 2>&1",
		after:  "grep -q 'bad key' /run/output; grep -q 'THE CONFIG IS INVALID' /run/output",
	},
	{
		name:   "an invalid config with systemd",
		before: withInvalidConfig + "mkdir -p /run/systemd/system",
		call:   "postinstall 2 >/run/output 2>&1",
		after:  "grep -q 'bad key' /run/output; grep -q 'THE CONFIG IS INVALID' /run/output",
	},
	{
		name:  "a valid config",
		call:  "postinstall configure 0.14.0-1 >/run/output 2>&1",
		after: "! grep INVALID /run/output",
	},

	// The fail2ban action.
	{
		name:   "a custom fail2ban action",
		before: withCustomAction,
		call:   "postinstall configure",
		after:  "grep -qx mine " + installedAction,
	},
	{
		name:   "remove keeps a custom action",
		before: withCustomAction,
		call:   "postremove remove",
		after:  "grep -qx mine " + installedAction,
	},
	{
		name:   "an unmodified action",
		before: withOldAction,
		call:   "postinstall configure",
		after:  "grep -q new " + installedAction,
	},
	{
		name:   "an action with changes",
		before: withEditedAction,
		call:   "postinstall configure",
		after:  "grep -q 60s " + installedAction,
	},
	{
		name:   "remove the action of the package",
		before: withOldAction,
		call:   "postremove remove",
		after:  "[ ! -e /etc/fail2ban ]",
	},
	{
		name:   "remove keeps a modified action",
		before: withEditedAction,
		call:   "postremove remove",
		after:  "grep -q 60s " + installedAction,
	},
	{
		name:   "purge deletes a modified action",
		before: withEditedAction,
		call:   "postremove purge",
		after:  "[ ! -e /etc/fail2ban ]",
	},

	// A fail2ban action that is still in use.
	{
		name:   "remove disables an action in use",
		before: withOldAction + withJail,
		call:   "postremove remove",
		after:  actionIsDisabled,
	},
	{
		name:   "rpm disables an action in use",
		before: withOldAction + withJail,
		call:   "postremove 0",
		after:  actionIsDisabled,
	},
	{
		name:   "purge disables a modified action in use",
		before: withEditedAction + withJail,
		call:   "postremove purge",
		after:  actionIsDisabled,
	},
	{
		name:   "purge does not disable a custom action",
		before: withCustomAction + withJail,
		call:   "postremove purge",
		after:  "grep -qx mine " + installedAction + "; [ ! -e " + actionOverride + " ]",
	},
	{
		name:   "an upgrade by dpkg does not disable the action",
		before: withOldAction + withJail,
		call:   "postremove upgrade",
		after:  "[ -e " + installedAction + " ]; [ ! -e " + actionOverride + " ]",
	},
	{
		name:   "an upgrade by rpm does not disable the action",
		before: withOldAction + withJail,
		call:   "postremove 1",
		after:  "[ -e " + installedAction + " ]; [ ! -e " + actionOverride + " ]",
	},
	{
		name:   "remove leaves the action to make install",
		before: withSourceInstall + withOldAction + withJail,
		call:   "postremove remove",
		after:  "[ -e " + installedAction + " ]; [ ! -e " + actionOverride + " ]",
	},
	{
		name:   "a comment is no use of the action",
		before: withOldAction + "printf '# mxshield\\n  ; mxshield\\n' >/etc/fail2ban/jail.local",
		call:   "postremove remove",
		after:  "[ ! -e /etc/fail2ban/action.d ]",
	},
	{
		name:   "purge deletes a disabled action that is no longer used",
		before: withDisabledAction + "rm /etc/fail2ban/jail.local",
		call:   "postremove purge",
		after:  "[ ! -e /etc/fail2ban ]",
	},
	{
		name:   "a reinstallation enables a modified action",
		before: withDisabledAction + "sed -i s/10s/60s/ " + installedAction,
		call:   "postinstall configure",
		after:  "[ ! -e " + actionOverride + " ]; grep -qx reload /run/fail2ban-client",
	},
	{
		name: "remove names the files that rely on mxshield",
		before: withOldAction + withJail +
			"mkdir /etc/fail2ban/jail.d; echo 'enabled = false' >/etc/fail2ban/jail.d/mxshield.local",
		call:  "preremove remove 2>/run/output",
		after: "grep -F /jail.local /run/output; grep -F /jail.d/mxshield.local /run/output",
	},

	// SELinux. The argument from rpm is the number of versions that will be installed afterwards.
	{
		name:   "with an SELinux policy",
		before: withSELinux,
		call:   "postinstall 1",
		after:  "grep -qx -e '-i /usr/share/mxshield/mxshield.cil' /run/semodule",
	},
	{
		name:  "without an SELinux policy",
		call:  "postinstall 1",
		after: "[ ! -e /run/semodule ]",
	},
	{
		name:   "semodule fails",
		before: withSELinux + "touch /run/busy",
		call:   "postinstall 1",
		after:  "[ -e /run/semodule ]",
	},
	{
		name:   "remove the SELinux module",
		before: withSELinux,
		call:   "postremove 0",
		after:  "grep -qx -e '-r mxshield' /run/semodule",
	},
	{
		name:   "an upgrade keeps the SELinux module",
		before: withSELinux,
		call:   "postremove 1",
		after:  "[ ! -e /run/semodule ]",
	},

	// The filter and the state.
	{
		name:   "remove",
		before: withState,
		call:   "preremove remove",
		after:  "[ ! -e /var/lib/mxshield/off ]; grep -qx 'off --purge' /run/mxshieldctl",
	},
	{
		name:   "remove, with other pins",
		before: withState + `echo "pins: '/sys/fs/bpf/my pins' # here" >` + installedConfig,
		call:   "preremove remove",
		after:  "grep -qx 'off --purge --pins /sys/fs/bpf/my pins' /run/mxshieldctl",
	},
	{
		name:   "remove while an agent holds the filter",
		before: withState + "touch /run/busy",
		call:   "preremove remove",
		after:  "[ -e /var/lib/mxshield/off ]",
	},
	{
		name:   "purge",
		before: withState,
		call:   "postremove purge",
		after:  "[ ! -e /var/lib/mxshield ]; [ ! -e /etc/mxshield ]",
	},
	{
		name:   "purge with the state on a separate file system",
		before: "mkdir /var/lib/mxshield; mount -t tmpfs none /var/lib/mxshield\n" + withState,
		call:   "postremove purge",
		after:  "[ ! -e /var/lib/mxshield/off ]; [ ! -e /etc/mxshield ]",
	},
}

// maintainerScriptFrame is the format of the shell script for one test. It hides the system's directories, prepares
// the system, runs the maintainer script in the directory $0 with an argument, and traces the checks.
const maintainerScriptFrame = `for d in /etc /run /usr/local /usr/share /var/lib; do mount -t tmpfs none $d; done
%s
sh "$0/script" %s || { echo "the script ends with $?"; exit 1; }
set -x
%s`

// TestMaintainerScriptsHandleUnusualSystems runs the package's maintainer scripts on systems in unusual states. No
// script may fail, because that would abort dpkg. The scripts run in their own mount namespace with empty /etc, /run,
// /usr/local, /usr/share and /var/lib. All programs that could affect anything outside it are stubs.
func TestMaintainerScriptsHandleUnusualSystems(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	for _, tt := range maintainerScriptTests {
		t.Run(tt.name, tt.run)
	}
}

func (tt maintainerScriptTest) run(t *testing.T) {
	script, arg, _ := strings.Cut(tt.call, " ")
	dir := writeScriptAndStubs(t, script)

	commands := fmt.Sprintf(maintainerScriptFrame, tt.before, arg, tt.after)
	cmd := exec.Command("unshare", "--mount", "sh", "-ec", commands, dir)
	cmd.Env = []string{"PATH=" + dir + ":/usr/sbin:/usr/bin:/sbin:/bin"}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%s, or a check after it, failed: %v\n%s", tt.call, err, out)
	}
}

// TestPurgeFindsEachUseOfAction checks each way in which fail2ban's config can name the action.
func TestPurgeFindsEachUseOfAction(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	for _, tt := range []struct{ name, file, text string }{
		{"action", "jail.local", "[sshd]\naction = mxshield"},
		{"default", "jail.conf", "[DEFAULT]\nbanaction_allports=mxshield"},
		{"continuation line", "jail.d/ssh.conf", "[sshd]\naction = %(action_)s\n\tmxshield"},
		{"after a quoted hash sign", "jail.d/ssh.local", `action = chat[room="#ops"] mxshield[port=25]`},
		{"another action", "action.d/both.conf", "[INCLUDES]\nbefore = mxshield.conf"},
		{"local settings", "action.d/mxshield.local", "[Init]\nmxshieldctl = mxshieldctl --timeout 1m"},
	} {
		// The file is a symbolic link, as some configuration management creates them.
		const format = "mkdir /etc/fail2ban/jail.d; echo '%s' >/run/file; ln -s /run/file /etc/fail2ban/%s"
		test := maintainerScriptTest{
			before: withOldAction + fmt.Sprintf(format, tt.text, tt.file),
			call:   "postremove purge",
			after:  actionIsDisabled,
		}
		t.Run(tt.name, test.run)
	}
}

// writeScriptAndStubs returns a directory with a maintainer script, named "script", and stubs of the programs that it
// may run. The stubs of mxshieldctl and semodule write their arguments to a file in /run, and fail if /run/busy exists.
func writeScriptAndStubs(t *testing.T, script string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	write := func(name, text string) {
		t.Helper()
		mustSucceed(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755))
	}

	write("script", readFile(t, "../package/common.sh")+readFile(t, "../package/"+script+".sh"))
	for _, name := range []string{
		"systemctl", "deb-systemd-helper", "deb-systemd-invoke", "start-stop-daemon",
		"groupadd", "groupdel", "useradd", "userdel", "mxshield-agent",
	} {
		write(name, "#!/bin/sh\n")
	}
	write("ischroot", "#!/bin/sh\nexit 1\n")
	for _, name := range []string{"mxshieldctl", "semodule"} {
		write(name, "#!/bin/sh\necho \"$*\" >/run/"+name+"\n[ ! -e /run/busy ]\n")
	}
	return dir
}
