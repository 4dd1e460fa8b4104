//go:build linux

package e2e

import (
	"net/netip"
	"strings"
	"testing"
)

// TestFound: without logs: in the config the agent finds what there is, on a host in India: Postfix's unit in the journal and a mail server in a
// container, which writes in UTC. Both go on being read under attack: the journal while it is made persistent, the container's log while it is
// made anew under its name.
func TestFound(t *testing.T) {
	m := bootMachine(t, "", nil)
	m.eventually("the agent answers", func() bool { _, ok := m.status(); return ok })
	first := netip.MustParseAddr("198.18.1.1")
	m.say(rejects(first))
	m.eventually("the first attacker is blocked", func() bool { return m.blocked(first) })

	// What dockerd keeps of a container, and the line it writes for each of the container's.
	m.run("sh", "-c", `cat >/run/docker <<'END'
dir=/var/lib/docker/containers/$1
mkdir -p $dir
echo '{"LogConfig":{"Type":"json-file"},"PortBindings":{"25/tcp":[{"HostIp":"","HostPort":"25"}]}}' >$dir/hostconfig.json
echo '{"State":{"Running":true},"ID":"'$1'","Name":"/mailserver","Path":"supervisord","Config":{}}' >$dir/config.v2.json
for i in $(seq 20); do
	printf '{"log":"%s mail postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 \\u003cx%s@example.org\\u003e: Recipient address rejected: User unknown in virtual mailbox table; from=\\u003cs@example.com\\u003e to=\\u003cx%s@example.org\\u003e proto=ESMTP helo=\\u003ch\\u003e\\n","stream":"stdout","time":"%s"}\n' \
		"$(TZ=UTC LC_ALL=C date '+%b %e %T')" $2 $i $i "$(TZ=UTC date +%FT%T.%NZ)" >>$dir/$1-json.log
done
END
ln -sf /usr/share/zoneinfo/Asia/Kolkata /etc/localtime
sed -i '/^logs:/d' /etc/mxshield/mxshield.yaml`)
	inContainer := func(id, address string) {
		t.Helper()
		m.run("sh", "/run/docker", id, address)
		a := netip.MustParseAddr(address)
		m.eventually(address+", an attacker of the container, is blocked", func() bool { return m.blocked(a) })
		if !m.timesOut(a, mx) {
			t.Errorf("%s is blocked and comes through", a)
		}
	}
	m.run("sh", "/run/docker", "aaaaaaaaaaaa", "198.18.2.1")
	m.run("systemctl", "restart", "mxshield-agent")
	m.eventually("both logs are found", func() bool {
		s, ok := m.status()
		var ids []string
		for _, in := range s.Inputs {
			ids = append(ids, in.ID)
		}
		all := strings.Join(ids, " ")
		return ok && strings.Contains(all, "journal:mail") && strings.Contains(all, "docker:mailserver")
	})
	inContainer("aaaaaaaaaaaa", "198.18.2.2")
	m.run("rm", "-r", "/var/lib/docker/containers/aaaaaaaaaaaa")
	inContainer("bbbbbbbbbbbb", "198.18.2.3")

	for address, change := range map[string]string{
		"198.18.1.2": "mkdir -p /var/log/journal && journalctl --flush",
		"198.18.1.3": "systemctl restart systemd-journald",
		"198.18.1.4": "journalctl --rotate && journalctl --vacuum-time=1us",
		"198.18.1.5": "rm -rf /var/log/journal && mkdir /var/log/journal && systemctl restart systemd-journald",
	} {
		m.run("sh", "-c", change)
		a := netip.MustParseAddr(address)
		m.say(rejects(a))
		m.eventually("who comes after `"+change+"` is blocked", func() bool { return m.blocked(a) })
	}
}
