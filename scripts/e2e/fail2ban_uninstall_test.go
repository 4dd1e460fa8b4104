//go:build linux

package e2e

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// sshJailScript configures the manual's jail, given as $1, and local settings of the action that replace one of its
// commands. The jail is in a directory that only fail2ban's own parser finds.
const sshJailScript = `touch /var/log/auth.log
printf '%s' "$1" >/srv/jails
cat >/etc/fail2ban/jail.local <<END
[INCLUDES]
after = /srv/jails
[DEFAULT]
backend = polling
banaction = nftables
END
cat >/etc/fail2ban/action.d/mxshield.local <<END
[Definition]
actionban = %(known/actionban)s && touch /run/banned
END`

// TestPurgeKeepsJailThatUsesAction runs a real fail2ban, whose jail sshd bans with both nftables and mxshield. After a
// purge, the jail must still start and ban with nftables. After a reinstallation, it must ban with mxshield again.
func TestPurgeKeepsJailThatUsesAction(t *testing.T) {
	m := bootDebian(t, lab.KindDebian12Fail2ban, nil)
	banAndAwaitRule := func(addr string) {
		t.Helper()
		m.run("fail2ban-client", "set", "sshd", "banip", addr)
		m.eventually("nftables bans "+addr, func() bool {
			return strings.Contains(m.run("nft", "list", "ruleset"), addr)
		})
	}

	m.apt("install", "/root/package.deb")
	m.run("sh", "-ec", sshJailScript, "sh", manualExample(t, "fail2ban", "[sshd]"))
	m.apt("purge", "mxshield")

	m.run("systemctl", "start", "fail2ban")
	m.eventually("fail2ban starts the jail", func() bool {
		log, _ := m.systemd.Run("cat", "/var/log/fail2ban.log")
		return strings.Contains(string(log), "Jail 'sshd' started")
	})

	// fail2ban executes one ban after the other, so the second rule shows that all actions of the first ban have run.
	banAndAwaitRule("198.18.1.1")
	banAndAwaitRule("198.18.1.2")
	expectLacks(t, "fail2ban's log", m.run("cat", "/var/log/fail2ban.log"), "ERROR")

	// The running fail2ban uses the action again, with the local settings.
	m.apt("install", "/root/package.deb")
	banAndAwaitRule("198.18.1.3")
	m.eventually("the local command runs", func() bool {
		_, err := m.systemd.Run("test", "-e", "/run/banned")
		return err == nil
	})
	m.eventually("mxshield blocks the banned client", func() bool {
		return strings.Contains(m.run("mxshieldctl", "list"), "198.18.1.3")
	})
}
