//go:build linux

package lab

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/netip"
	"strings"
)

// This file guesses passwords on the mailbox protocols. These are examples of failed logins; every IMAP command has the
// tag "a":
//
//	IMAP         a LOGIN "user1" "wrong"      a NO Authentication failed
//	POP3         USER user1, PASS wrong       -ERR Authentication failed
//	ManageSieve  AUTHENTICATE "PLAIN" ...     NO "Authentication failed"

// MailboxOptions configures RunMailboxBruteForce, which logs in on port 143 (IMAP LOGIN), 110 (POP3 USER and PASS) or
// 4190 (ManageSieve PLAIN). With Mechanism PLAIN, it uses AUTHENTICATE for IMAP and AUTH for POP3.
type MailboxOptions = SASLOptions

// These are the standard ports of the mailbox protocols. RunMailboxBruteForce selects the protocol by the destination
// port.
const (
	portIMAP  = 143
	portPOP3  = 110
	portSieve = 4190
)

// RunMailboxBruteForce is like RunSASLBruteForce, but for ports 143 (IMAP), 110 (POP3) and 4190 (ManageSieve).
func RunMailboxBruteForce(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, o MailboxOptions) Result {
	o = o.withDefaults()
	c := newClient(h, from, to, o.Talk)
	return c.runSessions(ctx, o.Attempts, o.PerSession, o.Pause, func(first, n int) int {
		return c.tryMailboxLogins(ctx, o, first, n)
	})
}

// tryMailboxLogins attempts up to n logins in one session, beginning with the user at the index firstUser. It returns
// how many got a reply. The Result counts them like the corresponding SMTP replies.
func (c *client) tryMailboxLogins(ctx context.Context, o MailboxOptions, firstUser, n int) int {
	s := c.connect(ctx)
	if s == nil {
		return 0
	}
	defer s.close()

	port := c.to.Port()
	line, err := s.readMailboxGreeting(port)
	if err != nil || !isMailboxReplyOK(line) {
		c.Refused++
		return 0
	}
	c.Sessions++

	for i := range n {
		accepted, err := s.mailboxLogin(port, o.Mechanism, o.user(firstUser+i), o.Password)
		if err != nil {
			c.failSession(ctx, s, err)
			return i
		}
		if accepted {
			c.countReply(codeOK)
			return i + 1
		}
		c.countReply(codeAuthFailed)
	}

	logout := map[uint16]string{portIMAP: "a LOGOUT", portPOP3: "QUIT", portSieve: "LOGOUT"}
	_, _ = s.mailboxCommand(port, logout[port])
	return n
}

func isMailboxReplyOK(line string) bool {
	return strings.HasPrefix(line, "+OK") || // POP3
		strings.HasPrefix(line, "a OK") || strings.HasPrefix(line, "* OK") || // IMAP
		strings.HasPrefix(line, "OK") // ManageSieve
}

// isContinuation reports whether the server asks for the rest of a command.
func isContinuation(line string) bool { return strings.HasPrefix(line, "+") }

// readMailboxGreeting reads the server's greeting. For ManageSieve, it skips the capability lines that precede the OK.
func (s *session) readMailboxGreeting(port uint16) (string, error) {
	for range maxReplyLines {
		line, err := s.readLine()
		isCapability := port == portSieve && strings.HasPrefix(line, `"`)
		if err != nil || !isCapability {
			return line, err
		}
	}
	return "", errors.New("greeting has too many lines")
}

// mailboxCommand sends a command and returns the reply, skipping untagged IMAP responses.
func (s *session) mailboxCommand(port uint16, cmd string) (string, error) {
	if err := s.write(cmd + "\r\n"); err != nil {
		return "", err
	}

	for range maxReplyLines {
		line, err := s.readLine()
		isUntagged := port == portIMAP && strings.HasPrefix(line, "* ")
		if err != nil || !isUntagged {
			return line, err
		}
	}
	return "", fmt.Errorf("reply to %q has too many lines", cmd)
}

// mailboxLogin attempts one login and reports whether the server accepted it.
func (s *session) mailboxLogin(port uint16, mechanism, user, password string) (bool, error) {
	plain := base64.StdEncoding.EncodeToString([]byte("\x00" + user + "\x00" + password))

	// oneStep logs in with a single command. twoSteps sends the second only if the reply to the first asks for it.
	oneStep := func(cmd string) (bool, error) {
		reply, err := s.mailboxCommand(port, cmd)
		return isMailboxReplyOK(reply), err
	}
	twoSteps := func(first string, asksForMore func(reply string) bool, second string) (bool, error) {
		reply, err := s.mailboxCommand(port, first)
		if err != nil || !asksForMore(reply) {
			return false, err
		}
		return oneStep(second)
	}

	usesPlain := strings.EqualFold(mechanism, "PLAIN")
	switch {
	case port == portSieve:
		return oneStep(fmt.Sprintf("AUTHENTICATE \"PLAIN\" {%d+}\r\n%s", len(plain), plain))
	case usesPlain && port == portIMAP:
		return twoSteps("a AUTHENTICATE PLAIN", isContinuation, plain)
	case usesPlain:
		return twoSteps("AUTH PLAIN", isContinuation, plain)
	case port == portPOP3:
		return twoSteps("USER "+user, isMailboxReplyOK, "PASS "+password)
	case strings.ContainsAny(user, "\r\n"): // only an IMAP literal can contain line breaks
		return twoSteps(fmt.Sprintf("a LOGIN {%d}", len(user)), isContinuation, user+` "`+password+`"`)
	default:
		quoted := strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(user)
		return oneStep(`a LOGIN "` + quoted + `" "` + password + `"`)
	}
}
