//go:build linux

package e2e

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// fail2banAction is the shipped action, with the paths at which fail2ban's chroot has the rig's files.
const fail2banAction = `mxshield[mxshieldctl="/run/mxshield/mxshieldctl --socket /run/mxshield/sock ` +
	`--state-dir /run/mxshield --pins /run/mxshield/none"]`

// fail2banJails is a fail2ban configuration whose jails pass their bans to mxshield.
const fail2banJails = `[DEFAULT]
backend = polling
bantime = 1h
[sshd]
enabled = true
logpath = /var/log/auth.log
port = ssh
banaction = ` + fail2banAction + `
[postfix]
enabled = true
logpath = /var/log/auth.log
banaction = ` + fail2banAction + `
[nginx-http-auth]
enabled = true
logpath = /var/log/auth.log
action = ` + fail2banAction + `
`

// TestFail2banActionBlocksAndUnblocks runs a real fail2ban with the shipped mxshield action.
func TestFail2banActionBlocksAndUnblocks(t *testing.T) {
	r := newRigWithoutMTA(t, "allow: [198.18.7.7]\n")
	root := requireRootFS(t, lab.KindFail2ban)

	// fail2ban's chroot has the rig's directory at /run/mxshield, so mxshieldctl must be in it.
	if err := os.Link(filepath.Join(r.binDir, "mxshieldctl"), filepath.Join(r.dir, "mxshieldctl")); err != nil {
		t.Fatal(err)
	}
	action := readFile(t, "../package/fail2ban/mxshield.conf")
	r.start()

	const lastJail = "nginx-http-auth" // fail2ban is ready when this jail has started
	fail2ban, err := lab.StartJails(t.Context(), r.host, root, filepath.Join(r.dir, "fail2ban"), fail2banJails,
		lastJail, "mxshield", action, r.dir, "run/mxshield")
	if err != nil {
		t.Fatal(err)
	}

	fail2banClient := func(args ...string) {
		t.Helper()
		if _, err := fail2ban.RunClient(t.Context(), args...); err != nil {
			t.Errorf("fail2ban-client %s: %v", args, err)
		}
	}
	awaitLog := func(words string) {
		t.Helper()
		r.eventually("fail2ban's log contains: "+words, func() bool {
			b, _ := os.ReadFile(fail2ban.LogPath())
			return strings.Contains(string(b), words)
		})
	}
	isBlocked := func(a string) bool { return r.why(netip.MustParseAddr(a)).Decision.Drop }

	// Bans become blocks, except for an allowlisted address and a jail whose port is not protected.
	fail2banClient("set", "nginx-http-auth", "banip", "198.18.1.1", "2001:db8:5::7", "198.18.7.7")
	fail2banClient("set", "postfix", "banip", "198.18.1.2")
	fail2banClient("set", "sshd", "banip", "198.18.1.3")
	r.eventually("the banned addresses are blocked", func() bool {
		// The block of an IPv6 address covers its neighbors in the same network.
		return isBlocked("198.18.1.1") && isBlocked("2001:db8:5::8") && isBlocked("198.18.1.2")
	})
	awaitLog("was not banned because it is exempt from blocking")
	awaitLog("of jail sshd is not a protected port")
	if isBlocked("198.18.1.3") {
		t.Error("198.18.1.3 is blocked, want the ban of the jail sshd to be ignored")
	}
	if by := r.why(netip.MustParseAddr("198.18.1.1")).Decision.By; by.Reason != "fail2ban nginx-http-auth" {
		t.Errorf("the reason is %q, want the jail's name, nginx-http-auth", by.Reason)
	}

	fail2banClient("set", "nginx-http-auth", "unbanip", "198.18.1.1")
	r.eventually("the unbanned address is unblocked", func() bool { return !isBlocked("198.18.1.1") })

	// A restart of fail2ban changes nothing.
	before := r.mustCtl("list", "-o", "json")
	if err := fail2ban.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	awaitLog("Restore Ban 198.18.1.2")
	if after := r.mustCtl("list", "-o", "json"); after != before {
		t.Errorf("a restart of fail2ban changed the blocks from\n%s\nto\n%s", before, after)
	}

	// fail2ban skips actionunban until one actionban of the jail has finished, and logs a restored ban before that.
	fail2banClient("set", "postfix", "banip", "198.18.1.4")
	fail2banClient("unban", "198.18.1.2")
	r.eventually("an unban after the restart unblocks the address", func() bool { return !isBlocked("198.18.1.2") })

	// A ban made while the agent is down applies when it starts.
	r.kill()
	fail2banClient("set", "postfix", "banip", "198.18.1.9")
	awaitLog("[postfix] Ban 198.18.1.9")
	r.eventually("the ban waits for the agent", func() bool {
		out, _ := r.ctl("--state-dir", r.dir, "--pins", r.pinDir, "list")
		return strings.Contains(out, "198.18.1.9")
	})
	r.start()
	r.eventually("the ban is not lost", func() bool { return isBlocked("198.18.1.9") })
}
