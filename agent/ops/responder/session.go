package responder

import (
	"bufio"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"strings"
	"time"
)

// This file implements just enough of SMTP to take a sender as far as its recipients, and to reject each of them:
//
//	220 mx.example.org ESMTP
//	EHLO mail.example.net         250 ...
//	MAIL FROM:<a@example.net>     250 2.1.0 Ok
//	RCPT TO:<b@example.org>       450 4.7.1 mx.example.org has blocked mail from ...
//
// The clients are blocked hosts, so most are hostile. Only the verb of a command is read, and nothing is echoed.

const (
	maxCommandLength  = 2048 // line length limit in bytes; RFC 5321 allows 512, plus more for extensions
	maxCommands       = 300  // commands per session; a message to 100 recipients needs about 100
	maxProtocolErrors = 10   // unknown or misplaced commands per session
)

// Timeouts limit how long a client may take. RFC 5321, section 4.5.3.2, allows minutes, but legitimate MTAs respond at
// once.
type Timeouts struct {
	Command time.Duration // time limit for receiving one command or sending one reply
	Session time.Duration // time limit for the whole session
}

// session is the state of one SMTP connection.
type session struct {
	*Server
	conn     net.Conn
	in       *bufio.Reader
	out      *bufio.Writer
	deadline time.Time // when the whole session times out
	peer     netip.AddrPort

	isTLS          bool
	greeted        bool // the client has sent HELO or EHLO
	hasSender      bool // a MAIL command was accepted
	rejected       bool // a rejection was sent to the client
	protocolErrors int
}

// errSessionEnded stops the command loop after the server has sent its last reply.
var errSessionEnded = errors.New("session ended")

// runSession conducts an SMTP session until the client quits or exceeds a time or command limit. It reports whether the
// client was sent a rejection. The caller closes conn.
func (s *Server) runSession(conn net.Conn, peer netip.AddrPort) (rejected bool) {
	sess := &session{Server: s, peer: peer, deadline: time.Now().Add(s.options.Timeouts.Session)}
	sess.setConn(conn)
	_ = sess.run() // it does not matter how the session ended
	return sess.rejected
}

// setConn makes the session use conn, with empty buffers.
func (s *session) setConn(conn net.Conn) {
	s.conn = conn
	s.in = bufio.NewReaderSize(conn, maxCommandLength)
	s.out = bufio.NewWriterSize(conn, maxCommandLength)
}

// run greets the client and handles its commands. It always returns an error, which says why the session ended.
func (s *session) run() error {
	if err := s.reply("220 " + s.options.Name + " ESMTP"); err != nil {
		return err
	}

	for range maxCommands {
		line, err := s.readCommand()
		if err != nil {
			return err
		}
		if err := s.handleCommand(line); err != nil {
			return err
		}
		if s.protocolErrors > maxProtocolErrors {
			break
		}
	}
	return s.endSession("421 4.7.0 Too many commands")
}

// readCommand returns the next command without its line ending. It flushes replies only before it blocks, so pipelined
// commands get their replies together.
func (s *session) readCommand() (string, error) {
	if s.in.Buffered() == 0 {
		if err := s.flush(); err != nil {
			return "", err
		}
	}

	if err := s.setDeadline(); err != nil {
		return "", err
	}
	line, err := s.in.ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return "", s.endSession("500 5.5.2 Line too long")
	}
	return strings.TrimRight(string(line), "\r\n"), err
}

// handleCommand replies to one SMTP command. It ignores the command's arguments.
func (s *session) handleCommand(line string) error {
	verb, _, _ := strings.Cut(line, " ")
	switch strings.ToUpper(verb) {
	case "EHLO":
		s.greeted = true
		s.hasSender = false
		return s.reply(s.ehloReply()...)
	case "HELO":
		s.greeted = true
		s.hasSender = false
		return s.reply("250 " + s.options.Name)
	case "STARTTLS":
		return s.startTLS()
	case "MAIL":
		if !s.greeted {
			return s.protocolError("503 5.5.1 Send HELO or EHLO first")
		}
		s.hasSender = true
		return s.reply("250 2.1.0 Ok")
	case "RCPT", "DATA":
		if !s.hasSender {
			return s.protocolError("503 5.5.1 Need MAIL command")
		}
		// DATA gets the same reply as RCPT, since RFC 5321, section 4.3.2, allows 450 and 550 after it. The usual 554
		// might make the sender bounce a message that was only deferred.
		return s.reject()
	case "RSET":
		s.hasSender = false
		return s.reply("250 2.0.0 Ok")
	case "NOOP":
		return s.reply("250 2.0.0 Ok")
	case "QUIT":
		return s.endSession("221 2.0.0 Bye")
	}
	return s.protocolError("502 5.5.1 Command not implemented")
}

func (s *session) protocolError(reply string) error {
	s.protocolErrors++
	return s.reply(reply)
}

// reject sends the explanation of the block. If the client is no longer blocked, it ends the session.
func (s *session) reject() error {
	rejection := s.options.Reject(s.peer)
	if err := s.replyAndFlush(rejection.lines()...); err != nil {
		return err
	}

	if rejection.Unblocked {
		return errSessionEnded
	}
	s.rejected = true
	return nil
}

// ehloReply returns the reply to EHLO. It advertises common extensions although no mail is accepted, because a sender
// bounces a message immediately if the server lacks an extension that the message needs.
func (s *session) ehloReply() []string {
	list := []string{"250-" + s.options.Name, "250-PIPELINING", "250-8BITMIME", "250-SMTPUTF8"}
	if !s.isTLS {
		list = append(list, "250-STARTTLS")
	}
	return append(list, "250 ENHANCEDSTATUSCODES")
}

// startTLS switches the session to TLS, after which the client must start again with EHLO.
func (s *session) startTLS() error {
	if s.isTLS {
		return s.protocolError("503 5.5.1 TLS not available or already active")
	}
	// Input that was pipelined after STARTTLS may be plaintext injected by an attacker (RFC 3207, section 6).
	if s.in.Buffered() > 0 {
		return s.endSession("501 5.5.4 Improper command pipelining after STARTTLS")
	}

	if err := s.replyAndFlush("220 2.0.0 Ready to start TLS"); err != nil {
		return err
	}

	if err := s.setDeadline(); err != nil {
		return err
	}
	conn := tls.Server(s.conn, s.tlsConfig)
	if err := conn.Handshake(); err != nil {
		return err
	}

	s.setConn(conn)
	s.isTLS = true
	s.greeted = false
	s.hasSender = false
	return nil
}

// setDeadline sets the deadline for the next read or write, capped by the session deadline.
func (s *session) setDeadline() error {
	deadline := time.Now().Add(s.options.Timeouts.Command)
	if s.deadline.Before(deadline) {
		deadline = s.deadline
	}
	return s.conn.SetDeadline(deadline)
}

func (s *session) flush() error {
	if err := s.setDeadline(); err != nil {
		return err
	}
	return s.out.Flush()
}

// reply buffers the lines of an SMTP reply.
func (s *session) reply(lines ...string) error {
	_, err := s.out.WriteString(strings.Join(lines, "\r\n") + "\r\n")
	return err
}

// replyAndFlush sends an SMTP reply at once, after those that are buffered.
func (s *session) replyAndFlush(lines ...string) error {
	_ = s.reply(lines...) // a bufio.Writer keeps its error, so flush returns it
	return s.flush()
}

// endSession sends a last reply and returns errSessionEnded.
func (s *session) endSession(reply string) error {
	_ = s.replyAndFlush(reply) // the session ends in either case
	return errSessionEnded
}
