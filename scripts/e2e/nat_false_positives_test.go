//go:build linux

package e2e

import (
	"encoding/base64"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestUserMistakesBehindNATCauseNoBlock runs an agent with Postfix, postscreen and Dovecot. Users who share one address
// make mistakes that were found in real logs, each often enough for a block, and must still be able to send. A client
// that guesses login names is blocked although it has a valid account.
func TestUserMistakesBehindNATCauseNoBlock(t *testing.T) {
	t.Parallel()
	for _, kind := range []lab.Kind{lab.KindDovecot, lab.KindDovecot24} {
		t.Run(string(kind), func(t *testing.T) {
			noCleartext := "disable_plaintext_auth = yes\n"
			if kind == lab.KindDovecot24 {
				testenv.Require(t, testenv.Long)
				noCleartext = "auth_allow_cleartext = no\n"
			}
			d := daemon{kind: kind, logPath: syslogLog, options: lab.Options{
				Syslog: "iso", Postscreen: true, AuthOnMX: true, Mailboxes: true, Extra: noCleartext, Resolver: wrongPTRServer,
				Main: map[string]string{
					"postscreen_greet_wait": "1s", "smtpd_peername_lookup": "yes",
					"smtpd_relay_restrictions": "permit_sasl_authenticated, reject_unauth_destination",
					"header_checks":            "regexp:{{/^Subject: offer/ REJECT spam}}",

					// The error delay would add a minute, in which the points for the mistakes would decay.
					"smtpd_error_sleep_time": "0",
				},
			}}
			r := d.newRig(t)
			r.serveWrongPTR()
			r.start()
			r.testUserMistakes()
		})
	}
}

const wrongPTRServer = "127.0.0.53"

// serveWrongPTR gives every client a PTR record whose name does not resolve.
func (r *rig) serveWrongPTR() {
	conn, err := r.host.ListenPacket(r.t.Context(), wrongPTRServer+":53")
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { conn.Close() })
	server := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetRcode(q, dns.RcodeNameError)
		reply.RecursionAvailable = true
		if q.Question[0].Qtype == dns.TypePTR {
			header := dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypePTR, Class: dns.ClassINET}
			reply.Rcode = dns.RcodeSuccess
			reply.Answer = []dns.RR{&dns.PTR{Hdr: header, Ptr: "dsl.example.net."}}
		}
		_ = w.WriteMsg(reply) // the client retries
	})}
	go func() { _ = server.ActivateAndServe() }() // it returns an error when conn is closed
}

