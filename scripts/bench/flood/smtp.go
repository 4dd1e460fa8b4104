//go:build linux

package main

import (
	"bufio"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
)

// A session is the client side of an SMTP connection. After the first error or unexpected reply, its methods do
// nothing, so that a dialogue can be written without checks between its steps.
type session struct {
	conn net.Conn
	in   *bufio.Reader
	rtt  time.Duration // delay before each command, because the lab's links have no latency
	err  error
}

func newSession(conn net.Conn, rtt time.Duration) *session {
	return &session{conn: conn, in: bufio.NewReaderSize(conn, 512), rtt: rtt}
}

// awaitGreeting reads the greeting. Later replies have no timeout.
func (s *session) awaitGreeting(timeout time.Duration) {
	_ = s.conn.SetReadDeadline(time.Now().Add(timeout))
	s.expect("220")
	_ = s.conn.SetReadDeadline(time.Time{})
}

// expect reads a reply, whose last line must start with the given digits.
func (s *session) expect(code string) {
	for s.err == nil {
		line, err := s.in.ReadString('\n')
		if err != nil {
			s.err = err
			return
		}

		isContinued := len(line) > 3 && line[3] == '-' // as in "250-PIPELINING"
		if isContinued {
			continue
		}
		if !strings.HasPrefix(line, code) {
			s.err = fmt.Errorf("unexpected reply %q", strings.TrimSpace(line))
		}
		return
	}
}

func (s *session) write(text string) {
	if s.err == nil {
		_, s.err = io.WriteString(s.conn, text)
	}
}

// command sends a line and reads the reply, which must start with the given digits.
func (s *session) command(line, code string) {
	s.pause(s.rtt)
	s.write(line + "\r\n")
	s.expect(code)
}

// pause sends nothing for d. The session ends early if the server closes it or sends an unsolicited reply.
func (s *session) pause(d time.Duration) {
	if s.err != nil {
		return
	}

	_ = s.conn.SetReadDeadline(time.Now().Add(d))
	line, err := s.in.ReadString('\n')
	_ = s.conn.SetReadDeadline(time.Time{})

	switch {
	case err == nil:
		s.err = fmt.Errorf("unsolicited reply %q", strings.TrimSpace(line))
	case !errors.Is(err, os.ErrDeadlineExceeded):
		s.err = err
	}
}

// account returns the address of one of the mail server's users. Any n is valid.
func account(n int) string { return fmt.Sprintf("user%d@example.org", 1+n%harness.OtherAccounts) }

func authCommand(user, password string) string {
	return "AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00"+user+"\x00"+password))
}
