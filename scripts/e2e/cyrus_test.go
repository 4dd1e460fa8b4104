//go:build linux

package e2e

import (
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/lab"
)

// These variables list the Cyrus ports and the login mechanisms that lab.RunMailboxBruteForce can use on each.
var (
	imap        = netip.AddrPortFrom(lab.MX4, 143)
	imap6       = netip.AddrPortFrom(lab.MX6, 143)
	pop3        = netip.AddrPortFrom(lab.MX4, 110)
	manageSieve = netip.AddrPortFrom(lab.MX4, 4190)

	cyrusLogins = []struct {
		what, mechanism string
		to              netip.AddrPort
	}{
		{"IMAP LOGIN", "", imap},
		{"IMAP AUTHENTICATE PLAIN", "PLAIN", imap},
		{"POP3 PASS", "", pop3},
		{"POP3 AUTH PLAIN", "PLAIN", pop3},
		{"ManageSieve", "", manageSieve},
		{"IMAP over IPv6", "", imap6}, // must be last, because it needs IPv6 sources
	}
)

// cyrusScenario runs logins against Cyrus, and collects the events that the agent must count for them.
type cyrusScenario struct {
	*rig
	logins  sync.WaitGroup
	slots   chan struct{} // limits the concurrent logins
	sources int           // number of addresses that nextSource has returned

	mu   sync.Mutex
	want expectations
}

// runCyrusScenario tests Cyrus, which logs only logins. It tries each login mechanism with unknown names, with a valid
// name, and with names that imitate Cyrus log lines.
func (d *daemon) runCyrusScenario(t *testing.T) {
	r := d.newRig(t)
	r.start()
	s := &cyrusScenario{rig: r, slots: make(chan struct{}, 6)}

	// A few attempts from each source are counted exactly, and text from the client is never attributed to the victim.
	light := lab.Sources(lab.Attack4, 30) // ten for each kind of login in tryEachMechanism; the last one is left over
	s.tryEachMechanism(light)
	forgedNames := s.tryForgedNames()
	s.logins.Wait()
	s.try("ManageSieve that works", light[29], manageSieve, "auth_success",
		lab.MailboxOptions{Attempts: 1, Users: []string{"user1"}, Password: "secret"})
	s.logins.Wait()
	s.tryForgedDialogues()

	// The last dialogues ask for made-up mechanisms. The log must name the victim, or the forgeries would test nothing.
	r.eventually("the last line is logged", func() bool {
		return countLines(t, r.mta.LogPath(), "no mechanism available") > 1
	})
	if n := countLines(t, r.mta.LogPath(), victim.String()); n < 2*forgedNames {
		t.Errorf("the victim's address appears in the log %d times, want at least %d", n, 2*forgedNames)
	}
	s.want.verify(t, r)

	// Finally, attack until the sources are blocked.
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	heavy := lab.Sources(netip.MustParsePrefix("198.18.9.0/24"), len(cyrusLogins)-1) // one for each IPv4 login
	for i, from := range heavy {
		login := cyrusLogins[i]
		s.logins.Go(func() {
			lab.RunMailboxBruteForce(ctx, r.topology.Net, from, login.to, lab.MailboxOptions{
				Talk:       lab.Talk{Connect: time.Second, Reply: 2 * time.Second},
				Attempts:   40,
				PerSession: 2,
				Mechanism:  login.mechanism,
			})
		})
	}
	for _, from := range heavy {
		r.awaitBlock(from)
	}
	stop()
	s.logins.Wait()

	for i, from := range heavy {
		r.expectBlocked(from, cyrusLogins[i].to, block.AuthBrute)
	}
}

// try logs in concurrently and expects one event for each reply that the client received.
func (s *cyrusScenario) try(what string, from netip.Addr, to netip.AddrPort, event string, o lab.MailboxOptions) {
	o.Talk = longTimeouts
	s.slots <- struct{}{}
	s.logins.Go(func() {
		defer func() { <-s.slots }()
		result := lab.RunMailboxBruteForce(s.t.Context(), s.topology.Net, from, to, o)
		replies := result.Rejected
		if event == "auth_success" {
			replies = result.Accepted
		}

		s.mu.Lock()
		defer s.mu.Unlock()
		s.want.add(s.t, what, from, event, o.Attempts, replies)
	})
}

// nextSource returns an address in a new /24, so that no source is blocked because of the others.
func (s *cyrusScenario) nextSource() netip.Addr {
	s.sources++
	return netip.AddrFrom4([4]byte{198, 18, byte(100 + s.sources), 7})
}

// tryEachMechanism tries each of cyrusLogins with unknown names, with a wrong password and with the right one. These
// three kinds of login take their sources from the first, second and third ten addresses of ipv4.
func (s *cyrusScenario) tryEachMechanism(ipv4 []netip.Addr) {
	ipv6 := lab.Sources(lab.Attack6, 3)
	for i, login := range cyrusLogins {
		unknownName, wrongPassword, rightPassword := ipv4[i], ipv4[10+i], ipv4[20+i]
		if login.to == imap6 {
			unknownName, wrongPassword, rightPassword = ipv6[0], ipv6[1], ipv6[2]
		}

		// Each login has its own user, because POP3 locks the mailbox. The first login creates the mailbox, except over
		// ManageSieve, which requires an existing one.
		user := []string{fmt.Sprintf("user%d", i+1)}

		s.try(login.what, unknownName, login.to, "auth_failure",
			lab.MailboxOptions{Attempts: 3, PerSession: 2, Mechanism: login.mechanism})
		s.try(login.what+", a name that exists", wrongPassword, login.to, "auth_failure",
			lab.MailboxOptions{Attempts: 2, Users: user, Mechanism: login.mechanism})
		if login.to != manageSieve {
			s.try(login.what+" that works", rightPassword, login.to, "auth_success",
				lab.MailboxOptions{Attempts: 1, Users: user, Password: "secret", Mechanism: login.mechanism})
		}
	}
}

