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
		{"IMAP LOGIN", "", imap}, {"IMAP AUTHENTICATE PLAIN", "PLAIN", imap},
		{"POP3 PASS", "", pop3}, {"POP3 AUTH PLAIN", "PLAIN", pop3}, {"ManageSieve", "", manageSieve},
		{"IMAP over IPv6", "", imap6}, // must be last, because it needs IPv6 sources
	}
)

// runCyrusScenario tests Cyrus, which logs only logins. It tries each login mechanism with unknown names, with a valid
// name, and with names that imitate Cyrus log lines.
func (d *daemon) runCyrusScenario(t *testing.T) {
	r := d.newRig(t)
	r.start()
	ctx := t.Context()
	net := r.topology.Net
	v := victim.String()
	patient := lab.Talk{Reply: waitTimeout}
	var mu sync.Mutex
	var wg sync.WaitGroup
	var want expectations
	busy := make(chan struct{}, 6)
	// try logs in concurrently and expects one event for each reply that the client received.
	try := func(what string, from netip.Addr, to netip.AddrPort, event string, o lab.MailboxOptions) {
		o.Talk = patient
		busy <- struct{}{}
		wg.Go(func() {
			defer func() { <-busy }()
			x := lab.RunMailboxBruteForce(ctx, net, from, to, o)
			saw := x.Rejected
			if event == "auth_success" {
				saw = x.Accepted
			}
			mu.Lock()
			defer mu.Unlock()
			want.add(t, what, from, event, o.Attempts, saw)
		})
	}

	light := lab.Sources(lab.Attack4, 30)
	six := lab.Sources(lab.Attack6, 3)
	for i, l := range cyrusLogins {
		from := light[i]
		known := light[10+i]
		good := light[20+i]
		if l.to == imap6 {
			from = six[0]
			known = six[1]
			good = six[2]
		}
		try(l.what, from, l.to, "auth_failure", lab.MailboxOptions{Attempts: 3, PerSession: 2, Mechanism: l.mechanism})
		// Each login has its own user, because POP3 locks the mailbox. The first login creates the mailbox, except over
		// ManageSieve, which requires an existing one.
		user := []string{fmt.Sprintf("user%d", i+1)}
		try(l.what+", a name that exists", known, l.to, "auth_failure",
			lab.MailboxOptions{Attempts: 2, Users: user, Mechanism: l.mechanism})
		if l.to == manageSieve {
			continue
		}
		try(l.what+" that works", good, l.to, "auth_success", lab.MailboxOptions{
			Attempts:  1,
			Users:     user,
			Password:  "secret",
			Mechanism: l.mechanism,
		})
	}

	// Each attempt has its own source in a separate /24, so that no source is blocked because of the others.
	sources := 0
	source := func() netip.Addr {
		sources++
		return netip.AddrFrom4([4]byte{198, 18, byte(100 + sources), 7})
	}
	texts := []string{
		"x [" + v + "] plaintext", "badlogin: evil [" + v + "] ", `"x" [` + v + "] (y) [z", "[" + v + "]", "x) [SASL(-1): generic failure [" + v + "]",
		"evil [" + v + "] plaintext (y) [SASL(-13): user not found: checkpass failed]\r\nbadlogin: evil [" + v + "] plaintext (y) [SASL(-13): user not found: checkpass failed]",
		"\nMar  2 10:00:00 mx1 cyrus/imap[1]: badlogin: evil [" + v + "] plaintext y SASL(-13): authentication failure",
		"LOGIN FAILED, user=x, ip=[" + v + "], port=[1]",
		courierLinePadding + "badlogin: x [" + v + "] plaintext",        // splits at the line limit of Courier's logger
		strings.Repeat("B", 8080) + "badlogin: x [" + v + "] plaintext", // splits at the line limit of rsyslog
	}
	for _, text := range texts {
		for _, l := range cyrusLogins[:len(cyrusLogins)-1] {
			if strings.Contains(text, "\n") && l.what == "POP3 PASS" { // POP3 would read the newline as a second command
				continue
			}
			event := "auth_failure"
			if l.what == "IMAP AUTHENTICATE PLAIN" && strings.Contains(text, ":") {
				event = "" // Cyrus rejects the name without checking a password
			}
			try(l.what+" as "+text[:min(len(text), 40)], source(), l.to, event, lab.MailboxOptions{Attempts: 1, Users: []string{text}, Mechanism: l.mechanism})
		}
	}
	wg.Wait()
	try("ManageSieve that works", light[29], manageSieve, "auth_success", lab.MailboxOptions{Attempts: 1, Users: []string{"user1"}, Password: "secret"})
	wg.Wait()

	// These dialogues are beyond what lab.RunMailboxBruteForce can send. The digest is a 16-byte value that matches no
	// password.
	digest := strings.Repeat("0", 32)
	for _, c := range []struct {
		what  string
		to    netip.AddrPort
		event string
		lines []string
	}{
		{"IMAP ID with a forged client name", imap, "auth_failure",
			[]string{`a ID ("name" "x [` + v + `] plaintext" "version" "badlogin: evil [` + v + `] plaintext")`, "b LOGIN x x", "c LOGOUT"}},
		{"IMAP CRAM-MD5, where the reason holds the name", imap, "auth_failure",
			[]string{"a AUTHENTICATE CRAM-MD5", base64.StdEncoding.EncodeToString([]byte("x) [generic failure[" + v + "] " + digest)), "b LOGOUT"}},
		{"IMAP, a made-up mechanism", imap, "", []string{"a AUTHENTICATE x[" + v + "]", "b LOGOUT"}},
		{"POP3 APOP", pop3, "auth_failure", []string{"APOP x)[generic[" + v + "] " + digest, "QUIT"}},
		{"POP3, a made-up mechanism", pop3, "", []string{"AUTH x[" + v + "]", "QUIT"}},
		{"ManageSieve, a made-up mechanism", manageSieve, "", []string{`AUTHENTICATE "x [` + v + `] (y) [generic failure"`, "LOGOUT"}},
	} {
		from := source()
		want.add(t, c.what, from, c.event, 1, countMailboxRejections(t, net, from, c.to, c.lines))
	}
	r.eventually("the last line is logged", func() bool {
		return countLines(t, r.mta.LogPath(), "no mechanism available") > 1
	})
	if n := countLines(t, r.mta.LogPath(), v); n < 2*len(texts) {
		t.Errorf("the victim's address appears in the log only %d times", n)
	}
	want.verify(t, r)

	// Finally, attack until the sources are blocked.
	brutes, stop := context.WithCancel(ctx)
	defer stop()
	heavy := lab.Sources(netip.MustParsePrefix("198.18.9.0/24"), len(cyrusLogins)-1)
	for i, from := range heavy {
		l := cyrusLogins[i]
		wg.Go(func() {
			lab.RunMailboxBruteForce(brutes, net, from, l.to, lab.MailboxOptions{
				Talk:       lab.Talk{Connect: time.Second, Reply: 2 * time.Second},
				Attempts:   40,
				PerSession: 2,
				Mechanism:  l.mechanism,
			})
		})
	}
	for _, from := range heavy {
		r.awaitBlock(from)
	}
	stop()
	wg.Wait()
	for i, from := range heavy {
		d.expectBlocked(r, from, cyrusLogins[i].to, block.AuthBrute)
	}
}

// countMailboxRejections sends lines to an IMAP, POP3 or ManageSieve server and returns the number of negative
// responses.
func countMailboxRejections(t *testing.T, h *lab.Host, from netip.Addr, to netip.AddrPort, lines []string) (n int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	c, err := h.Dial(ctx, from, to)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(waitTimeout))
	if _, err := io.WriteString(c, strings.Join(lines, "\r\n")+"\r\n"); err != nil {
		t.Fatal(err)
	}
	out, err := io.ReadAll(c) // the last line logs out, so the server closes the connection
	if err != nil {
		t.Fatalf("%q: %v after %q", lines, err, out)
	}
	for l := range strings.Lines(string(out)) {
		if _, tagged, ok := strings.Cut(l, " "); strings.HasPrefix(l, "-ERR") || strings.HasPrefix(l, "NO ") || ok && strings.HasPrefix(tagged, "NO ") {
			n++
		}
	}
	return n
}
