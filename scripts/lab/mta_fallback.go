//go:build linux

package lab

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"
)

// Fallback is a small in-process SMTP server that logs in Postfix's format, for machines where Postfix is
// unavailable. Tests of the agent's log handling may use it, but tests of Postfix's behavior must not.
//
// It logs connects, disconnects, unknown recipients, denied relay attempts, failed logins and accepted mail. It has no
// postscreen, process limit or error limit.
//
// A connection passes through three layers. loggingListener wraps it in a loggedConn, which logs the connect and the
// disconnect. Package go-smtp speaks the protocol, and calls a serverSession for each command. That accepts or rejects
// the command, and logs what smtpd would.
type Fallback struct {
	workDir    string
	opts       Options
	servers    []*smtp.Server
	listeners  []net.Listener
	serving    sync.WaitGroup
	pidCounter atomic.Uint32 // counter that gives each session its own fake smtpd PID

	mu  sync.Mutex
	log *os.File // nil after Stop
}

// StartFallback starts the built-in SMTP server that replaces Postfix, on ports 25 and 587 of host. It uses the options
// Recipients, Password, Hostname, AuthOnMX and MyNetworks (only for postconf output).
func StartFallback(ctx context.Context, host *Host, workDir string, o Options) (*Fallback, error) {
	workDir, err := filepath.Abs(workDir)
	if err != nil {
		return nil, err
	}

	f := &Fallback{workDir: workDir, opts: o.withDefaults()}
	for _, dir := range []string{"log", "bin"} {
		if err := os.MkdirAll(filepath.Join(workDir, dir), 0o755); err != nil {
			return nil, err
		}
	}
	if err := os.WriteFile(filepath.Join(f.Bin(), "postconf"), []byte(f.postconfScript()), 0o755); err != nil {
		return nil, err
	}

	f.log, err = openLog(f.LogPath())
	if err != nil {
		return nil, err
	}

	for _, service := range []struct {
		addr, tag string
		auth      bool
	}{
		{":25", "postfix/smtpd", f.opts.AuthOnMX},
		{":587", "postfix/submission/smtpd", true},
	} {
		ln, err := host.Listen(ctx, service.addr)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("listen on %s of %s: %w", service.addr, host.name, err), f.Stop())
		}

		s := smtp.NewServer(&smtpBackend{server: f, tag: service.tag, offersAuth: service.auth})
		s.Domain = f.opts.Hostname
		s.AllowInsecureAuth = true
		s.ReadTimeout = 5 * time.Minute
		s.WriteTimeout = time.Minute
		s.ErrorLog = log.New(io.Discard, "", 0)

		f.servers = append(f.servers, s)
		f.listeners = append(f.listeners, ln)
		f.serving.Go(func() { _ = s.Serve(&loggingListener{ln, f, service.tag}) })
	}

	if err := host.lab.stopOnClose(f); err != nil {
		return nil, errors.Join(err, f.Stop())
	}
	return f, nil
}

func openLog(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
}

// postconfScript returns a fake postconf that supports the two parameters that the agent queries.
func (f *Fallback) postconfScript() string {
	return fmt.Sprintf(`#!/bin/sh
bare=
for a; do
	case $a in
	-*h*) bare=1 ;;
	-*) ;;
	maillog_file) v='%s' ;;
	mynetworks) v='%s' ;;
	*) echo "postconf: warning: $a: unknown parameter" >&2; continue ;;
	esac
	case $a in -*) ;; *) [ "$bare" ] && echo "$v" || echo "$a = $v" ;; esac
done
`, f.LogPath(), f.opts.myNetworksValue())
}

// Name returns a name that distinguishes this server from Postfix.
func (f *Fallback) Name() string { return "built-in SMTP server" }

// LogPath returns the path of the Postfix-format log.
func (f *Fallback) LogPath() string { return filepath.Join(f.workDir, "log/mail.log") }

// Bin returns a directory with a fake postconf that supports maillog_file and mynetworks.
func (f *Fallback) Bin() string { return filepath.Join(f.workDir, "bin") }

// Rotate renames the log and starts a new one.
func (f *Fallback) Rotate() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.log == nil {
		return errors.New("the server is stopped")
	}

	rotatedPath := f.LogPath() + "." + time.Now().Format("20060102-150405.000")
	if err := os.Rename(f.LogPath(), rotatedPath); err != nil {
		return err
	}
	next, err := openLog(f.LogPath())
	if err != nil {
		return err
	}
	_ = f.log.Close()
	f.log = next
	return nil
}

// Stop closes all connections. It is safe to call more than once.
func (f *Fallback) Stop() error {
	for i, s := range f.servers {
		_ = s.Close() // Close fails only if the server is already closed.
		// Close the listener too, because the server only tracks it once Serve has started.
		_ = f.listeners[i].Close()
	}
	f.serving.Wait()

	f.mu.Lock()
	defer f.mu.Unlock()
	if f.log == nil {
		return nil
	}
	err := f.log.Close()
	f.log = nil
	return err
}