// tryForgedNames logs in with names that imitate log lines about the victim, and returns the number of names.
func (s *cyrusScenario) tryForgedNames() int {
	v := victim.String()
	notFound := "evil [" + v + "] plaintext (y) [SASL(-13): user not found: checkpass failed]"
	names := []string{
		"x [" + v + "] plaintext",
		"badlogin: evil [" + v + "] ",
		`"x" [` + v + "] (y) [z",
		"[" + v + "]",
		"x) [SASL(-1): generic failure [" + v + "]",
		notFound + "\r\nbadlogin: " + notFound,
		"\nMar  2 10:00:00 mx1 cyrus/imap[1]: badlogin: evil [" + v + "] plaintext y SASL(-13): authentication failure",
		"LOGIN FAILED, user=x, ip=[" + v + "], port=[1]",
		courierLinePadding + "badlogin: x [" + v + "] plaintext",        // splits at the line limit of Courier's logger
		strings.Repeat("B", 8080) + "badlogin: x [" + v + "] plaintext", // splits at the line limit of rsyslog
	}

	ipv4Logins := cyrusLogins[:len(cyrusLogins)-1]
	for _, name := range names {
		for _, login := range ipv4Logins {
			if login.what == "POP3 PASS" && strings.Contains(name, "\n") {
				continue // POP3 would read the newline as a second command
			}
			event := "auth_failure"
			if login.what == "IMAP AUTHENTICATE PLAIN" && strings.Contains(name, ":") {
				event = "" // Cyrus rejects the name without checking a password
			}

			s.try(fmt.Sprintf("%s as %.40s", login.what, name), s.nextSource(), login.to, event,
				lab.MailboxOptions{Attempts: 1, Users: []string{name}, Mechanism: login.mechanism})
		}
	}
	return len(names)
}

// tryForgedDialogues names the victim in commands that lab.RunMailboxBruteForce cannot send.
func (s *cyrusScenario) tryForgedDialogues() {
	v := victim.String()
	digest := strings.Repeat("0", 32) // 16 bytes that match no password
	cramResponse := base64.StdEncoding.EncodeToString([]byte("x) [generic failure[" + v + "] " + digest))
	dialogues := []struct {
		what  string
		to    netip.AddrPort
		event string // that the agent must count, if any
		lines []string
	}{
		{
			what:  "IMAP ID with a forged client name",
			to:    imap,
			event: "auth_failure",
			lines: []string{
				`a ID ("name" "x [` + v + `] plaintext" "version" "badlogin: evil [` + v + `] plaintext")`,
				"b LOGIN x x",
				"c LOGOUT",
			},
		},
		{
			what:  "IMAP CRAM-MD5, where the reason holds the name",
			to:    imap,
			event: "auth_failure",
			lines: []string{"a AUTHENTICATE CRAM-MD5", cramResponse, "b LOGOUT"},
		},
		{
			what:  "IMAP, a made-up mechanism",
			to:    imap,
			lines: []string{"a AUTHENTICATE x[" + v + "]", "b LOGOUT"},
		},
		{
			what:  "POP3 APOP",
			to:    pop3,
			event: "auth_failure",
			lines: []string{"APOP x)[generic[" + v + "] " + digest, "QUIT"},
		},
		{
			what:  "POP3, a made-up mechanism",
			to:    pop3,
			lines: []string{"AUTH x[" + v + "]", "QUIT"},
		},
		{
			what:  "ManageSieve, a made-up mechanism",
			to:    manageSieve,
			lines: []string{`AUTHENTICATE "x [` + v + `] (y) [generic failure"`, "LOGOUT"},
		},
	}

	for _, d := range dialogues {
		from := s.nextSource()
		rejections := countMailboxRejections(s.t, s.topology.Net, from, d.to, d.lines)
		s.want.add(s.t, d.what, from, d.event, 1, rejections)
	}
}

// countMailboxRejections sends lines to an IMAP, POP3 or ManageSieve server and returns the number of negative
// responses.
func countMailboxRejections(t *testing.T, h *lab.Host, from netip.Addr, to netip.AddrPort, lines []string) (n int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	conn, err := h.Dial(ctx, from, to)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(waitTimeout))
	if _, err := io.WriteString(conn, strings.Join(lines, "\r\n")+"\r\n"); err != nil {
		t.Fatal(err)
	}
	out, err := io.ReadAll(conn) // the last line logs out, so the server closes the connection
	if err != nil {
		t.Fatalf("read the replies to %q: %v after %q", lines, err, out)
	}

	for line := range strings.Lines(string(out)) {
		_, afterTag, _ := strings.Cut(line, " ")
		if strings.HasPrefix(line, "-ERR") || strings.HasPrefix(line, "NO ") || strings.HasPrefix(afterTag, "NO ") {
			n++
		}
	}
	return n
}
