//go:build linux

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestMaintainerScriptsHandleUnusualSystems runs the package's maintainer scripts on systems in unusual states. No
// script may fail, because that would abort dpkg. The scripts run in their own mount namespace with empty /etc, /run,
// /usr/local, /usr/share and /var/lib. All programs that could affect anything outside it are stubs.
func TestMaintainerScriptsHandleUnusualSystems(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	const (
		config      = "/etc/mxshield/mxshield.yaml"
		legacyFiles = "/usr/local/sbin/mxshield-agent /usr/local/lib/systemd/system/mxshield-agent.service"
		old         = "mkdir -p /usr/local/sbin /usr/local/lib/systemd/system; touch " + legacyFiles + "\n"
		action      = "/etc/fail2ban/action.d/mxshield.conf"
		mine        = "mkdir -p /etc/fail2ban/action.d; echo mine >" + action + "\n"
		// These snippets create the fail2ban action that the package ships, and the installed copy of an older version.
		shipped = "mkdir -p /usr/share/mxshield/fail2ban /etc/fail2ban/action.d; { cat ../package/fail2ban/mxshield.conf; echo '# new'; } >/usr/share/mxshield/fail2ban/mxshield.conf\n"
		made    = shipped + "(. ../package/common.sh; install_action '' ../package/fail2ban/mxshield.conf)\n"
		changed = made + "sed -i s/10s/60s/ " + action + "\n"
		selinux = "mkdir -p /etc/selinux/targeted/policy; touch /etc/selinux/targeted/policy/policy.33\n"
		state   = "mkdir -p /var/lib/mxshield /etc/mxshield; touch /var/lib/mxshield/off " + config + "\n"
	)
	for _, c := range []struct {
		name, before, script, arg string
		after                     string // shell commands that must succeed afterwards
	}{
		{"over 0.1.0 without systemd", old, "postinstall", "configure", "for f in " + legacyFiles + "; do [ ! -e $f ]; done"},
		{"a custom unit", old + `mkdir -p /etc/systemd/system/mxshield-agent.service.d /usr/local/etc
			touch /usr/local/etc/mxshield-agent.service
			ln -s /usr/local/etc/mxshield-agent.service /etc/systemd/system/
			echo ExecStart=/usr/local/sbin/mxshield-agent --x >/etc/systemd/system/mxshield-agent.service.d/x.conf`, "postinstall", "configure",
			`[ -e /etc/systemd/system/mxshield-agent.service ]
			grep -q =/usr/sbin/mxshield-agent /etc/systemd/system/mxshield-agent.service.d/x.conf`},
		{"a config that cannot be written", "touch /etc/mxshield", "postinstall", "configure", "[ -f /etc/mxshield ]"},
		{"a custom fail2ban action", mine, "postinstall", "configure", "grep -qx mine " + action},
		{"remove keeps a custom action", mine, "postremove", "remove", "grep -qx mine " + action},
		{"the action of 0.2.0", shipped + "cp testdata/fail2ban-0.2.0.conf " + action, "postinstall", "configure", "grep -q new " + action},
		{"an unmodified action", made, "postinstall", "configure", "grep -q new " + action},
		{"an action with changes", changed, "postinstall", "configure", "grep -q 60s " + action},
		{"an action of 0.2.0 with changes", shipped + "sed s/10s/60s/ testdata/fail2ban-0.2.0.conf >" + action, "postinstall", "configure", "grep -q 60s " + action},
		{"remove the action of the package", made, "postremove", "remove", "[ ! -e /etc/fail2ban ]"},
		{"remove keeps a modified action", changed, "postremove", "remove", "grep -q 60s " + action},
		{"purge deletes a modified action", changed, "postremove", "purge", "[ ! -e /etc/fail2ban ]"},
		{"with an SELinux policy", selinux, "postinstall", "1", "grep -qx -e '-i /usr/share/mxshield/mxshield.cil' /run/semodule"},
		{"without an SELinux policy", "", "postinstall", "1", "[ ! -e /run/semodule ]"},
		{"semodule fails", selinux + "touch /run/busy", "postinstall", "1", "[ -e /run/semodule ]"},
		{"remove the SELinux module", selinux, "postremove", "0", "grep -qx -e '-r mxshield' /run/semodule"},
		{"an upgrade keeps the SELinux module", selinux, "postremove", "1", "[ ! -e /run/semodule ]"},
		{"remove", state, "preremove", "remove", "[ ! -e /var/lib/mxshield/off ]; grep -qx 'off --purge' /run/mxshieldctl"},
		{"remove, with other pins", state + `echo "pins: '/sys/fs/bpf/my pins' # here" >` + config, "preremove", "remove",
			"grep -qx 'off --purge --pins /sys/fs/bpf/my pins' /run/mxshieldctl"},
		{"remove while an agent holds the filter", state + "touch /run/busy", "preremove", "remove", "[ -e /var/lib/mxshield/off ]"},
		{"purge", state, "postremove", "purge", "[ ! -e /var/lib/mxshield ]; [ ! -e /etc/mxshield ]"},
		{"purge with the state on a separate file system", "mkdir /var/lib/mxshield; mount -t tmpfs none /var/lib/mxshield\n" + state, "postremove", "purge",
			"[ ! -e /var/lib/mxshield/off ]; [ ! -e /etc/mxshield ]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			write := func(name, text string) {
				t.Helper()
				if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755); err != nil {
					t.Fatal(err)
				}
			}
			var script strings.Builder
			for _, part := range []string{"common", c.script} {
				b, err := os.ReadFile("../package/" + part + ".sh")
				if err != nil {
					t.Fatal(err)
				}
				script.Write(b)
			}
			write("script", script.String())
			for _, name := range []string{"systemctl", "deb-systemd-helper", "deb-systemd-invoke", "start-stop-daemon", "groupadd", "groupdel", "useradd", "userdel"} {
				write(name, "#!/bin/sh\n")
			}
			write("ischroot", "#!/bin/sh\nexit 1\n")
			for _, name := range []string{"mxshieldctl", "semodule"} {
				write(name, "#!/bin/sh\necho \"$*\" >/run/"+name+"\n[ ! -e /run/busy ]\n")
			}
			cmd := exec.Command("unshare", "--mount", "sh", "-ec", `for d in /etc /run /usr/local /usr/share /var/lib; do mount -t tmpfs none $d; done
				`+c.before+`
				sh "$0/script" `+c.arg+` || { echo "the script ends with $?"; exit 1; }
				set -x
				`+c.after, dir)
			cmd.Env = []string{"PATH=" + dir + ":/usr/sbin:/usr/bin:/sbin:/bin"}
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}
