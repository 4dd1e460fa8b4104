//go:build linux

package lab

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// This file has the SMTP attacks with which the tests provoke a block. Each function connects from the address from on
// the lab host h to the server at to, and counts the server's reactions in a Result. It stops at the first timeout,
// which is the sign of a block, unless Talk.Persist is set.

// DictionaryOptions configures a dictionary attack. Recipients is the total number of nonexistent recipients to try
// (default 20), and PerSession is the number per session (default 5). If Rcpt is set, the client cycles through it and
// sends each element verbatim as the RCPT TO argument. Otherwise it generates addresses in Domain (default
// example.org).
type DictionaryOptions struct {
	Talk
	Recipients int
	PerSession int
	Domain     string
	Rcpt       []string
	Pause      time.Duration // delay between sessions
}

// RunDictionaryAttack runs a dictionary attack. In the result, Accepted and Rejected count recipients.
func RunDictionaryAttack(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o DictionaryOptions) Result {
	o.Recipients = cmp.Or(o.Recipients, 20)
	o.PerSession = cmp.Or(o.PerSession, 5)
	o.Domain = cmp.Or(o.Domain, "example.org")

	c := newClient(h, from, to, o.Talk)
	rcpt := func(i int) string {
		if len(o.Rcpt) > 0 {
			return o.Rcpt[i%len(o.Rcpt)]
		}
		return fmt.Sprintf("<guess%d.%d@%s>", i, c.startedAt.UnixNano()%1e6, o.Domain)
	}

	return c.runSessions(ctx, o.Recipients, o.PerSession, o.Pause, func(first, n int) int {
		return c.tryRecipients(ctx, rcpt, first, n)
	})
}

// runSessions divides a total number of guesses among sessions, with a pause after each. It calls session with the
// index of the first guess and the number of guesses to make, and session returns how many of them got a reply.
func (c *client) runSessions(ctx context.Context, total, perSession int, pause time.Duration,
	session func(first, n int) (answered int)) Result {
	for tried := 0; tried < total && c.shouldContinue(ctx); {
		answered := session(tried, min(perSession, total-tried))
		// Count at least one guess, so that the loop ends even if the server rejects every connection.
		tried += max(answered, 1)
		sleepContext(ctx, pause)
	}
	return c.result()
}

// tryRecipients tries n recipients in one session, beginning with the index first. It returns how many got a reply.
func (c *client) tryRecipients(ctx context.Context, recipient func(int) string, first, n int) int {
	s := c.openSMTPSession(ctx)
	if s == nil {
		return 0
	}
	if c.sendCommand(ctx, s, "MAIL FROM:"+c.opts.From) == sessionFailed {
		return 0
	}

	for i := range n {
		code := c.sendCommand(ctx, s, "RCPT TO:"+recipient(first+i))
		if code == sessionFailed {
			return i
		}
		c.countReply(code)
	}
	s.quit()
	return n
}

// RelayOptions configures RelayProbe. Attempts is the number of sessions (default 1), each with one external recipient.
// Rcpt is the first recipient (default <victim@example.com>). Later recipients are in subdomains of that domain,
// because repeated attempts at one domain look like a user who has not authenticated.
type RelayOptions struct {
	Talk
	Attempts int
	Rcpt     string
}

// RelayProbe tests whether the server is an open relay. In the result, Accepted and Rejected count recipients.
func RelayProbe(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o RelayOptions) Result {
	o.Rcpt = cmp.Or(o.Rcpt, "<victim@example.com>")
	recipients := []string{o.Rcpt}
	for i := 1; i < o.Attempts; i++ {
		recipients = append(recipients, strings.Replace(o.Rcpt, "@", fmt.Sprintf("@d%d.", i), 1))
	}

	return RunDictionaryAttack(ctx, h, from, to, DictionaryOptions{
		Talk:       o.Talk,
		Recipients: len(recipients),
		PerSession: 1,
		Rcpt:       recipients,
	})
}

// SASLOptions configures a brute-force attack. Attempts is the total number of logins (default 10), and PerSession is
// the number per session (default 3). The client cycles through the names in Users, which are sent verbatim (default
// guess1@example.org and so on), with the given Password (default "wrong"). Mechanism is LOGIN (the default) or PLAIN.
type SASLOptions struct {
	Talk
	Attempts   int
	PerSession int
	Users      []string
	Password   string
	Mechanism  string
	Pause      time.Duration // delay between sessions
}