// logf writes one log line in the format of postlogd. Like Postfix, it replaces unprintable characters, because clients
// control parts of the line.
func (f *Fallback) logf(tag string, pid uint32, format string, args ...any) {
	text := strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, fmt.Sprintf(format, args...))
	host, _, _ := strings.Cut(f.opts.Hostname, ".")

	f.mu.Lock()
	defer f.mu.Unlock()
	if f.log != nil {
		fmt.Fprintf(f.log, "%s %s %s[%d]: %s\n", time.Now().Format(time.Stamp), host, tag, pid, text)
	}
}

// loggingListener assigns a fake PID to each connection and logs its connect and disconnect.
type loggingListener struct {
	net.Listener
	server *Fallback
	tag    string
}

func (l *loggingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	peer := "unknown[unknown]"
	if remote, err := netip.ParseAddrPort(c.RemoteAddr().String()); err == nil {
		peer = fmt.Sprintf("unknown[%s]", remote.Addr().Unmap())
	}

	conn := &loggedConn{Conn: c, listener: l, pid: 1000 + l.server.pidCounter.Add(1), peer: peer}
	conn.logf("connect from %s", peer)
	return conn, nil
}

// A loggedConn is a connection that logs its disconnect with the counts of its commands, as smtpd does:
//
//	disconnect from unknown[192.0.2.7] rcpt=1/3 commands=3/5
type loggedConn struct {
	net.Conn
	listener *loggingListener
	pid      uint32
	peer     string
	once     sync.Once

	// mu guards the command counters for the disconnect line, because Close may run in another goroutine.
	mu                     sync.Mutex
	authCount, authOKCount int
	rcptCount, rcptOKCount int
	otherOKCount           int
}

// logf writes a log line with the tag and PID of the connection's smtpd.
func (c *loggedConn) logf(format string, args ...any) {
	c.listener.server.logf(c.listener.tag, c.pid, format, args...)
}

// increment adds one to a command counter while holding the lock.
func (c *loggedConn) increment(counter *int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*counter++
}

func (c *loggedConn) Close() error {
	c.once.Do(func() {
		c.mu.Lock()
		defer c.mu.Unlock()

		counts := ""
		if c.authCount > 0 {
			counts += " auth=" + formatCommandCount(c.authOKCount, c.authCount)
		}
		if c.rcptCount > 0 {
			counts += " rcpt=" + formatCommandCount(c.rcptOKCount, c.rcptCount)
		}

		succeeded := c.otherOKCount + c.authOKCount + c.rcptOKCount
		total := c.otherOKCount + c.authCount + c.rcptCount
		c.logf("disconnect from %s%s commands=%s", c.peer, counts, formatCommandCount(succeeded, total))
	})
	return c.Conn.Close()
}

// formatCommandCount formats a command counter as Postfix does: "ok/all", or only the total if all commands succeeded.
func formatCommandCount(ok, all int) string {
	if ok == all && all > 0 {
		return fmt.Sprint(all)
	}
	return fmt.Sprintf("%d/%d", ok, all)
}

// An smtpBackend creates the sessions of one port. tag is the program name in their log lines.
type smtpBackend struct {
	server     *Fallback
	tag        string
	offersAuth bool
}

func (b *smtpBackend) NewSession(c *smtp.Conn) (smtp.Session, error) {
	s := &serverSession{backend: b, conn: c.Conn().(*loggedConn), helo: c.Hostname()}
	if b.offersAuth {
		return &authSession{s}, nil
	}
	return s, nil
}

// serverSession is one session of the built-in SMTP server (Fallback).
type serverSession struct {
	backend   *smtpBackend
	conn      *loggedConn
	helo      string
	user      string // authenticated user name
	mechanism string

	from      string
	rcptCount int
	queueID   string // queue ID, assigned at the first accepted recipient
}

func (s *serverSession) Reset() {
	s.from = ""
	s.rcptCount = 0
	s.queueID = ""
}

func (s *serverSession) Logout() error { return nil }

func (s *serverSession) Mail(from string, _ *smtp.MailOptions) error {
	s.from = from
	s.conn.increment(&s.conn.otherOKCount)
	return nil
}

