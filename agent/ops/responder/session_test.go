package responder

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/netip"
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

func blockedRejection() Rejection { return Rejection{Text: "you are blocked"} }

// A transcript is the outcome of a session.
type transcript struct {
	text     string // all that the server sent
	rejected bool
}

// runScript runs a session with the given client input.
func runScript(in string, rejection func() Rejection) transcript {
	server := &Server{
		options: ServerOptions{
			Name:     "mx.example.org",
			Timeouts: Timeouts{Command: time.Minute, Session: time.Minute},
			Reject:   func(netip.AddrPort) Rejection { return rejection() },
		},
		tlsConfig: &tls.Config{},
	}

	conn := &scriptedConn{Reader: strings.NewReader(in)}
	rejected := server.runSession(conn, netip.MustParseAddrPort("192.0.2.7:40000"))
	return transcript{conn.Buffer.String(), rejected}
}

// codes returns the code of each reply, separated by spaces.
func (tr transcript) codes() string {
	var codes []string
	for line := range strings.SplitSeq(tr.text, "\r\n") {
		if isLastOfReply := len(line) > 3 && line[3] == ' '; isLastOfReply {
			codes = append(codes, line[:3])
		}
	}
	return strings.Join(codes, " ")
}

func TestSessionReplyCodes(t *testing.T) {
	const mail, rcpt = "MAIL FROM:<a@b>\r\n", "RCPT TO:<c@d>\r\n"
	for _, tt := range []struct {
		name, input, codes string
		rejected           bool
	}{
		{"one recipient", "EHLO a\r\n" + mail + rcpt + "QUIT\r\n", "220 250 250 450 221", true},
		{"pipelined", "EHLO a\r\n" + mail + rcpt + "RCPT TO:<e@d>\r\nDATA\r\nRSET\r\nQUIT\r\n",
			"220 250 250 450 450 450 250 221", true},
		{"an old client", "helo a\nmail from:<>\nrcpt to:<c@d>\nquit\n", "220 250 250 450 221", true},
		{"commands out of order", rcpt + mail + "DATA\r\nQUIT\r\n", "220 503 503 503 221", false},
		{"RSET forgets the sender", "EHLO a\r\n" + mail + "RSET\r\n" + rcpt, "220 250 250 250 503", false},
		{"login", "EHLO a\r\nAUTH PLAIN AGEAYg==\r\nQUIT\r\n", "220 250 502 221", false},
		{"disconnect after the greeting", "", "220", false},
		{"text after STARTTLS", "EHLO a\r\nSTARTTLS\r\n" + mail, "220 250 501", false},
		{"another protocol", strings.Repeat("GET / HTTP/1.1\r\n", 50),
			"220" + strings.Repeat(" 502", maxProtocolErrors+1) + " 421", false},
		{"no end of line", "EHLO " + strings.Repeat("a", 100_000), "220 500", false},
	} {
		got := runScript(tt.input, blockedRejection)
		if got.codes() != tt.codes {
			t.Errorf("%s: got the replies %s, want %s", tt.name, got.codes(), tt.codes)
		}
		if got.rejected != tt.rejected {
			t.Errorf("%s: rejected = %t, want %t", tt.name, got.rejected, tt.rejected)
		}
	}
}

func TestSessionLimitsCommands(t *testing.T) {
	got := runScript(strings.Repeat("NOOP\r\n", 1000), blockedRejection)
	if want := "220" + strings.Repeat(" 250", maxCommands) + " 421"; got.codes() != want {
		t.Errorf("a session with 1000 commands got the replies %s, want %s", got.codes(), want)
	}
}

