package notify

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/textproto"
	"slices"
	"strings"
	"time"
)

// This file has the client side of an SMTP session (RFC 5321). The usual libraries can end up in plaintext with a
// server that offers TLS. go-smtp can send STARTTLS only after greeting as "localhost", which many servers reject.
// net/smtp repeats a deferred EHLO as HELO, and so never sees the offer.

const (
	// These are at least the timeouts of RFC 5321, section 4.5.3.2.
	commandTimeout    = 5 * time.Minute
	finalReplyTimeout = 12 * time.Minute

	maxReplyBytes = 1 << 20 // limits all replies of a session together

	anySuccess = 2 // as an expected code, textproto matches it with any 2xx reply
)

// An smtpSession is a connection to a mail server. Its methods return a *textproto.Error for an error reply.
type smtpSession struct {
	conn net.Conn
	in   *textproto.Reader
	out  *textproto.Writer
}

func newSMTPSession(conn net.Conn) *smtpSession {
	return &smtpSession{
		conn: conn,
		in:   textproto.NewReader(bufio.NewReader(io.LimitReader(conn, maxReplyBytes))),
		out:  textproto.NewWriter(bufio.NewWriter(conn)),
	}
}

// readGreeting waits for the server's first reply.
func (s *smtpSession) readGreeting() error {
	s.setTimeout(commandTimeout)
	_, _, err := s.in.ReadResponse(220)
	return err
}

// command sends a line, and returns the text of the reply.
func (s *smtpSession) command(expectedCode int, line string) (string, error) {
	if strings.ContainsAny(line, "\r\n") {
		return "", fmt.Errorf("the SMTP command %.100q contains a line break", line)
	}

	s.setTimeout(commandTimeout)
	if err := s.out.PrintfLine("%s", line); err != nil {
		return "", err
	}
	_, text, err := s.in.ReadResponse(expectedCode)
	return text, err
}

// hello sends EHLO, or HELO if the server does not know that command.
func (s *smtpSession) hello(name string) (offersTLS bool, err error) {
	text, err := s.command(anySuccess, "EHLO "+name)
	if reply, ok := errors.AsType[*textproto.Error](err); ok && (reply.Code == 500 || reply.Code == 502) {
		_, err = s.command(anySuccess, "HELO "+name)
		return false, err
	}
	if err != nil {
		return false, err
	}

	extensions := strings.Split(text, "\n")[1:] // the first line has the server's name
	isSTARTTLS := func(line string) bool { return strings.EqualFold(strings.TrimSpace(line), "STARTTLS") }
	return slices.ContainsFunc(extensions, isSTARTTLS), nil
}

// startTLS encrypts the session (RFC 3207). The caller must then call hello again. As between MTAs, the certificate is
// not verified, and old TLS versions and ciphers are accepted, because each is better than plaintext (RFC 7435).
func (s *smtpSession) startTLS(serverName string) error {
	if _, err := s.command(220, "STARTTLS"); err != nil {
		return err
	}

	conn := tls.Client(s.conn, &tls.Config{
		ServerName:         serverName,
		InsecureSkipVerify: true,
		MinVersion:         tls.VersionTLS10,
		CipherSuites:       allCipherSuites(),
	})
	*s = *newSMTPSession(conn) // discards any plaintext that has followed the reply
	return conn.Handshake()
}

// allCipherSuites includes the suites that Go omits by default, such as those with RSA key exchange. The order has no
// effect, because Go always offers the strongest suites first.
func allCipherSuites() (ids []uint16) {
	for _, suite := range append(tls.CipherSuites(), tls.InsecureCipherSuites()...) {
		ids = append(ids, suite.ID)
	}
	return ids
}

// sendEnvelope starts a mail transaction.
func (s *smtpSession) sendEnvelope(from, to string) error {
	if _, err := s.command(anySuccess, "MAIL FROM:<"+from+">"); err != nil {
		return err
	}
	_, err := s.command(anySuccess, "RCPT TO:<"+to+">")
	return err
}

// sendMessage completes a mail transaction, and returns the server's final reply.
func (s *smtpSession) sendMessage(raw []byte) (reply string, err error) {
	if _, err := s.command(354, "DATA"); err != nil {
		return "", err
	}

	s.setTimeout(finalReplyTimeout)
	data := s.out.DotWriter()
	if _, err := data.Write(raw); err != nil {
		return "", err
	}
	if err := data.Close(); err != nil {
		return "", err
	}

	code, text, err := s.in.ReadResponse(anySuccess)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%d %s", code, text), nil
}

func (s *smtpSession) setTimeout(d time.Duration) {
	_ = s.conn.SetDeadline(time.Now().Add(d)) // fails only on a closed connection, as the next read does
}
