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
				Syslog:     "iso",
				Postscreen: true,
				AuthOnMX:   true,
				Mailboxes:  true,
				Extra:      noCleartext,
				Resolver:   wrongPTRServer,
				Main: map[string]string{
					"postscreen_greet_wait":    "1s",
					"smtpd_peername_lookup":    "yes",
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

// wrongPTRServer is the address on which serveWrongPTR listens.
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

// numbered formats each of the numbers from 0 to n-1.
func numbered(n int, format string) (lines []string) {
	for i := range n {
		lines = append(lines, fmt.Sprintf(format, i))
	}
	return lines
}

// sendAsUser logs in as the user with the given number and sends mail. It returns the number of accepted messages.
func (r *rig) sendAsUser(from netip.Addr, to netip.AddrPort, user int, o lab.LegitimateOptions) int {
	o.Talk = longTimeouts
	o.User = fmt.Sprintf("user%d@example.org", user)
	o.Password = "secret"
	return r.sendMail(from, to, o).Accepted
}

// A userMistake is something that legitimate users do and that resembles an attack.
type userMistake struct {
	logged  string // log text that proves that the server saw the mistake
	perform func()
}

// userMistakes returns the mistakes of the users behind one address. Each is repeated often enough for a block.
func (r *rig) userMistakes(from netip.Addr) []userMistake {
	const mailFrom = "MAIL FROM:<user1@example.org>"
	ctx, net := r.t.Context(), r.topology.Net
	login := "AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00user1@example.org\x00secret"))
	session := func(to netip.AddrPort, lines ...string) {
		lines = slices.Concat([]string{"EHLO pc.example.org"}, lines, []string{"QUIT"})
		r.sendCommands(from, to, longTimeouts, lines...)
	}

	return []userMistake{
		{logged: "we-guess.mozilla.org", perform: func() {
			// Thunderbird probes the server. This must precede the first login and postscreen's caching of the address.
			o := lab.PregreetOptions{Talk: longTimeouts, Attempts: 2, Text: "EHLO we-guess.mozilla.org\r\nQUIT\r\n"}
			lab.Pregreet(ctx, net, from, mxAddr, o)
		}},
		{logged: "does not resolve to address " + from.String(), perform: func() {
			// Mail programs connect from an address with a wrong PTR record.
			for range 110 {
				session(submissionAddr)
			}
			for user := 1; user <= 3; user++ {
				r.sendAsUser(from, submissionAddr, user, lab.LegitimateOptions{})
			}
		}},
		{logged: "Illegal address syntax", perform: func() {
			// A user pastes recipients with their quotes.
			recipients := numbered(20, "RCPT TO:<'guest%d@partner.example'>")
			session(mxAddr, append([]string{login, mailFrom}, recipients...)...)
		}},
		{logged: "Relay access denied", perform: func() {
			// A mail program sends without logging in.
			for _, rcpt := range numbered(10, "RCPT TO:<info@partner%d.example>") {
				session(mxAddr, mailFrom, rcpt)
			}
		}},
		{logged: "User unknown", perform: func() {
			// Users write to colleagues who have left.
			r.sendAsUser(from, mxAddr, 2, lab.LegitimateOptions{Unknown: 15})
			recipients := numbered(15, "RCPT TO:<former%d@example.org>")
			session(submissionAddr, append([]string{login, mailFrom}, recipients...)...)
		}},
		{logged: "ETRN", perform: func() {
			// A local server asks for the queued mail of its domains.
			session(mxAddr, numbered(15, "ETRN domain%d.example")...)
		}},
		{logged: "reject: header Subject: offer", perform: func() {
			// A user's messages match a header check.
			r.sendAsUser(from, mxAddr, 3, lab.LegitimateOptions{Messages: 20, Body: "Subject: offer\r\n\r\ntext\r\n"})
		}},
		{logged: "Invalid authentication mechanism", perform: func() {
			// A mail program tries a mechanism that the server does not offer, and then logs in.
			for range 3 {
				session(submissionAddr, append(slices.Repeat([]string{"AUTH CRAM-MD5"}, 15), login)...)
			}
		}},
		{logged: "user=<user20@example.org>", perform: func() {
			// Many users try to log in to IMAP without TLS, which Dovecot does not allow here.
			lab.RunMailboxBruteForce(ctx, net, from, imap, lab.MailboxOptions{
				Talk:       longTimeouts,
				Attempts:   21,
				PerSession: 1,
				Users:      numbered(21, "user%d@example.org"),
				Password:   "secret",
			})
		}},
		{logged: "sasl_username=former@example.org", perform: func() {
			// Devices keep using a deleted account.
			o := lab.SASLOptions{Talk: longTimeouts, Attempts: 4, Users: []string{"former@example.org"}}
			var devices sync.WaitGroup
			for range 10 { // concurrent, because Dovecot responds to only two failures per second
				devices.Go(func() { lab.RunSASLBruteForce(ctx, net, from, submissionAddr, o) })
			}
			devices.Wait()
		}},
	}
}

// testUserMistakes makes each mistake from one address, and then guesses login names from another.
func (r *rig) testUserMistakes() {
	t := r.t
	sources := lab.Sources(lab.Attack4, 2)
	sharedAddr := sources[0]
	guesser := sources[1]

	// None of the mistakes blocks the shared address.
	for _, mistake := range r.userMistakes(sharedAddr) {
		mistake.perform()
		r.eventually("the log has "+mistake.logged, func() bool {
			return strings.Contains(readFile(t, r.mta.LogPath()), mistake.logged)
		})
		r.awaitLogRead()
		if w := r.why(sharedAddr); w.Decision.Drop {
			t.Fatalf("the shared address is blocked after %q, want no block: %s", mistake.logged, w.Words)
		}
	}

	// Guessing names leads to a block despite successful logins. Eight names are enough, unless their hashes collide;
	// the seed is random.
	const namesWithoutBlock = 7
	for i, name := range numbered(2*namesWithoutBlock, "guess%d@example.org") {
		r.awaitLogRead()
		if r.why(guesser).Decision.Drop {
			t.Logf("blocked after %d names", i)
			break
		}

		if i < namesWithoutBlock {
			const ownAccount = 9
			accepted := r.sendAsUser(guesser, submissionAddr, ownAccount, lab.LegitimateOptions{})
			if accepted != 1 {
				t.Errorf("the guesser cannot send after %d names, want it to send until %d", i, namesWithoutBlock)
			}
		}

		o := lab.SASLOptions{Talk: shortTimeouts, Attempts: 1, Users: []string{name}}
		lab.RunSASLBruteForce(t.Context(), r.topology.Net, guesser, submissionAddr, o)
	}
	r.expectBlocked(guesser, submissionAddr, block.AuthBrute)

	// The users behind the shared address can still send.
	for _, to := range []netip.AddrPort{mxAddr, submissionAddr} {
		accepted := r.sendAsUser(sharedAddr, to, 1, lab.LegitimateOptions{})
		if accepted != 1 {
			t.Errorf("%v accepted %d messages from the shared address, want 1", to, accepted)
		}
	}
}
