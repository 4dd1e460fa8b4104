//go:build linux

package e2e

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestDNSBLExemptionRecipes tries the settings in "Exempt a sender from a DNSBL" of unblock.md. The exempt client can
// send to a local recipient but cannot relay, and another listed client is still rejected.
func TestDNSBLExemptionRecipes(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	clients := lab.Sources(lab.Attack4, 2)
	exempt, other := clients[0], clients[1]
	addLine := func(file, line string) func(map[string]string) {
		return func(files map[string]string) { files[file] += line + "\n" }
	}
	toLab := strings.NewReplacer("192.0.2.7", exempt.String(), "zen.spamhaus.org", mtaDNSBL)
	recipe := func(first string) string { return toLab.Replace(manualExample(t, "unblock", first)) }

	for _, d := range []daemon{
		{name: "postfix", kind: lab.KindPostfix, options: lab.Options{
			// The recipe alone must prevent relaying.
			Main: postfixSettings(recipe("smtpd_recipient_restrictions") + "smtpd_relay_restrictions ="),
		}},
		{name: "postscreen", kind: lab.KindPostfix, options: lab.Options{
			Postscreen: true,
			Main: postfixSettings(recipe("postscreen_access_list") +
				"postscreen_dnsbl_action = enforce\npostscreen_dnsbl_sites = " + mtaDNSBL),
			Edit: addLine("conf/postscreen_access.cidr", exempt.String()+" permit"),
		}},
		{name: "exim", kind: lab.KindExim, logPath: eximLog, options: lab.Options{
			Extra: strings.Replace(eximDNSBLConfig, "deny    dnslists = "+mtaDNSBL+"\n", recipe("deny "), 1),
		}},
		{name: "sendmail", kind: lab.KindSendmail, logPath: syslogLog, options: lab.Options{
			Extra: "FEATURE(`dnsbl', `" + mtaDNSBL + "')dnl\n",
			Edit:  addLine("conf/access", recipe("Connect:")),
		}},
	} {
		t.Run(d.name, func(t *testing.T) {
			var r *rig
			if d.kind == lab.KindPostfix {
				r = newRig(t, d.options, "")
			} else {
				r = d.newRig(t)
			}
			r.serveRBLDNSD(map[string]string{
				mtaDNSBL:       ip4set("127.0.0.2", clients...),
				"in-addr.arpa": "", // Sendmail defers a relay attempt if the PTR query fails
			})
			send := func(client netip.Addr, recipient string) string {
				replies := r.sendCommands(client, r.smtpAddr(client), longTimeouts,
					"EHLO client.example.net", "MAIL FROM:<sender@example.net>", "RCPT TO:<"+recipient+">", "DATA")
				return strings.ToLower(strings.Join(replies, "\n"))
			}

			expectContains(t, "the replies to the exempt client", send(exempt, "user1@example.org"), "\n354")
			r.runRejectedSession(mtaDNSBL, other)

			replies := send(exempt, "user@example.com")
			expectContains(t, "the replies to a relay attempt", replies, "relay")
			expectLacks(t, "the replies to a relay attempt", replies, "\n354")
		})
	}
}

// TestUnblockWarnsOfDNSBLRejection unblocks a listed client on a node that has never seen it, after a restart of the
// node whose Postfix rejects it.
func TestUnblockWarnsOfDNSBLRejection(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	c := startCluster(t, clusterOptions{unusedHosts: 2})
	sender := c.nextSource()
	origin, peer := c.addMember(sameResolverConfig), c.addMember(sameResolverConfig)
	origin.serveRBLDNSD(map[string]string{mtaDNSBL: ip4set("127.0.0.2", sender)})
	origin.startPostfix(lab.Options{Resolver: mtaResolver, Main: map[string]string{
		"smtpd_recipient_restrictions": "check_recipient_access inline:{user1@example.org=OK}, " +
			"reject_rbl_client " + mtaDNSBL,
	}})
	peer.startPostfix(lab.Options{})
	c.startAll(c.nodes...)
	c.awaitMembership(c.nodes...)

	origin.runRejectedSession(mtaDNSBL, sender)
	origin.runRejectedSession(mtaDNSBL, sender)
	origin.awaitBlock(sender)
	origin.stop()
	origin.start()
	c.awaitMembership(c.nodes...)

	for _, command := range []string{"unblock", "allow add", "why"} {
		for _, r := range []*rig{peer, origin} {
			r.eventually(command+" names the node and the list", func() bool {
				out := r.mustCtl(append(strings.Fields(command), sender.String())...)
				expectLacks(t, command, out, "will arrive")
				return strings.Contains(out, "on mx1 recently rejected it as listed on "+mtaDNSBL)
			})
		}
	}

	origin.sendCommands(sender, origin.smtpAddr(sender), longTimeouts,
		"EHLO client.example.net", "MAIL FROM:<sender@example.net>", "RCPT TO:<user1@example.org>",
		"DATA", "Subject: test\r\n\r\ntest\r\n.", "QUIT")
	for _, r := range c.nodes {
		r.eventually("the warning ends", func() bool { return len(r.why(sender).DNSBL.Rejections) == 0 })
	}
}
