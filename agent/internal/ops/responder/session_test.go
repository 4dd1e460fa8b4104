package responder

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"
)

// scriptedConn is a net.Conn that supplies fixed client input and records the replies.
type scriptedConn struct {
	io.Reader
	bytes.Buffer
}

func (s *scriptedConn) Read(b []byte) (int, error)       { return s.Reader.Read(b) }
func (s *scriptedConn) Write(b []byte) (int, error)      { return s.Buffer.Write(b) }
func (s *scriptedConn) Close() error                     { return nil }
func (s *scriptedConn) LocalAddr() net.Addr              { return nil }
func (s *scriptedConn) RemoteAddr() net.Addr             { return nil }
func (s *scriptedConn) SetDeadline(time.Time) error      { return nil }
func (s *scriptedConn) SetReadDeadline(time.Time) error  { return nil }
func (s *scriptedConn) SetWriteDeadline(time.Time) error { return nil }

var testSessionConfig = sessionConfig{
	name:     "mx.example.org",
	tls:      &tls.Config{},
	timeouts: Timeouts{time.Minute, time.Minute},
}

func blockedRejection() Rejection { return Rejection{Text: "you are blocked"} }

// runScript runs a session with the given client input, and returns the reply codes and the full output.
func runScript(in string, rejection func() Rejection) (codes, text string, rejected bool, err error) {
	s := &scriptedConn{Reader: strings.NewReader(in)}
	rejected, err = testSessionConfig.runSession(s, rejection)
	text = s.Buffer.String()
	var all []string
	for _, l := range strings.Split(strings.TrimSuffix(text, "\r\n"), "\r\n") {
		if len(l) > 3 && l[3] == ' ' {
			all = append(all, l[:3])
		}
	}
	return strings.Join(all, " "), text, rejected, err
}

func TestSessionReplyCodes(t *testing.T) {
	for _, c := range []struct {
		what, in, codes string
		rejected        bool
	}{
		{"one recipient", "EHLO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<c@d>\r\nQUIT\r\n", "220 250 250 450 221", true},
		{"pipelined", "EHLO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<c@d>\r\nRCPT TO:<e@d>\r\nDATA\r\nRSET\r\nQUIT\r\n", "220 250 250 450 450 450 250 221", true},
		{"an old client", "helo a\nmail from:<>\nrcpt to:<c@d>\nquit\n", "220 250 250 450 221", true},
		{"commands out of order", "RCPT TO:<c@d>\r\nMAIL FROM:<a@b>\r\nDATA\r\nQUIT\r\n", "220 503 503 503 221", false},
		{"RSET forgets the sender", "EHLO a\r\nMAIL FROM:<a@b>\r\nRSET\r\nRCPT TO:<c@d>\r\n", "220 250 250 250 503", false},
		{"login", "EHLO a\r\nAUTH PLAIN AGEAYg==\r\nQUIT\r\n", "220 250 502 221", false},
		{"gone after the greeting", "", "220", false},
		{"text behind STARTTLS", "EHLO a\r\nSTARTTLS\r\nMAIL FROM:<a@b>\r\n", "220 250 501", false},
		{"another protocol", strings.Repeat("GET / HTTP/1.1\r\n", 50), "220" + strings.Repeat(" 502", maxProtocolErrors+1) + " 421", false},
		{"no end of line", "EHLO " + strings.Repeat("a", 100_000), "220 500", false},
	} {
		codes, _, rejected, _ := runScript(c.in, blockedRejection)
		if codes != c.codes || rejected != c.rejected {
			t.Errorf("%s: %s, rejected %v; want %s, rejected %v", c.what, codes, rejected, c.codes, c.rejected)
		}
	}
	if _, _, _, err := runScript(strings.Repeat("NOOP\r\n", 1000), blockedRejection); !errors.Is(err, errLimitExceeded) {
		t.Errorf("endless commands: %v", err)
	}
}

func TestRejectionIsWrappedAndSanitized(t *testing.T) {
	long := strings.TrimSpace(strings.Repeat("0123456789 ", 100))
	for _, c := range []struct {
		r    Rejection
		want string // the reply after the sender has joined its lines
	}{
		{Rejection{Text: "blocked"}, "450 4.7.1 blocked"},
		{Rejection{Text: "blocked", Permanent: true}, "550 5.7.1 blocked"},
		{Rejection{Text: "a\r\n250 Ok\x00\u00e9"}, "450 4.7.1 a??250 Ok??"},
		{Rejection{Text: long}, "450 4.7.1 " + long},
		{Rejection{Text: strings.Repeat("x", 600)}, "450 4.7.1 " + strings.Repeat("x", 500) + " " + strings.Repeat("x", 100)},
	} {
		lines := c.r.lines()
		var words []string
		for i, l := range lines {
			if len(l)+2 > maxReplyLength {
				t.Errorf("a line of %d bytes", len(l))
			}
			if sep := l[3]; sep == ' ' != (i == len(lines)-1) {
				t.Errorf("line %d of %d: %.20s", i, len(lines), l)
			}
			words = append(words, l[len("450 4.7.1 "):])
		}
		if got := lines[len(lines)-1][:len("450 4.7.1 ")] + strings.Join(words, " "); got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}

// The rejection is computed for each recipient, so a block that expires during a session ends the session.
func TestSessionEndsWhenBlockExpires(t *testing.T) {
	n := 0
	_, text, _, _ := runScript("EHLO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<c@d>\r\nRCPT TO:<c@d>\r\nNOOP\r\n", func() Rejection {
		n++
		return Rejection{Text: fmt.Sprint("number ", n), Unblocked: n == 2}
	})
	if !strings.HasSuffix(text, "450 4.7.1 number 1\r\n421 4.7.0 number 2\r\n") {
		t.Error(text)
	}
}

var replyLinePattern = regexp.MustCompile(`^[2-5][0-9][0-9][ -][ -~]*$`)

// FuzzConverse checks that replies are valid SMTP lines, are bounded in number and length, and never echo client input.
func FuzzConverse(f *testing.F) {
	f.Add([]byte("EHLO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<c@d>\r\nDATA\r\nQUIT\r\n"))
	f.Add([]byte("STARTTLS\r\n\x16\x03\x01\x02\x00\x01"))
	f.Add([]byte("HELO \x1b[31m\nRCPT\n\n\r\r\n"))
	known := map[string]bool{}
	f.Fuzz(func(t *testing.T, in []byte) {
		at := bytes.Index(bytes.ToUpper(in), []byte("STARTTLS"))
		_, text, _, _ := runScript(string(in), blockedRejection)
		if at >= 0 && strings.Contains(text, "Ready to start TLS\r\n") {
			text, _, _ = strings.Cut(text, "Ready to start TLS\r\n") // a TLS alert may follow
			text += "Ready to start TLS\r\n"
		}
		all := strings.Split(text, "\r\n")
		if len(all) > 8*(maxCommands+2) || all[len(all)-1] != "" {
			t.Fatalf("%d lines", len(all))
		}
		for _, l := range all[:len(all)-1] {
			if !replyLinePattern.MatchString(l) || len(l)+2 > maxReplyLength {
				t.Fatalf("invalid SMTP reply line: %q", l)
			}
			known[l] = true
		}
		if len(known) > 40 { // the set of replies is fixed, whatever the input
			t.Fatalf("%d distinct replies", len(known))
		}
	})
}
