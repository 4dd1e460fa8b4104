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
)

// letters writes mails and hands them to a mail server. The envelope has a sender: RFC 5321, section 4.5.5, keeps the empty one for
// messages that a standard demands it for, and replies to other mails are the only automatic ones that have it in RFC 3834.
type letters struct {
	server   string // host:port
	node     string
	from, to string
	plain    func(net.Addr) bool // the way to there needs no TLS
}

// Mail returns the way to a mail address. server is a host:port that takes mail for it without a login.
func Mail(server, node, from, to string) Way {
	l := &letters{server: server, node: node, from: from, to: to, plain: isLoopback}
	return Way{Kind: "mail", To: to, patience: mailPatience, send: l.send, check: l.check}
}

// compose writes a mail as RFC 5322 and RFC 2045 want it. The only texts in the header are ours, and clean ones.
func (l *letters) compose(m *Message) []byte {
	from := mail.Address{Name: "mxshield on " + Clean(l.node, 64), Address: l.from}
	c := NewComposer(m.Time.Local(), from, l.to, subjectOf(l.node, m), m.ID)
	if m.Follows != "" {
		c.Header("In-Reply-To", c.messageID(m.Follows))
		c.Header("References", c.messageID(m.Follows))
	}
	c.Header("Auto-Submitted", "auto-generated") // RFC 3834, section 5: so no absence note answers it
	return c.Text(m.Text())
}

func (l *letters) send(ctx context.Context, m *Message) (answer string, err error) {
	return l.deliver(ctx, l.compose(m))
}

// Deliver hands a mail that is written to a mail server, in one try. server is a host:port that takes it without a login. The server does
// not hear the name of this host.
func Deliver(ctx context.Context, server, from, to string, letter []byte) (answer string, err error) {
	l := &letters{server: server, from: from, to: to, plain: isLoopback}
	return l.deliver(ctx, letter)
}

func (l *letters) deliver(ctx context.Context, letter []byte) (answer string, err error) {
	err = l.talk(ctx, func(c *smtp.Client) error {
		w, err := c.Data()
		if err != nil {
			return err
		}
		if _, err := w.Write(letter); err != nil {
			return err
		}
		r, err := w.CloseWithResponse()
		if err == nil {
			answer = "250 " + r.StatusText
		}
		return err
	})
	return answer, err
}

// check asks whether the server would take a mail, and sends none.
func (l *letters) check(ctx context.Context) error {
	return l.talk(ctx, func(c *smtp.Client) error { return c.Reset() })
}

// talk opens a session, says from whom and to whom, and calls f for the rest. As between mail servers, TLS is used if it works: without it
// the message would go in plain text all the same. A server on this host may demand it.
func (l *letters) talk(ctx context.Context, f func(*smtp.Client) error) error {
	err := l.session(ctx, func(to net.Addr) bool { return !l.plain(to) }, f)
	var (
		answer *smtp.SMTPError
		broken brokenTLS
	)
	switch {
	case errors.As(err, &broken):
		err = l.session(ctx, func(net.Addr) bool { return false }, f)
	case errors.As(err, &answer) && answer.Code == 530: // RFC 3207, section 4
		err = l.session(ctx, func(net.Addr) bool { return true }, f)
	}
	if err != nil && (ctx.Err() != nil || errors.Is(err, os.ErrDeadlineExceeded)) {
		return errors.New("the mail server does not answer in time")
	}
	return refusal(err)
}

// brokenTLS marks that a server offers TLS, and no session comes about with it.
type brokenTLS struct{ error }

func (b brokenTLS) Unwrap() error { return b.error }

func (l *letters) session(ctx context.Context, encrypt func(net.Addr) bool, f func(*smtp.Client) error) error {
	conn, err := l.dial(ctx)
	if err != nil {
		return err
	}
	c := smtp.NewClient(conn)
	defer func() { c.Close() }()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := c.Hello(l.name(conn)); err != nil {
		return err
	}
	if offered, _ := c.Extension("STARTTLS"); offered && encrypt(conn.RemoteAddr()) {
		again, err := l.dial(ctx)
		if err != nil {
			return err
		}
		_ = c.Quit()
		defer context.AfterFunc(ctx, func() { again.Close() })()
		host, _, _ := net.SplitHostPort(l.server)
		if c, err = smtp.NewClientStartTLS(again, &tls.Config{ServerName: host, InsecureSkipVerify: true}); err != nil {
			c = smtp.NewClient(again) // for the deferred Close
			return brokenTLS{err}
		}
		if err := c.Hello(l.name(again)); err != nil { // the handshake is a part of it
			return brokenTLS{err}
		}
	}
	if err := c.Mail(l.from, nil); err != nil {
		return err
	}
	if err := c.Rcpt(l.to, nil); err != nil {
		return err
	}
	if err := f(c); err != nil {
		return err
	}
	_ = c.Quit() // the mail is delivered, whatever it answers
	return nil
}

func (l *letters) dial(ctx context.Context) (net.Conn, error) {
	d := net.Dialer{Timeout: patience}
	return d.DialContext(ctx, "tcp", l.server)
}

// name is what we call ourselves: RFC 5321, section 4.1.1.1, wants an address from a host without a full name.
func (l *letters) name(conn net.Conn) string {
	odd := func(r rune) bool {
		return r != '-' && r != '.' && (r < '0' || r > 'z' || r > '9' && r < 'A' || r > 'Z' && r < 'a')
	}
	if strings.Contains(l.node, ".") && !strings.ContainsFunc(l.node, odd) {
		return l.node
	}
	host, _, _ := net.SplitHostPort(conn.LocalAddr().String())
	if strings.Contains(host, ":") {
		host = "IPv6:" + host
	}
	return "[" + host + "]"
}

func isLoopback(a net.Addr) bool {
	t, ok := a.(*net.TCPAddr)
	return ok && t.IP.IsLoopback()
}

// refusal marks answers that will be the same at the next try.
func refusal(err error) error {
	var e *smtp.SMTPError
	if !errors.As(err, &e) {
		return err
	}
	err = fmt.Errorf("the mail server answers %d %s", e.Code, Clean(e.Message, 200))
	if e.Code >= 500 {
		return final{err}
	}
	return putOff{err}
}

// putOff marks an answer that will be another one later, such as that of a greylist.
type putOff struct{ error }

// PutOff says whether a mail server only wants to be asked again.
func PutOff(err error) bool {
	var p putOff
	return errors.As(err, &p)
}