func (r *rig) testUserMistakes() {
	t, ctx, net := r.t, r.t.Context(), r.topology.Net
	sources := lab.Sources(lab.Attack4, 2)
	sharedAddr := sources[0]
	guesser := sources[1]
	talk := lab.Talk{Reply: waitTimeout, Connect: waitTimeout}
	send := func(from netip.Addr, to netip.AddrPort, user int, o lab.LegitimateOptions) int {
		o.Talk = talk
		o.User = fmt.Sprintf("user%d@example.org", user)
		o.Password = "secret"
		return lab.SendLegitimateMail(ctx, net, from, to, o).Accepted
	}
	session := func(to netip.AddrPort, lines ...string) {
		lab.SendCommands(ctx, net, sharedAddr, to, talk, slices.Concat([]string{"EHLO pc.example.org"}, lines, []string{"QUIT"}))
	}
	numbered := func(n int, format string) (lines []string) {
		for i := range n {
			lines = append(lines, fmt.Sprintf(format, i))
		}
		return lines
	}
	login := "AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00user1@example.org\x00secret"))
	const mailFrom = "MAIL FROM:<user1@example.org>"

	for _, m := range []struct {
		logged  string // log text that proves that the server saw the mistake
		perform func()
	}{
		{"we-guess.mozilla.org", func() { // must precede the first login and postscreen's caching of the address
			lab.Pregreet(ctx, net, sharedAddr, mxAddr, lab.PregreetOptions{Talk: talk, Attempts: 2, Text: "EHLO we-guess.mozilla.org\r\nQUIT\r\n"})
		}},
		{"does not resolve to address " + sharedAddr.String(), func() {
			for range 110 {
				session(submissionAddr)
			}
			for user := 1; user <= 3; user++ {
				send(sharedAddr, submissionAddr, user, lab.LegitimateOptions{})
			}
		}},
		{"Illegal address syntax", func() {
			session(mxAddr, append([]string{login, mailFrom}, numbered(20, "RCPT TO:<'guest%d@partner.example'>")...)...)
		}},
		{"Relay access denied", func() {
			for _, rcpt := range numbered(10, "RCPT TO:<info@partner%d.example>") {
				session(mxAddr, mailFrom, rcpt)
			}
		}},
		{"User unknown", func() {
			send(sharedAddr, mxAddr, 2, lab.LegitimateOptions{Unknown: 15})
			session(submissionAddr, append([]string{login, mailFrom}, numbered(15, "RCPT TO:<former%d@example.org>")...)...)
		}},
		{"ETRN", func() { session(mxAddr, numbered(15, "ETRN domain%d.example")...) }},
		{"reject: header Subject: offer", func() {
			send(sharedAddr, mxAddr, 3, lab.LegitimateOptions{Messages: 20, Body: "Subject: offer\r\n\r\ntext\r\n"})
		}},
		{"Invalid authentication mechanism", func() {
			for range 3 {
				session(submissionAddr, append(slices.Repeat([]string{"AUTH CRAM-MD5"}, 15), login)...)
			}
		}},
		{"user=<user20@example.org>", func() {
			lab.RunMailboxBruteForce(ctx, net, sharedAddr, netip.AddrPortFrom(lab.MX4, 143), lab.MailboxOptions{
				Talk: talk, Attempts: 21, PerSession: 1, Users: numbered(21, "user%d@example.org"), Password: "secret",
			})
		}},
		{"sasl_username=former@example.org", func() { // a device with a deleted account
			var devices sync.WaitGroup
			for range 10 { // concurrent, because Dovecot responds to only two failures per second
				devices.Go(func() {
					lab.RunSASLBruteForce(ctx, net, sharedAddr, submissionAddr, lab.SASLOptions{Talk: talk, Attempts: 4, Users: []string{"former@example.org"}})
				})
			}
			devices.Wait()
		}},
	} {
		m.perform()
		r.eventually("the log has "+m.logged, func() bool {
			return strings.Contains(readFile(t, r.mta.LogPath()), m.logged)
		})
		r.awaitLogRead()
		if w := r.why(sharedAddr); w.Decision.Drop {
			t.Fatalf("blocked after %q: %s", m.logged, w.Words)
		}
	}

	// Eight names are enough, unless their hashes collide; the seed is random.
	for i, name := range numbered(14, "guess%d@example.org") {
		r.awaitLogRead()
		if r.why(guesser).Decision.Drop {
			t.Logf("blocked after %d names", i)
			break
		}
		if i < 7 && send(guesser, submissionAddr, 9, lab.LegitimateOptions{}) != 1 {
			t.Errorf("blocked before %s", name)
		}
		lab.RunSASLBruteForce(ctx, net, guesser, submissionAddr, lab.SASLOptions{Talk: shortTimeouts, Attempts: 1, Users: []string{name}})
	}
	if w := r.awaitBlock(guesser); w.Decision.By.Cause != block.AuthBrute || !r.connectTimesOut(guesser, submissionAddr) {
		t.Errorf("the brute-force source is not blocked on port 587: %s", w.Words)
	}
	for _, port := range []netip.AddrPort{mxAddr, submissionAddr} {
		if send(sharedAddr, port, 1, lab.LegitimateOptions{}) != 1 {
			t.Errorf("the shared address cannot send to %v", port)
		}
	}
}
