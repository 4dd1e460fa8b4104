//go:build linux

package e2e

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/lab"
)

// stockMailJails enables the distribution's jails for password guessing, which ban with nftables.
const stockMailJails = `[DEFAULT]
banaction = nftables
backend = polling
maxretry = 2
ignoreip = 127.0.0.1/8 ::1 10.0.0.0/8, 198.18.7.7/24
[dovecot]
enabled = true
logpath = /run/mxshield/mta/log/mail.log
bantime = -1
[postfix-sasl]
enabled = true
logpath = /run/mxshield/mta/log/mail.log
`

// switchPrelude lets the manual's commands run in fail2ban's chroot, which has the rig's directory at /run/mxshield.
// The agent runs outside, so the test starts and reloads it.
const switchPrelude = `
	sudo() { "$@"; }
	apt() { [ "$1" = install ]; }
	systemctl() { [ "$*" = "reload mxshield-agent" ]; }
	mxshieldctl() { /run/mxshield/mxshieldctl --socket /run/mxshield/sock "$@"; }
`

// enableIMAPS makes Dovecot listen on port 993, with Postfix's certificate.
func enableIMAPS(files map[string]string) {
	const settings = "ssl = yes\nssl_cert = </etc/postfix/mx.crt\nssl_key = </etc/postfix/mx.key\n"
	files["dovecot/dovecot.conf"] = strings.Replace(files["dovecot/dovecot.conf"], "ssl = no\n", settings, 1)
}

// TestSwitchFromFail2ban follows the steps in quickstart.md on a host whose jails have banned a guesser and a user.
func TestSwitchFromFail2ban(t *testing.T) {
	options := lab.Options{Syslog: "iso", Mailboxes: true, TLS: true, Edit: enableIMAPS}
	d := daemon{kind: lab.KindDovecot, logPath: syslogLog, options: options}
	r := d.newRig(t)
	ctx := t.Context()

	mustSucceed(t, os.Link(filepath.Join(r.binDir, "mxshieldctl"), filepath.Join(r.dir, "mxshieldctl")))
	fail2ban, err := lab.StartJails(ctx, r.host, requireRootFS(t, lab.KindFail2ban), filepath.Join(r.dir, "fail2ban"),
		stockMailJails, "postfix-sasl", "unused", "", r.dir, "run/mxshield")
	mustSucceed(t, err)
	run := func(script string) string {
		t.Helper()
		script = strings.ReplaceAll(script, "/etc/mxshield/mxshield.yaml", "/run/mxshield/conf.yaml")
		out, err := fail2ban.RunShell(ctx, switchPrelude+script)
		mustSucceed(t, err)
		return out
	}

	// Before mxshield is installed, fail2ban bans a guesser, and a user who has mistyped her password.
	const login = "user1@example.org"
	guesser, user := netip.MustParseAddr("198.18.1.1"), netip.MustParseAddr("198.18.2.2")
	if !r.logIn(ctx, user, login, "secret") {
		t.Fatal("the user cannot log in")
	}
	failures := lab.SASLOptions{Talk: longTimeouts, Attempts: 2, PerSession: 1, Users: []string{login}}
	lab.RunSASLBruteForce(ctx, r.topology.Net, guesser, r.port(587), failures)
	lab.RunMailboxBruteForce(ctx, r.topology.Net, user, r.port(143), failures)
	r.eventually("fail2ban bans both clients", func() bool {
		rules := run("nft list ruleset")
		return strings.Contains(rules, guesser.String()) && strings.Contains(rules, user.String())
	})

	// These jails' other bans are a permanent one in IPv6, a network, and a name.
	run("fail2ban-client set dovecot banip 2001:db8:5::7 198.18.3.0/24 mallory")

	// Start a dry run.
	run(manualExample(t, "quickstart", "sudo mkdir -p /etc/mxshield"))
	r.start()
	if !r.status().DryRun {
		t.Fatal("the agent is not in a dry run")
	}
	r.eventually("the IMAP server is found", func() bool { return slices.Contains(r.status().Ports.Mailbox, 993) })

	// Import the bans.
	out := run(manualExample(t, "quickstart", "sudo mxshieldctl fail2ban import"))
	expectContains(t, "the import's output", out, "mail jails: dovecot postfix-sasl\n",
		"skipped 1 entry containing a known client: "+user.String())
	for addr, want := range map[string]block.Rule{
		guesser.String(): block.RuleManualBlock,
		"2001:db8:5::8":  block.RuleManualBlock,
		"198.18.3.9":     block.RuleManualBlock,
		"198.18.7.9":     block.RuleManualAllow,
	} {
		if got := r.why(netip.MustParseAddr(addr)).Decision.Rule; got != want {
			t.Errorf("the rule for %s is %v, want %v", addr, got, want)
		}
	}

	// Enforce the blocks.
	run(manualExample(t, "quickstart", "sudo sed -i '/^dry_run:/d' /etc/mxshield/mxshield.yaml &&"))
	mustSucceed(t, r.agent.Process.Signal(syscall.SIGHUP))
	r.eventually("the dry run ends", func() bool {
		status := r.tryStatus()
		return status.Node != "" && !status.DryRun
	})

	// Exempt the client of the page's test from the jails.
	run(manualExample(t, "quickstart", "for jail in "))
	expectContains(t, "ignoreip", run("fail2ban-client get dovecot ignoreip"), documentedClient.String())

	// Disable the jails.
	run(manualExample(t, "quickstart", "printf "))
	expectContains(t, "fail2ban's status", run("fail2ban-client status"), "Number of jail:\t0")
	if rules := run("nft list ruleset"); strings.Contains(rules, guesser.String()) {
		t.Fatalf("fail2ban still bans the guesser:\n%s", rules)
	}

	for _, port := range []uint16{25, 587, 993} {
		if !r.connectTimesOut(guesser, r.port(port)) {
			t.Errorf("port %d is open to the guesser, want it closed", port)
		}
		if r.connectTimesOut(user, r.port(port)) {
			t.Errorf("port %d is closed to the user, want it open", port)
		}
	}
	if !r.logIn(ctx, user, login, "secret") || !r.canSubmit(login, user) {
		t.Error("the user cannot log in after the switch")
	}

	// The import can be undone without fail2ban.
	r.mustCtl("fail2ban", "unban", "--jail", "postfix-sasl")
	r.eventually("the guesser's ban ends", func() bool { return !r.why(guesser).Decision.Drop })
}
