package responder

import (
	"bufio"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"time"
)

const (
	maxCommandLength  = 2048 // line length limit in bytes; RFC 5321 allows 512, plus more for extensions
	maxCommands       = 300  // commands per session; a message to 100 recipients needs about 100
	maxProtocolErrors = 10
)

// Timeouts limit how long a client may take. RFC 5321, section 4.5.3.2, allows minutes, but legitimate MTAs respond at
// once.
type Timeouts struct {
	Command time.Duration // time limit for receiving one command or sending one reply
	Session time.Duration // time limit for the whole session
}

// sessionConfig holds the settings that all SMTP sessions share.
type sessionConfig struct {
	name     string
	tls      *tls.Config
	timeouts Timeouts
}

// session is the state of one SMTP connection.
type session struct {
	*sessionConfig
	conn      net.Conn
	in        *bufio.Reader
	out       *bufio.Writer
	deadline  time.Time
	rejection func() Rejection

	isTLS          bool
	greeted        bool
	hasSender      bool // a MAIL command was accepted
	rejected       bool // a rejection was sent to the client
	protocolErrors int
}

var (
	errSessionDone   = errors.New("session ended")
	errLimitExceeded = errors.New("client exceeded a session limit")
)

// runSession conducts an SMTP session until the client quits or exceeds a time or command limit. It gets the reply for
// each recipient from the rejection callback, and reports whether it sent one. The caller closes conn.
func (cfg *sessionConfig) runSession(conn net.Conn, rejection func() Rejection) (rejected bool, err error) {
	s := &session{sessionConfig: cfg, deadline: time.Now().Add(cfg.timeouts.Session), rejection: rejection}
	s.setConn(conn)
	err = s.run()
	if errors.Is(err, errSessionDone) {
		err = nil
	}
	return s.rejected, err
}

func (s *session) setConn(conn net.Conn) {
	s.conn = conn
	s.in = bufio.NewReaderSize(conn, maxCommandLength)
	s.out = bufio.NewWriterSize(conn, maxCommandLength)
}

func (s *session) run() error {
	if err := s.reply("220 " + s.name + " ESMTP"); err != nil {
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
	return s.endSession("421 4.7.0 Too many commands", errLimitExceeded)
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
		return "", s.endSession("500 5.5.2 Line too long", errLimitExceeded)
	}
	return strings.TrimRight(string(line), "\r\n"), err
}

// setDeadline sets the deadline for the next read or write, capped by the session deadline.
func (s *session) setDeadline() error {
	deadline := time.Now().Add(s.timeouts.Command)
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
	for _, l := range lines {
		if _, err := s.out.WriteString(l + "\r\n"); err != nil {
			return err
		}
	}
	return nil
}

// endSession sends a last reply. It returns the reason for the end, joined with any write error.
func (s *session) endSession(reply string, reason error) error {
	return errors.Join(s.reply(reply), s.flush(), reason)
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
		return s.reply("250 " + s.name)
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
		return s.endSession("221 2.0.0 Bye", errSessionDone)
	}
	return s.protocolError("502 5.5.1 Command not implemented")
}

func (s *session) protocolError(reply string) error {
	s.protocolErrors++
	return s.reply(reply)
}

func (s *session) reject() error {
	r := s.rejection()
	if err := errors.Join(s.reply(r.lines()...), s.flush()); err != nil {
		return err
	}

	if r.Unblocked {
		return errSessionDone
	}
	s.rejected = true
	return nil
}

// ehloReply returns the reply to EHLO. It advertises common extensions although no mail is accepted, because a sender
// bounces a message immediately if the server lacks an extension that the message needs.
func (s *session) ehloReply() []string {
	list := []string{"250-" + s.name, "250-PIPELINING", "250-8BITMIME", "250-SMTPUTF8"}
	if !s.isTLS {
		list = append(list, "250-STARTTLS")
	}
	return append(list, "250 ENHANCEDSTATUSCODES")
}

func (s *session) startTLS() error {
	if s.isTLS {
		return s.protocolError("503 5.5.1 TLS not available or already active")
	}
	// Input that was pipelined after STARTTLS may be plaintext injected by an attacker (RFC 3207, section 6).
	if s.in.Buffered() > 0 {
		return s.endSession("501 5.5.4 Improper command pipelining after STARTTLS", errLimitExceeded)
	}

	if err := errors.Join(s.reply("220 2.0.0 Ready to start TLS"), s.flush(), s.setDeadline()); err != nil {
		return err
	}
	conn := tls.Server(s.conn, s.tls)
	if err := conn.Handshake(); err != nil {
		return err
	}

	s.setConn(conn)
	s.isTLS = true
	s.greeted = false
	s.hasSender = false
	return nil
}
