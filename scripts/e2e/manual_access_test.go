//go:build linux

package e2e

import (
	"context"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// This file runs recipes that grant or restrict access, as the manual prints them.

// TestFail2banRecipeClosesSSHAndMailPorts checks that both actions of the jail in fail2ban.md take effect.
func TestFail2banRecipeClosesSSHAndMailPorts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, noLogConfig)
	root := requireRootFS(t, lab.KindFail2ban)
	r.start()
	ports := []netip.AddrPort{netip.AddrPortFrom(lab.MX4, 22), mxAddr}
	for _, port := range ports {
		r.serveTCP(port.String(), func(conn net.Conn) { conn.Close() })
	}

	// fail2ban's chroot has the rig's directory at /run/mxshield.
	mustSucceed(t, os.Link(filepath.Join(r.binDir, "mxshieldctl"), filepath.Join(r.dir, "mxshieldctl")))
	action := strings.Replace(readFile(t, "../package/fail2ban/mxshield.conf"),
		"= mxshieldctl", "= /run/mxshield/mxshieldctl --socket /run/mxshield/sock", 1)
	jails := "[DEFAULT]\nbanaction = nftables\n" + manualExample(t, "fail2ban", "[sshd]\n") +
		"enabled = true\nbackend = polling\nlogpath = /var/log/auth.log\n"
	fail2ban, err := lab.StartJails(t.Context(), r.host, root, filepath.Join(r.dir, "fail2ban"), jails,
		"sshd", "mxshield", action, r.dir, "run/mxshield")
	mustSucceed(t, err)

	clients := lab.Sources(lab.Attack4, 2)
	banned, other := clients[0], clients[1]
	_, err = fail2ban.RunClient(t.Context(), "set", "sshd", "banip", banned.String())
	mustSucceed(t, err)
	r.awaitBlock(banned)

	connects := func(from netip.Addr, to netip.AddrPort) bool {
		ctx, cancel := context.WithTimeout(t.Context(), 700*time.Millisecond)
		defer cancel()
		conn, err := r.topology.Net.Dial(ctx, from, to)
		return err == nil && conn.Close() == nil
	}
	for _, port := range ports {
		r.eventually("another client reaches "+port.String(), func() bool { return connects(other, port) })
		r.eventually("the ban closes "+port.String(), func() bool { return !connects(banned, port) })
	}
}

// TestPublishRecipeAnswersOnlyItsClients checks who may query the DNSBL zone of integrations.md.
func TestPublishRecipeAnswersOnlyItsClients(t *testing.T) {
	recipe := manualExample(t, "integrations", "dns: {publish: {listen:")
	r := newRigWithoutMTA(t, noLogConfig+strings.Replace(recipe, "{", "{resolvers: [127.0.0.1], ", 1))
	for _, addr := range []string{"192.0.2.200/32", "203.0.113.200/32"} {
		mustSucceed(t, r.host.AddAddr("lo", netip.MustParsePrefix(addr)))
	}
	r.start()

	// The resolver of the recipe's stub zone queries from 127.0.0.1.
	for from, want := range map[string]bool{"127.0.0.1": true, "192.0.2.200": true, "203.0.113.200": false} {
		var conn net.Conn
		r.eventually("the agent serves the zone", func() bool {
			var err error
			conn, err = r.host.Dial(t.Context(), netip.MustParseAddr(from), netip.MustParseAddrPort(publishAddr))
			return err == nil
		})

		client := dns.Client{Net: "tcp", Timeout: waitTimeout}
		query := new(dns.Msg).SetQuestion("2.0.0.127.bl.example.org.", dns.TypeA)
		reply, _, err := client.ExchangeWithConn(query, &dns.Conn{Conn: conn})
		conn.Close()

		if got := err == nil && len(reply.Answer) > 0; got != want {
			t.Errorf("query from %s: answered = %t, want %t (error: %v)", from, got, want, err)
		}
	}
}

// TestCrowdSecKeyRecipeWritesPrivateFile runs the key command of feeds.md with the machine's coreutils.
func TestCrowdSecKeyRecipeWritesPrivateFile(t *testing.T) {
	recipe := manualExample(t, "feeds", "key=")
	// The install command of the Rust coreutils cannot replace a file with the contents of a pipe.
	expectLacks(t, "the key command", recipe, "/dev/stdin")

	for _, tt := range []struct{ name, setup, cscli, want string }{
		{"first key", "", "echo new", "new\n"},
		{"readable old key", "echo previous >crowdsec.key", "echo new", "new\n"},
		{"cscli fails", "umask 077; echo previous >crowdsec.key", "false", "previous\n"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			cmd := exec.Command("sh", "-c", strings.Join([]string{
				`sudo() { "$@"; }`,
				"cscli() { " + tt.cscli + "; }",
				"umask 022",
				tt.setup,
				strings.ReplaceAll(recipe, "/etc/mxshield/", "./"),
			}, "\n"))
			cmd.Dir = t.TempDir()
			if out, err := cmd.CombinedOutput(); len(out) > 0 {
				t.Errorf("the command printed %q (error: %v), want no output", out, err)
			}

			path := filepath.Join(cmd.Dir, "crowdsec.key")
			if got := readFile(t, path); got != tt.want {
				t.Errorf("the key is %q, want %q", got, tt.want)
			}
			info, err := os.Stat(path)
			mustSucceed(t, err)
			if got := info.Mode().Perm(); got != 0o600 {
				t.Errorf("the key file has the mode %o, want 600", got)
			}
		})
	}
}