func (s *serverSession) Rcpt(to string, _ *smtp.RcptOptions) error {
	s.conn.increment(&s.conn.rcptCount)

	local, domain, _ := strings.Cut(to, "@")
	isOurDomain := strings.EqualFold(domain, "example.org")
	isSubmission := s.backend.tag != "postfix/smtpd"
	switch {
	case isSubmission && s.user == "":
		return s.rejectRecipient(554, smtp.EnhancedCode{5, 7, 1}, to, "Recipient address rejected: Access denied")
	case !isOurDomain && s.user == "":
		return s.rejectRecipient(554, smtp.EnhancedCode{5, 7, 1}, to, "Relay access denied")
	case isOurDomain && !s.backend.server.hasAccount(local):
		return s.rejectRecipient(550, smtp.EnhancedCode{5, 1, 1}, to,
			"Recipient address rejected: User unknown in virtual mailbox table")
	}

	// The first accepted recipient creates the queue entry.
	if s.queueID == "" {
		s.queueID = rand.Text()[:11]
		login := ""
		if s.user != "" {
			login = fmt.Sprintf(", sasl_method=%s, sasl_username=%s", s.mechanism, s.user)
		}
		s.conn.logf("%s: client=%s%s", s.queueID, s.conn.peer, login)
	}

	s.rcptCount++
	s.conn.increment(&s.conn.rcptOKCount)
	return nil
}

// hasAccount reports whether a local part is one of user1 to userN.
func (f *Fallback) hasAccount(local string) bool {
	var n int
	if _, err := fmt.Sscanf(local, "user%d", &n); err != nil {
		return false
	}
	return n >= 1 && n <= f.opts.Recipients && local == fmt.Sprintf("user%d", n)
}

// rejectRecipient logs a rejection, and returns the error that makes go-smtp send the reply.
func (s *serverSession) rejectRecipient(code int, enhanced smtp.EnhancedCode, to, text string) error {
	id := cmp.Or(s.queueID, "NOQUEUE")
	s.conn.logf("%s: reject: RCPT from %s: %d %d.%d.%d <%s>: %s; from=<%s> to=<%s> proto=ESMTP helo=<%s>",
		id, s.conn.peer, code, enhanced[0], enhanced[1], enhanced[2], to, text, s.from, to, s.helo)
	return &smtp.SMTPError{Code: code, EnhancedCode: enhanced, Message: fmt.Sprintf("<%s>: %s", to, text)}
}

func (s *serverSession) Data(r io.Reader) error {
	size, err := io.Copy(io.Discard, io.LimitReader(r, 10<<20))
	if err != nil {
		return err
	}

	const qmgrPID = 999 // below the PIDs of the sessions
	f := s.backend.server
	f.logf("postfix/cleanup", s.conn.pid, "%s: message-id=<>", s.queueID)
	f.logf("postfix/qmgr", qmgrPID, "%s: from=<%s>, size=%d, nrcpt=%d (queue active)",
		s.queueID, s.from, size, s.rcptCount)
	f.logf("postfix/qmgr", qmgrPID, "%s: removed", s.queueID)
	s.conn.increment(&s.conn.otherOKCount)
	return nil
}

// authSession is a session on a port that offers AUTH.
type authSession struct{ *serverSession }

func (s *authSession) AuthMechanisms() []string { return []string{sasl.Plain, sasl.Login} }

func (s *authSession) Auth(mech string) (sasl.Server, error) {
	check := func(user, password string) error {
		s.conn.increment(&s.conn.authCount)
		f := s.backend.server
		if password != f.opts.Password || !strings.HasSuffix(user, "@example.org") {
			s.conn.logf("warning: %s: SASL %s authentication failed: (reason unavailable), sasl_username=%s",
				s.conn.peer, mech, user)
			return &smtp.SMTPError{
				Code:         535,
				EnhancedCode: smtp.EnhancedCode{5, 7, 8},
				Message:      "Error: authentication failed: (reason unavailable)",
			}
		}

		s.user = user
		s.mechanism = mech
		s.conn.increment(&s.conn.authOKCount)
		return nil
	}

	switch mech {
	case sasl.Plain:
		return sasl.NewPlainServer(func(_, user, password string) error { return check(user, password) }), nil
	case sasl.Login:
		return &loginServer{check: check}, nil
	}
	return nil, smtp.ErrAuthUnknownMechanism
}

// loginServer implements the server side of AUTH LOGIN. The SASL library omits this mechanism as obsolete, but
// attackers use it.
type loginServer struct {
	check       func(user, password string) error
	user        string
	hasUser     bool // whether the client has sent the user name
	hasPrompted bool // whether the server has asked for the user name
}

// Next takes the client's response, and returns the next prompt. The first response is nil, unless the client has sent
// the user name with the AUTH command.
func (l *loginServer) Next(response []byte) (challenge []byte, done bool, err error) {
	switch {
	case l.hasUser:
		return nil, true, l.check(l.user, string(response))
	case response == nil && !l.hasPrompted:
		l.hasPrompted = true
		return []byte("Username:"), false, nil
	default:
		l.user = string(response)
		l.hasUser = true
		return []byte("Password:"), false, nil
	}
}
