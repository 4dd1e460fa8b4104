//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// dnsblHostScript gives Debian's Postfix the local resolver. It also removes the default relay restrictions, so that
// only the recipe prevents relaying.
const dnsblHostScript = `echo 'nameserver 127.0.0.1' | tee /etc/resolv.conf >/var/spool/postfix/etc/resolv.conf
postconf smtpd_relay_restrictions= mydestination=example.org`

// dnsblPostscreenScript puts a postscreen that enforces a DNSBL in front of smtpd. It has no cache, because a client
// would otherwise pass for a minute after one answer of the DNSBL that is late.
const dnsblPostscreenScript = `postconf -M 'smtp/inet=smtp inet n - y - 1 postscreen' \
	'smtpd/pass=smtpd pass - - y - - smtpd' 'dnsblog/unix=dnsblog unix - - y - 0 dnsblog'
postconf postscreen_dnsbl_sites=zen.spamhaus.org postscreen_dnsbl_action=enforce postscreen_greet_wait=1s
postconf postscreen_cache_map=
postfix reload`

// enableAllowlistTimer checks that the recipe's timer is installed but disabled, and enables it as the manual says.
func (m *systemdMachine) enableAllowlistTimer() {
	m.t.Helper()
	const timer = "mxshield-postfix-allowlist.timer"
	if state := m.run("systemctl", "show", "-P", "UnitFileState", timer); state != "disabled" {
		m.t.Errorf("%s is %s, want disabled", timer, state)
	}
	m.run("sh", "-ec", manualExample(m.t, "recipes", "systemctl enable"))
}

// installTarball unpacks the tarball in /root/tarball, and follows the manual's steps there.
func (m *systemdMachine) installTarball() {
	m.t.Helper()
	const unpack = "mkdir -p /root/tarball; cd /root/tarball; tar -x --strip-components=1 -f ../package.tar.gz\n"
	steps := manualExample(m.t, "install", "sudo ./install.sh")
	m.run("sh", "-ec", unpack+strings.ReplaceAll(steps, "sudo ", ""))
}

// TestSharedAllowlistRecipe follows the recipe on Debian with the tarball, which it uninstalls at the end. A DNSBL
// lists all clients.
func TestSharedAllowlistRecipe(t *testing.T) {
	m := bootDebian(t, lab.KindDebian12, nil)
	m.serveDNSBLs(func(string, netip.Addr) string { return "127.0.0.4" })
	clients := lab.Sources(lab.Attack4, 3)
	partner, configured, other := clients[0], clients[1], clients[2]
	partner6 := lab.Legitimate6

	// The agent does not follow the DNSBL, so that every client gets Postfix's reply.
	config := fmt.Sprintf("allow: [%s, \"domain:example.net\"]\ndns: {resolvers: [127.0.0.1], lists: none}\n",
		configured)
	m.run("sh", "-ec", writeConfigScript, "sh", config+noProvidersConfig)
	m.run("sh", "-ec", dnsblHostScript)
	m.installTarball()
	m.installTarball() // an upgrade replaces the running program

	m.enableAllowlistTimer()
	settings := manualExample(t, "recipes", "smtpd_recipient_restrictions") +
		manualExample(t, "recipes", "postscreen_access_list")
	m.run("sh", "-ec", `printf %s "$1" >>/etc/postfix/main.cf; postfix reload`, "sh", settings)

	const (
		local    = "postmaster@example.org"
		accepted = "250 2.1.5 "
		listed   = "blocked using zen.spamhaus.org"
		script   = "/usr/local/share/mxshield/hooks/postfix-allowlist"
		table    = "/etc/postfix/mxshield-allow-all.cidr"
	)
	expectExempt := func(clients ...netip.Addr) {
		t.Helper()
		for _, client := range clients {
			m.awaitRecipientReply(client, local, accepted)
			m.awaitRecipientReply(client, "pat@example.net", "Relay access denied")
		}
	}
	m.awaitRecipientReply(partner, local, listed)
	m.awaitRecipientReply(partner6, local, listed)

	// New entries exempt their clients. An address in a reason does not, nor does an unblock inside a blocked network.
	m.run("mxshieldctl", "allow", "add", partner.String(), "--reason", other.String())
	m.run("mxshieldctl", "allow", "add", netip.PrefixFrom(partner6, 64).Masked().String())
	m.run("mxshieldctl", "block", "198.18.9.0/24")
	m.run("mxshieldctl", "unblock", "198.18.9.9")
	m.run(script)
	expectExempt(partner, partner6, configured)
	m.awaitRecipientReply(other, local, listed)
	for _, path := range []string{table, "/etc/postfix/mxshield-allow.cidr"} {
		if got := m.run("cat", path); strings.Count(got, "permit") != 3 {
			t.Errorf("%s has %q, want three entries", path, got)
		}
	}

	// The table also applies to postscreen, whose reply code differs from that of smtpd.
	m.run("sh", "-ec", dnsblPostscreenScript)
	m.awaitRecipientReply(other, local, "550 5.7.1 Service unavailable")
	expectExempt(partner, partner6, configured)

	// A removed entry no longer applies. Only the long variant waits for the timer.
	m.run("mxshieldctl", "allow", "remove", partner.String())
	if testenv.Long.IsMet() {
		m.run("mxshieldctl", "allow", "add", other.String(), "--for", "1m")
		hasEntry := func() bool { return strings.Contains(m.run("cat", table), other.String()) }
		m.run(script)
		expectExempt(other)
		m.eventuallyWithin(3*time.Minute, "the timer removes an expired entry", func() bool { return !hasEntry() })
	}
	m.run(script)
	m.awaitRecipientReply(partner, local, listed)

	// The table is not replaced after `off`, or while the agent is down.
	modified := m.run("stat", "-c", "%y", table)
	m.run("mxshieldctl", "off")
	m.run(script)
	m.run("systemctl", "stop", "mxshield-agent")
	m.expectFailure("is unchanged", script)
	if got := m.run("stat", "-c", "%y", table); got != modified {
		t.Errorf("the table was modified at %s, want %s", got, modified)
	}

	// The uninstaller keeps only the config, the state, the users and the tables.
	m.run("systemctl", "start", "mxshield-agent")
	m.run("/root/tarball/install.sh", "--uninstall")
	m.expectFailure("is not installed", "/root/tarball/install.sh", "--uninstall")
	if active := m.run("systemctl", "list-units", "--no-legend", "--state=active", "mxshield*"); active != "" {
		t.Errorf("these units are still active:\n%s", active)
	}
	m.run("sh", "-ec", strings.ReplaceAll(manualExample(t, "install", "sudo rm -r"), "sudo ", ""))
	m.run("rm", table, "/etc/postfix/mxshield-allow.cidr", "/etc/postfix/mxshield-allow.names")
	m.expectNoLeftovers()
}

// awaitRecipientReply waits until a client that names the recipient gets a reply that contains want.
func (r *rig) awaitRecipientReply(client netip.Addr, recipient, want string) {
	r.t.Helper()
	r.eventually(fmt.Sprintf("mail from %s to %s gets the reply %q", client, recipient, want), func() bool {
		replies := r.sendCommands(client, r.smtpAddr(client), longTimeouts,
			"EHLO mail.example.net", "MAIL FROM:<pat@example.net>", "RCPT TO:<"+recipient+">", "QUIT")
		return strings.Contains(strings.Join(replies, "\n"), want)
	})
}