func TestRejectionIsWrappedAndSanitized(t *testing.T) {
	long := strings.TrimSpace(strings.Repeat("0123456789 ", 100))
	for _, tt := range []struct {
		rejection Rejection
		want      string // the reply after the sender has joined its lines
	}{
		{Rejection{Text: "blocked"}, "450 4.7.1 blocked"},
		{Rejection{Text: "blocked", Permanent: true}, "550 5.7.1 blocked"},
		{Rejection{Text: "a\r\n250 Ok\x00\u00e9"}, "450 4.7.1 a??250 Ok??"},
		{Rejection{Text: long}, "450 4.7.1 " + long},
		// A line has room for 500 bytes of text, besides the codes and CRLF.
		{Rejection{Text: strings.Repeat("x", 600)},
			"450 4.7.1 " + strings.Repeat("x", 500) + " " + strings.Repeat("x", 100)},
	} {
		lines := tt.rejection.lines()

		const codeLength = len("450 4.7.1 ")
		var texts []string
		for i, line := range lines {
			if n := len(line + "\r\n"); n > maxReplyLength {
				t.Errorf("line %d has %d bytes, want at most %d", i+1, n, maxReplyLength)
			}
			isLast := i == len(lines)-1
			endsReply := line[3] == ' '
			if endsReply != isLast {
				t.Errorf("line %d of %d begins with %.20q, want a space after the code only in the last",
					i+1, len(lines), line)
			}
			texts = append(texts, line[codeLength:])
		}

		codes := lines[len(lines)-1][:codeLength]
		if got := codes + strings.Join(texts, " "); got != tt.want {
			t.Errorf("the joined reply is %q, want %q", got, tt.want)
		}
	}
}

// The rejection is computed for each recipient, so a block that expires during a session ends the session.
func TestSessionEndsWhenBlockExpires(t *testing.T) {
	const script = "EHLO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<c@d>\r\nRCPT TO:<c@d>\r\nNOOP\r\n"
	calls := 0
	unblockAtSecondCall := func() Rejection {
		calls++
		return Rejection{Text: fmt.Sprint("number ", calls), Unblocked: calls == 2}
	}

	text := runScript(script, unblockAtSecondCall).text

	if want := "450 4.7.1 number 1\r\n421 4.7.0 number 2\r\n"; !strings.HasSuffix(text, want) {
		t.Errorf("the server sent %q, want it to end with %q", text, want)
	}
}

var replyLinePattern = regexp.MustCompile(`^[2-5][0-9][0-9][ -][ -~]*$`)

// FuzzConverse checks that replies are valid SMTP lines, are bounded in number and length, and never echo client input.
func FuzzConverse(f *testing.F) {
	f.Add([]byte("EHLO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<c@d>\r\nDATA\r\nQUIT\r\n"))
	f.Add([]byte("STARTTLS\r\n\x16\x03\x01\x02\x00\x01"))
	f.Add([]byte("HELO \x1b[31m\nRCPT\n\n\r\r\n"))
	seenReplies := map[string]bool{}

	f.Fuzz(func(t *testing.T, in []byte) {
		text := runScript(string(in), blockedRejection).text
		const ready = "Ready to start TLS\r\n"
		hasSTARTTLS := bytes.Contains(bytes.ToUpper(in), []byte("STARTTLS"))
		if before, _, found := strings.Cut(text, ready); found && hasSTARTTLS {
			text = before + ready // a TLS alert may follow
		}

		text, isComplete := strings.CutSuffix(text, "\r\n")
		if !isComplete {
			t.Fatalf("the server sent %q, want it to end with CRLF", text)
		}
		lines := strings.Split(text, "\r\n")
		// The greeting, each command and the last notice get one reply, of fewer than eight lines.
		if limit := 8 * (maxCommands + 2); len(lines) >= limit {
			t.Fatalf("the server sent %d lines, want fewer than %d", len(lines), limit)
		}

		for _, line := range lines {
			if !replyLinePattern.MatchString(line) || len(line+"\r\n") > maxReplyLength {
				t.Fatalf("invalid SMTP reply line: %q", line)
			}
			seenReplies[line] = true
		}
		if len(seenReplies) > 40 { // the set of replies is fixed, whatever the input
			t.Fatalf("got %d distinct replies, want at most 40", len(seenReplies))
		}
	})
}
