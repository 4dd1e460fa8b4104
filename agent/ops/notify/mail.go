package notify

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/mail"
	"net/textproto"
	"os"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/retry"
)

// mailSender composes notification emails and submits them over SMTP. It does not use the null envelope sender (MAIL
// FROM:<>), which RFC 5321, section 4.5.5, reserves for messages whose standard requires it. RFC 3834 calls for a null
// sender only in automatic replies.
type mailSender struct {
	server    string // SMTP server as host:port
	node      string // name of this host, for the header and EHLO; may be empty
	hidesNode bool   // EHLO has that name only as a fallback; see heloNames
	from, to  string
}

// MailChannel returns a channel that sends email to one recipient. The server, given as host:port, must accept mail for
// that recipient without authentication. Each attempt calls from for the sender address, which a reload may change.
func MailChannel(server, node string, from func() string, to string) Channel {
	sender := func() *mailSender {
		return &mailSender{server: server, node: node, from: from(), to: to}
	}
	return Channel{
		Kind:    "mail",
		To:      to,
		timeout: mailTimeout,
		send: func(ctx context.Context, m *Message) (string, error) {
			s := sender()
			return s.deliver(ctx, s.compose(m))
		},
		check: func(ctx context.Context) error { return sender().check(ctx) },
	}
}

// compose formats m as an email (RFC 5322, RFC 2045). All variable text in the header is sanitized.
func (s *mailSender) compose(m *Message) []byte {
	from := mail.Address{Name: "mxshield on " + Sanitize(s.node, maxNodeLength), Address: s.from}
	c := NewComposer(m.Time.Local(), from, s.to, subjectWithNode(s.node, m), m.ID)
	if m.InReplyTo != "" {
		c.Header("In-Reply-To", c.messageID(m.InReplyTo))
		c.Header("References", c.messageID(m.InReplyTo))
	}
	c.Header("Auto-Submitted", "auto-generated") // suppresses auto-replies (RFC 3834, section 5)
	return c.Text(m.Text())
}

// Deliver makes one attempt to submit a complete message over SMTP. The server, given as host:port, must accept the
// message without authentication. EHLO has the name of the node only if a server on loopback rejects an attempt
// without it.
func Deliver(ctx context.Context, server, node, from, to string, raw []byte) (reply string, err error) {
	s := &mailSender{server: server, node: node, hidesNode: true, from: from, to: to}
	return s.deliver(ctx, raw)
}

// deliver submits a complete message and returns the server's final reply.
func (s *mailSender) deliver(ctx context.Context, raw []byte) (reply string, err error) {
	err = s.withSession(ctx, func(session *smtpSession) (err error) {
		reply, err = session.sendMessage(raw)
		return err
	})
	return reply, err
}

// check verifies that the server accepts the sender and the recipient, without sending a message.
func (s *mailSender) check(ctx context.Context) error {
	return s.withSession(ctx, func(session *smtpSession) error {
		_, err := session.command(anySuccess, "RSET")
		return err
	})
}

// withSession opens an SMTP session, sends MAIL and RCPT, and calls transact to finish the transaction.
//
// A server can reject the EHLO name in its reply to any command, or by closing the connection. So after either,
// withSession tries the fallback name, if there is one.
func (s *mailSender) withSession(ctx context.Context, transact func(*smtpSession) error) error {
	var fallback string
	firstName := func(conn net.Conn) (name string) {
		name, fallback = s.heloNames(conn)
		return name
	}
	hasSentEnvelope := false
	err := s.negotiateTLS(ctx, firstName, func(session *smtpSession) error {
		hasSentEnvelope = true
		return transact(session)
	})

	// A server that closes the connection after the envelope may have accepted the message.
	_, hasReply := errors.AsType[*textproto.Error](err)
	isClosedEarly := err != nil && !hasSentEnvelope && !isTimeout(ctx, err)
	if fallback != "" && (hasReply || isClosedEarly) {
		secondErr := s.negotiateTLS(ctx, func(net.Conn) string { return fallback }, transact)
		err = combineAttempts(classifySMTPError(err), classifySMTPError(secondErr))
	}

	if err != nil && isTimeout(ctx, err) {
		return errors.New("timed out waiting for the mail server")
	}
	return classifySMTPError(err)
}

// isTimeout reports whether an attempt has failed because the caller or the session has stopped waiting.
func isTimeout(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errors.Is(err, os.ErrDeadlineExceeded)
}

// combineAttempts returns the result of a failed attempt and a second one with another EHLO name. It quotes both errors,
// because one of them may be only about the name.
func combineAttempts(first, second error) error {
	switch {
	case second == nil || second.Error() == first.Error():
		return second
	case !retry.IsPermanent(first): // the message must stay queued
		return fmt.Errorf("%w; with another HELO name: %v", first, second)
	}
	return fmt.Errorf("%v; with another HELO name: %w", first, second)
}