// RunSASLBruteForce runs a brute-force attack with SMTP AUTH. In the result, Accepted counts successful logins and
// Rejected failed ones. A port that does not offer AUTH rejects every attempt with 503.
func RunSASLBruteForce(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o SASLOptions) Result {
	o = o.withDefaults()
	c := newClient(h, from, to, o.Talk)
	return c.runSessions(ctx, o.Attempts, o.PerSession, o.Pause, func(first, n int) int {
		return c.tryLogins(ctx, o, first, n)
	})
}

func (o SASLOptions) withDefaults() SASLOptions {
	o.Attempts = cmp.Or(o.Attempts, 10)
	o.PerSession = cmp.Or(o.PerSession, 3)
	o.Password = cmp.Or(o.Password, "wrong")
	return o
}

func (o SASLOptions) user(i int) string {
	if len(o.Users) > 0 {
		return o.Users[i%len(o.Users)]
	}
	return fmt.Sprintf("guess%d@example.org", i+1)
}

// tryLogins tries up to n user names in one session, beginning with the index first. It returns how many got a reply.
// A successful login ends the session, because SMTP does not allow a second AUTH after it.
func (c *client) tryLogins(ctx context.Context, o SASLOptions, first, n int) int {
	s := c.openSMTPSession(ctx)
	if s == nil {
		return 0
	}

	for i := range n {
		code := c.login(ctx, s, o.Mechanism, o.user(first+i), o.Password)
		if code == sessionFailed {
			return i
		}
		c.countReply(code)
		if code == codeAuthOK {
			s.quit()
			return i + 1
		}
	}
	s.quit()
	return n
}

// login performs one AUTH exchange and returns the final reply code, or sessionFailed.
func (c *client) login(ctx context.Context, s *session, mechanism, user, password string) int {
	b64 := base64.StdEncoding.EncodeToString
	if strings.EqualFold(mechanism, "PLAIN") {
		return c.sendCommand(ctx, s, "AUTH PLAIN "+b64([]byte("\x00"+user+"\x00"+password)))
	}

	for _, line := range []string{"AUTH LOGIN", b64([]byte(user))} {
		if code := c.sendCommand(ctx, s, line); code != codeAuthChallenge {
			return code
		}
	}
	return c.sendCommand(ctx, s, b64([]byte(password)))
}

// PregreetOptions configures Pregreet. Attempts is the number of sessions (default 1). Text is what the client sends in
// each session before the server's greeting (default: an EHLO command).
type PregreetOptions struct {
	Talk
	Attempts int
	Text     string
}

// Pregreet sends a command before the server's greeting, and then tries the recipient user1@example.org, which is
// counted in Accepted or Rejected. A plain smtpd tolerates the pregreet, but postscreen in enforce mode does not.
func Pregreet(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o PregreetOptions) Result {
	if o.Text == "" {
		o.Text = "EHLO " + o.withDefaults().Helo + "\r\n"
	}

	c := newClient(h, from, to, o.Talk)
	for range max(o.Attempts, 1) {
		if !c.shouldContinue(ctx) {
			break
		}
		c.pregreet(ctx, o.Text)
	}
	return c.result()
}

// pregreet runs one session of Pregreet, in which text is sent before the greeting.
func (c *client) pregreet(ctx context.Context, text string) {
	s := c.connect(ctx)
	if s == nil {
		return
	}

	c.lastSentAt = time.Now()
	if err := s.write(text); err != nil {
		c.failSession(ctx, s, err)
		return
	}
	c.recordOffence()

	// Read the greeting, and then the reply to each line that was sent early.
	if !c.readGreeting(ctx, s) {
		return
	}
	for range strings.Count(text, "\n") {
		if _, _, err := s.readReply(); err != nil {
			c.failSession(ctx, s, err)
			return
		}
	}

	if c.sendCommand(ctx, s, "MAIL FROM:"+c.opts.From) == sessionFailed {
		return
	}
	code := c.sendCommand(ctx, s, "RCPT TO:<"+userAddress(1)+">")
	if code != sessionFailed {
		c.countReply(code)
		s.quit()
	}
}
