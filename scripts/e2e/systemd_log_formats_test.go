//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// maddyAttackScript prints the lines that maddy 0.8.1 logs when 198.18.1.1 tries 15 unknown recipients. It stays alive
// for another second, so that journald can determine its unit.
const maddyAttackScript = `for i in $(seq 15); do
printf 'smtp: incoming message\t{"msg_id":"a%s","sender":"x@example.net","src_host":"x","src_ip":"198.18.1.1:51193"}\n' $i
printf 'smtp: RCPT error\t{"effective_rcpt":"a%s@example.org","msg_id":"a%s","rcpt":"a%s@example.org","reason":"imap: user does not exist","smtp_code":501,"smtp_enchcode":"5.1.1","smtp_msg":"User does not exist","target":"imapsql"}\n' $i $i $i
done; sleep 1`

// installFormatScript saves $1 as the log format "gateway", and creates the empty log that the format reads.
const installFormatScript = `mkdir -p /etc/mxshield/formats
printf %s "$1" >/etc/mxshield/formats/gateway
: >/var/log/gateway.log`

// TestShippedAndCustomLogFormatsWorkUnderSystemd checks that the journal of a server with a shipped log format is found
// without any config, and that the manual's first example format takes effect after a reload. Reloading an invalid
// format must report its line number and change nothing.
func TestShippedAndCustomLogFormatsWorkUnderSystemd(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	m := bootMachineWithOptions(t, "attach: native\n", lab.SystemdOptions{
		// This stub unit runs the script from setStubUnitScript.
		Units: map[string]string{
			"maddy.service": "[Service]\nType=oneshot\nUser=maddy\nSyslogIdentifier=maddy\n" +
				"ExecStart=/bin/sh /run/say\n",
		},
		Files: map[string]string{"/etc/passwd": readFile(t, "/etc/passwd") + "maddy:x:28999:65534::/:/bin/sh\n"},
	})

	// The shipped format needs no config.
	m.setStubUnitScript(maddyAttackScript)
	m.run("systemctl", "start", "maddy")
	m.run("systemctl", "restart", "mxshield-agent") // the maddy journal did not exist when the agent first started
	m.eventually("an attacker of maddy is blocked", func() bool {
		return m.isBlocked(netip.MustParseAddr("198.18.1.1"))
	})

	// The format from the manual takes effect after a reload.
	example := strings.Join([]string{
		manualExample(t, "logs", "read /var/log/gateway.log\n"),
		manualExample(t, "logs", "unknown_recipient {time}"),
		manualExample(t, "logs", "2026-03-02 "),
	}, "\n")
	m.run("sh", "-ec", installFormatScript, "sh", example)

	attack := func(from string) {
		t.Helper()
		var log strings.Builder
		for i := range 15 {
			now := m.run("date", "+%F %T")
			fmt.Fprintf(&log, "%s refused %s: no such user x%d@example.org\n", now, from, i)
		}
		m.run("sh", "-c", `printf %s "$1" >>/var/log/gateway.log`, "sh", log.String())
		m.eventually("the attacker is blocked", func() bool { return m.isBlocked(netip.MustParseAddr(from)) })
	}

	m.run("systemctl", "reload", "mxshield-agent")
	m.eventually("the log is read", func() bool {
		s, _ := m.status()
		for _, in := range s.Inputs {
			if in.ID == "file:/var/log/gateway.log" && in.State == "following" {
				return true
			}
		}
		return false
	})
	attack("198.18.1.2")

	// An invalid line after the nine of the example is rejected, and the previous format stays in effect.
	m.run("sh", "-c", "echo 'auth_fail {time} x {ip}' >>/etc/mxshield/formats/gateway")
	if out, err := m.systemd.Run("systemctl", "reload", "mxshield-agent"); err == nil {
		t.Errorf("reloading an invalid format succeeded, want an error: %s", out)
	}
	const wantError = `formats/gateway, line 10: unknown event kind "auth_fail"`
	m.expectFailure(wantError, "/usr/local/sbin/mxshield-agent", "check")
	attack("198.18.1.3")
}