// negotiateTLS runs a session with opportunistic TLS, as between MTAs. If a server offers TLS but cannot provide it, a
// second attempt is made in plaintext, because the mail would otherwise never arrive.
func (s *mailSender) negotiateTLS(ctx context.Context, helo heloPolicy, transact func(*smtpSession) error) error {
	err := s.runSession(ctx, helo, useTLS, transact)
	if _, hasFailed := errors.AsType[tlsError](err); hasFailed {
		return s.runSession(ctx, helo, skipTLS, transact)
	}
	return err
}

// tlsError indicates that the server offered STARTTLS but no TLS session could be established.
type tlsError struct{ error }

// A tlsMode says what to do if a server offers STARTTLS.
type tlsMode int

const (
	useTLS tlsMode = iota
	skipTLS
)

// runSession makes one attempt for negotiateTLS.
func (s *mailSender) runSession(
	ctx context.Context, helo heloPolicy, mode tlsMode, transact func(*smtpSession) error,
) error {
	conn, err := s.dial(ctx)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	session := newSMTPSession(conn)
	defer func() { session.conn.Close() }() // a closure, because STARTTLS replaces the connection

	if err := s.greet(session, helo(conn), mode); err != nil {
		return err
	}
	if err := session.sendEnvelope(s.from, s.to); err != nil {
		return err
	}
	if err := transact(session); err != nil {
		return err
	}
	_, _ = session.command(anySuccess, "QUIT") // the message is already accepted, so the reply does not matter
	return nil
}

// greet takes a new session to the point where a transaction can start.
func (s *mailSender) greet(session *smtpSession, name string, mode tlsMode) error {
	if err := session.readGreeting(); err != nil {
		return err
	}
	offersTLS, err := session.hello(name)
	if err != nil || !offersTLS || mode == skipTLS {
		return err
	}

	host, _, _ := net.SplitHostPort(s.server)
	if err := session.startTLS(host); err != nil {
		return tlsError{err}
	}

	// In TLS 1.3, the client learns only from its first read that the server has rejected the handshake.
	_, err = session.hello(name)
	if _, hasReply := errors.AsType[*textproto.Error](err); err != nil && !hasReply {
		return tlsError{err}
	}
	return err
}

func (s *mailSender) dial(ctx context.Context) (net.Conn, error) {
	dialer := net.Dialer{Timeout: sendTimeout}
	return dialer.DialContext(ctx, "tcp", s.server)
}

// A heloPolicy returns the EHLO argument for a connection.
type heloPolicy = func(net.Conn) string

// heloNames returns the EHLO argument, and a fallback or "". Without an FQDN, RFC 5321, section 4.1.1.1, requires an
// address literal, such as [192.0.2.25] or [IPv6:2001:db8::25]. On loopback, that is the server's own address, which
// HestiaCP's Exim rejects. Other servers reject their own domains and the names in them. So a server on loopback gets
// an attempt with each form.
func (s *mailSender) heloNames(conn net.Conn) (name, fallback string) {
	host, _, _ := net.SplitHostPort(conn.LocalAddr().String())
	if strings.Contains(host, ":") {
		host = "IPv6:" + host
	}
	literal := "[" + host + "]"

	_, domain, _ := strings.Cut(s.from, "@")
	switch {
	case isFQDN(s.node) && !s.hidesNode:
		name, fallback = s.node, literal
	case isFQDN(s.node):
		name, fallback = literal, s.node
	case isFQDN(domain):
		name, fallback = literal, domain
	default:
		name = literal
	}

	if isRemote(conn.RemoteAddr()) {
		return name, ""
	}
	return name, fallback
}

func isFQDN(name string) bool {
	const hostNameChars = "-.0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	return strings.Contains(name, ".") && strings.Trim(name, hostNameChars) == ""
}

// isRemote reports whether the traffic to a server can leave this host.
func isRemote(server net.Addr) bool {
	tcp, ok := server.(*net.TCPAddr)
	return !ok || !tcp.IP.IsLoopback()
}

// classifySMTPError marks a 5xx reply as permanent, and wraps any other SMTP error reply in deferredError.
func classifySMTPError(err error) error {
	if errors.Is(err, io.EOF) {
		return errors.New("the mail server closed the connection")
	}
	reply, ok := errors.AsType[*textproto.Error](err)
	if !ok {
		return err
	}

	err = fmt.Errorf("the mail server replied: %d %s", reply.Code, Sanitize(reply.Msg, maxReplyLength))
	if reply.Code >= 500 {
		return retry.Permanent(err)
	}
	return deferredError{err}
}

// deferredError wraps a temporary SMTP failure, such as greylisting.
type deferredError struct{ error }

// IsDeferred reports whether err is a temporary (4xx) SMTP failure.
func IsDeferred(err error) bool {
	_, ok := errors.AsType[deferredError](err)
	return ok
}
