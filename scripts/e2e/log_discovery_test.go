//go:build linux

package e2e

import (
	"net/netip"
	"strings"
	"testing"
)

// containerAttackScript imitates dockerd for a container named mailserver with the ID $1. It writes the container's
// metadata, and appends 20 rejections of the client $2 to its JSON log, with timestamps in UTC.
const containerAttackScript = `dir=/var/lib/docker/containers/$1
mkdir -p $dir
echo '{"LogConfig":{"Type":"json-file"},"PortBindings":{"25/tcp":[{"HostIp":"","HostPort":"25"}]}}' \
	>$dir/hostconfig.json
echo '{"State":{"Running":true},"ID":"'$1'","Name":"/mailserver","Path":"supervisord","Config":{}}' >$dir/config.v2.json
for i in $(seq 20); do
	printf '{"log":"%s mail postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 \\u003cx%s@example.org\\u003e: Recipient address rejected: User unknown in virtual mailbox table; from=\\u003cs@example.com\\u003e to=\\u003cx%s@example.org\\u003e proto=ESMTP helo=\\u003ch\\u003e\\n","stream":"stdout","time":"%s"}\n' \
		"$(TZ=UTC LC_ALL=C date '+%b %e %T')" $2 $i $i "$(TZ=UTC date +%FT%T.%NZ)" >>$dir/$1-json.log
done
`

// prepareDiscoveryScript sets the host's time zone to that of India, and removes the logs setting from the config.
const prepareDiscoveryScript = `ln -sf /usr/share/zoneinfo/Asia/Kolkata /etc/localtime
sed -i '/^logs:/d' /etc/mxshield/mxshield.yaml`

// TestJournalAndContainerLogsAreDiscovered checks that an agent without a logs setting finds Postfix's unit in the
// journal and an MTA in a container. The container logs in UTC, while the host is in India's time zone. The agent must
// keep reading the journal when it is made persistent, and the container's log when the container is recreated under
// the same name.
func TestJournalAndContainerLogsAreDiscovered(t *testing.T) {
	m := bootMachine(t, "", nil)
	m.awaitAgent()

	first := netip.MustParseAddr("198.18.1.1")
	m.runAsPostfixUnit(rejectLogScript(first))
	m.eventually("the first attacker is blocked", func() bool { return m.isBlocked(first) })

	const attackScriptPath = "/run/docker"
	const firstID, secondID = "aaaaaaaaaaaa", "bbbbbbbbbbbb"
	m.writeFile(attackScriptPath, "644", containerAttackScript)
	m.run("sh", "-c", prepareDiscoveryScript)

	attackContainer := func(id, address string) {
		t.Helper()
		m.run("sh", attackScriptPath, id, address)
		a := netip.MustParseAddr(address)
		m.eventually(address+", an attacker of the container, is blocked", func() bool { return m.isBlocked(a) })
		if !m.connectTimesOut(a, mxAddr) {
			t.Errorf("%s is blocked but not dropped", a)
		}
	}

	// Without a logs setting, the agent finds both the journal and the container.
	m.run("sh", attackScriptPath, firstID, "198.18.2.1")
	m.run("systemctl", "restart", "mxshield-agent")
	m.eventually("both logs are found", func() bool {
		s, ok := m.status()
		var ids []string
		for _, in := range s.Inputs {
			ids = append(ids, in.ID)
		}
		return ok && containsAll(strings.Join(ids, " "), "journal:mail", "docker:mailserver")
	})

	// It follows the container when that is recreated.
	attackContainer(firstID, "198.18.2.2")
	m.run("rm", "-r", "/var/lib/docker/containers/"+firstID)
	attackContainer(secondID, "198.18.2.3")

	// It follows the journal when that is made persistent, restarted, rotated or deleted.
	changeByAttacker := map[string]string{
		"198.18.1.2": "mkdir -p /var/log/journal && journalctl --flush",
		"198.18.1.3": "systemctl restart systemd-journald",
		"198.18.1.4": "journalctl --rotate && journalctl --vacuum-time=1us",
		"198.18.1.5": "rm -rf /var/log/journal && mkdir /var/log/journal && systemctl restart systemd-journald",
	}
	for address, change := range changeByAttacker {
		m.run("sh", "-c", change)
		a := netip.MustParseAddr(address)
		m.runAsPostfixUnit(rejectLogScript(a))
		m.eventually("the attacker logged after `"+change+"` is blocked", func() bool { return m.isBlocked(a) })
	}
}
