package notify

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/mail"
	"os"
	"strings"

	"github.com/emersion/go-smtp"

	"github.com/mxshield/mxshield/agent/internal/lib/retry"
)

// mailSender composes notification emails and submits them over SMTP. It does not use the null envelope sender (MAIL
// FROM:<>), which RFC 5321, section 4.5.5, reserves for messages whose standard requires it. RFC 3834 calls for a null
// sender only in automatic replies.
type mailSender struct {
	server     string // SMTP server as host:port
	node       string // name of this host, for the header and EHLO; may be empty
	hidesNode  bool   // EHLO has that name only as a fallback; see heloNames
	from, to   string
	prefersTLS tlsPolicy // applies to the first attempt; see negotiateTLS
}

// MailChannel returns a channel that sends email to one recipient. The server, given as host:port, must accept mail for
// that recipient without authentication. Each attempt calls from for the sender address, which a reload may change.
func MailChannel(server, node string, from func() string, to string) Channel {
	sender := func() *mailSender {
		return &mailSender{server: server, node: node, from: from(), to: to, prefersTLS: isRemote}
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
	s := &mailSender{server: server, node: node, hidesNode: true, from: from, to: to, prefersTLS: isRemote}
	return s.deliver(ctx, raw)
}

// deliver submits a complete message and returns the server's final reply.
func (s *mailSender) deliver(ctx context.Context, raw []byte) (reply string, err error) {
	err = s.withSession(ctx, func(c *smtp.Client) error {
		data, err := c.Data()
		if err != nil {
			return err
		}
		if _, err := data.Write(raw); err != nil {
			return err
		}

		response, err := data.CloseWithResponse()
		if err != nil {
			return err
		}
		reply = "250 " + response.StatusText
		return nil
	})
	return reply, err
}

// check verifies that the server accepts the sender and the recipient, without sending a message.
func (s *mailSender) check(ctx context.Context) error {
	return s.withSession(ctx, func(c *smtp.Client) error { return c.Reset() })
}

// withSession opens an SMTP session, sends MAIL and RCPT, and calls transact to finish the transaction.
//
// A server can reject the EHLO name in its reply to any command. So after any error reply, withSession tries the
// fallback name, if there is one.
func (s *mailSender) withSession(ctx context.Context, transact func(*smtp.Client) error) error {
	var fallback string
	firstName := func(conn net.Conn) (name string) {
		name, fallback = s.heloNames(conn)
		return name
	}
	err := s.negotiateTLS(ctx, firstName, transact)

	if _, hasReply := errors.AsType[*smtp.SMTPError](err); hasReply && fallback != "" {
		secondErr := s.negotiateTLS(ctx, func(net.Conn) string { return fallback }, transact)
		err = combineAttempts(classifySMTPError(err), classifySMTPError(secondErr))
	}

	if err != nil && (ctx.Err() != nil || errors.Is(err, os.ErrDeadlineExceeded)) {
		return errors.New("timed out waiting for the mail server")
	}
	return classifySMTPError(err)
}

// combineAttempts returns the result of a failed attempt and a second one with another EHLO name. It quotes both errors,
// because one of them may be only about the name.
func combineAttempts(first, second error) error {
	switch {
	case second == nil || second.Error() == first.Error():
		return second
	case IsDeferred(first): // the message must stay queued
		return fmt.Errorf("%w; with another HELO name: %v", first, second)
	}
	return fmt.Errorf("%v; with another HELO name: %w", first, second)
}

// negotiateTLS runs a session with opportunistic TLS, as between MTAs, so the certificate is not verified. The first
// attempt follows s.prefersTLS. If the handshake fails, a second attempt is made in plaintext. If the server insists on
// TLS, one is made with TLS.
func (s *mailSender) negotiateTLS(ctx context.Context, helo heloPolicy, transact func(*smtp.Client) error) error {
	err := s.runSession(ctx, helo, s.prefersTLS, transact)

	_, handshakeFailed := errors.AsType[tlsError](err)
	reply, hasReply := errors.AsType[*smtp.SMTPError](err)
	switch {
	case handshakeFailed:
		return s.runSession(ctx, helo, neverTLS, transact)
	case hasReply && reply.Code == 530: // the server requires STARTTLS (RFC 3207, section 4)
		return s.runSession(ctx, helo, alwaysTLS, transact)
	}
	return err
}

// tlsError indicates that the server offered STARTTLS but no TLS session could be established.
type tlsError struct{ error }

func (e tlsError) Unwrap() error { return e.error }

// runSession makes one attempt for negotiateTLS. It uses STARTTLS if the server offers it and useTLS returns true.
func (s *mailSender) runSession(
	ctx context.Context, helo heloPolicy, useTLS tlsPolicy, transact func(*smtp.Client) error,
) error {
	conn, err := s.dial(ctx)
	if err != nil {
		return err
	}
	client := smtp.NewClient(conn)
	defer func() { client.Close() }() // a closure, because STARTTLS replaces client
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	if err := client.Hello(helo(conn)); err != nil {
		return err
	}

	if offered, _ := client.Extension("STARTTLS"); offered && useTLS(conn.RemoteAddr()) {
		// go-smtp starts TLS only on a new connection. The first one has shown that STARTTLS is offered, and is closed.
		tlsConn, err := s.dial(ctx)
		if err != nil {
			return err
		}

		_ = client.Quit()
		defer context.AfterFunc(ctx, func() { tlsConn.Close() })()

		host, _, _ := net.SplitHostPort(s.server)
		client, err = smtp.NewClientStartTLS(tlsConn, &tls.Config{ServerName: host, InsecureSkipVerify: true})
		if err != nil {
			client = smtp.NewClient(tlsConn) // the deferred Close needs a non-nil client
			return tlsError{err}
		}
		if err := client.Hello(helo(tlsConn)); err != nil { // this call performs the TLS handshake
			return tlsError{err}
		}
	}

	if err := client.Mail(s.from, nil); err != nil {
		return err
	}
	if err := client.Rcpt(s.to, nil); err != nil {
		return err
	}
	if err := transact(client); err != nil {
		return err
	}
	_ = client.Quit() // the message is already accepted, so the reply does not matter
	return nil
}

func (s *mailSender) dial(ctx context.Context) (net.Conn, error) {
	d := net.Dialer{Timeout: sendTimeout}
	return d.DialContext(ctx, "tcp", s.server)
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

// A tlsPolicy reports whether to use STARTTLS with a server that offers it.
type tlsPolicy = func(server net.Addr) bool

func neverTLS(net.Addr) bool  { return false }
func alwaysTLS(net.Addr) bool { return true }

// isRemote is the usual tlsPolicy, which uses TLS except on a loopback address.
func isRemote(server net.Addr) bool {
	tcp, ok := server.(*net.TCPAddr)
	return !ok || !tcp.IP.IsLoopback()
}

// classifySMTPError marks a 5xx reply as permanent, and wraps any other SMTP error reply in deferredError.
func classifySMTPError(err error) error {
	reply, ok := errors.AsType[*smtp.SMTPError](err)
	if !ok {
		return err
	}

	err = fmt.Errorf("the mail server replied: %d %s", reply.Code, Sanitize(reply.Message, maxReplyLength))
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
