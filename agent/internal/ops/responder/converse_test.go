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

// script is a client that has said everything at once.
type script struct {
	io.Reader
	bytes.Buffer
}

func (s *script) Read(b []byte) (int, error)       { return s.Reader.Read(b) }
func (s *script) Write(b []byte) (int, error)      { return s.Buffer.Write(b) }
func (s *script) Close() error                     { return nil }
func (s *script) LocalAddr() net.Addr              { return nil }
func (s *script) RemoteAddr() net.Addr             { return nil }
func (s *script) SetDeadline(time.Time) error      { return nil }
func (s *script) SetReadDeadline(time.Time) error  { return nil }
func (s *script) SetWriteDeadline(time.Time) error { return nil }

var testHost = host{name: "mx.example.org", tls: &tls.Config{}, patience: Patience{time.Minute, time.Minute}}

func blocked() Refusal { return Refusal{Text: "you are blocked"} }

// plays returns the codes that the client gets, and the whole text.
func plays(in string, refusal func() Refusal) (codes, text string, told bool, err error) {
	s := &script{Reader: strings.NewReader(in)}
	told, err = testHost.converse(s, refusal)
	text = s.Buffer.String()
	var all []string
	for _, l := range strings.Split(strings.TrimSuffix(text, "\r\n"), "\r\n") {
		if len(l) > 3 && l[3] == ' ' {
			all = append(all, l[:3])
		}
	}
	return strings.Join(all, " "), text, told, err
}

func TestConverse(t *testing.T) {
	for _, c := range []struct {
		what, in, codes string
		told            bool
	}{
		{"one recipient", "EHLO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<c@d>\r\nQUIT\r\n", "220 250 250 450 221", true},
		{"pipelined", "EHLO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<c@d>\r\nRCPT TO:<e@d>\r\nDATA\r\nRSET\r\nQUIT\r\n", "220 250 250 450 450 450 250 221", true},
		{"an old client", "helo a\nmail from:<>\nrcpt to:<c@d>\nquit\n", "220 250 250 450 221", true},
		{"no order", "RCPT TO:<c@d>\r\nMAIL FROM:<a@b>\r\nDATA\r\nQUIT\r\n", "220 503 503 503 221", false},
		{"RSET forgets the sender", "EHLO a\r\nMAIL FROM:<a@b>\r\nRSET\r\nRCPT TO:<c@d>\r\n", "220 250 250 250 503", false},
		{"login", "EHLO a\r\nAUTH PLAIN AGEAYg==\r\nQUIT\r\n", "220 250 502 221", false},
		{"gone after the greeting", "", "220", false},
		{"text behind STARTTLS", "EHLO a\r\nSTARTTLS\r\nMAIL FROM:<a@b>\r\n", "220 250 501", false},
		{"another protocol", strings.Repeat("GET / HTTP/1.1\r\n", 50), "220" + strings.Repeat(" 502", maxMistakes+1) + " 421", false},
		{"no end of line", "EHLO " + strings.Repeat("a", 100_000), "220 500", false},
	} {
		codes, _, told, _ := plays(c.in, blocked)
		if codes != c.codes || told != c.told {
			t.Errorf("%s: %s, told %v; want %s, told %v", c.what, codes, told, c.codes, c.told)
		}
	}
	if _, _, _, err := plays(strings.Repeat("NOOP\r\n", 1000), blocked); !errors.Is(err, errLimit) {
		t.Errorf("a client that never ends: %v", err)
	}
}

func TestRefusal(t *testing.T) {
	long := strings.TrimSpace(strings.Repeat("0123456789 ", 100))
	for _, c := range []struct {
		r    Refusal
		want string // the text as a sender puts it together
	}{
		{Refusal{Text: "blocked"}, "450 4.7.1 blocked"},
		{Refusal{Text: "blocked", ForGood: true}, "550 5.7.1 blocked"},
		{Refusal{Text: "a\r\n250 Ok\x00\u00e9"}, "450 4.7.1 a??250 Ok??"},
		{Refusal{Text: long}, "450 4.7.1 " + long},
		{Refusal{Text: strings.Repeat("x", 600)}, "450 4.7.1 " + strings.Repeat("x", 500) + " " + strings.Repeat("x", 100)},
	} {
		lines := c.r.lines()
		var words []string
		for i, l := range lines {
			if len(l)+2 > maxReply {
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

// The refusal is asked for each recipient: a block may end meanwhile, and then the conversation ends too.
func TestRefusalChanges(t *testing.T) {
	n := 0
	_, text, _, _ := plays("EHLO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<c@d>\r\nRCPT TO:<c@d>\r\nNOOP\r\n", func() Refusal {
		n++
		return Refusal{Text: fmt.Sprint("number ", n), Over: n == 2}
	})
	if !strings.HasSuffix(text, "450 4.7.1 number 1\r\n421 4.7.0 number 2\r\n") {
		t.Error(text)
	}
}

var reply = regexp.MustCompile(`^[2-5][0-9][0-9][ -][ -~]*$`)

// FuzzConverse: whatever a client says, the answers are lines of SMTP, of a bounded number and length, and have nothing of it.
func FuzzConverse(f *testing.F) {
	f.Add([]byte("EHLO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<c@d>\r\nDATA\r\nQUIT\r\n"))
	f.Add([]byte("STARTTLS\r\n\x16\x03\x01\x02\x00\x01"))
	f.Add([]byte("HELO \x1b[31m\nRCPT\n\n\r\r\n"))
	known := map[string]bool{}
	f.Fuzz(func(t *testing.T, in []byte) {
		at := bytes.Index(bytes.ToUpper(in), []byte("STARTTLS"))
		_, text, _, _ := plays(string(in), blocked)
		if at >= 0 && strings.Contains(text, "Go ahead\r\n") {
			text, _, _ = strings.Cut(text, "Go ahead\r\n") // an alert of TLS may follow
			text += "Go ahead\r\n"
		}
		all := strings.Split(text, "\r\n")
		if len(all) > 8*(maxCommands+2) || all[len(all)-1] != "" {
			t.Fatalf("%d lines", len(all))
		}
		for _, l := range all[:len(all)-1] {
			if !reply.MatchString(l) || len(l)+2 > maxReply {
				t.Fatalf("no line of SMTP: %q", l)
			}
			known[l] = true
		}
		if len(known) > 40 { // there are so many answers and no more, whatever was said
			t.Fatalf("%d different answers", len(known))
		}
	})
}
