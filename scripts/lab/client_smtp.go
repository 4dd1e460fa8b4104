//go:build linux

package lab

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// session is the client side of an SMTP connection. It sends its input verbatim, and limits the size of each reply and
// the time to wait for it. net/smtp is unsuitable because it has no such limits, validates commands and rejects line
// breaks.
type session struct {
	conn              net.Conn
	reader            *bufio.Reader
	timeout           time.Duration // timeout for each reply
	stopCloseOnCancel func() bool
}

const (
	maxReplyLine  = 2048 // in bytes; well above the 512 that RFC 5321 section 4.5.3.1.5 allows
	maxReplyLines = 100
)

// dialSession connects to the server without reading the greeting.
func dialSession(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort,
	timeout time.Duration) (*session, error) {
	conn, err := h.Dial(ctx, from, to)
	if err != nil {
		return nil, err
	}
	return newSession(ctx, conn, timeout), nil
}

// newSession returns an SMTP session over conn. When ctx ends, conn is closed, which interrupts any pending read.
func newSession(ctx context.Context, conn net.Conn, timeout time.Duration) *session {
	s := &session{conn: conn, reader: bufio.NewReaderSize(conn, maxReplyLine), timeout: timeout}
	s.stopCloseOnCancel = context.AfterFunc(ctx, func() { conn.Close() })
	return s
}

func (s *session) close() {
	s.stopCloseOnCancel()
	s.conn.Close()
}

// quit sends QUIT and closes the session. Servers log a session that ends without QUIT differently.
func (s *session) quit() {
	_, _, _ = s.command("QUIT")
	s.close()
}

// command sends one line and reads one reply. The server treats a line that contains CR LF as several commands, so
// later replies are then out of step with the commands.
func (s *session) command(line string) (code int, text string, err error) {
	if err := s.write(line + "\r\n"); err != nil {
		return 0, "", err
	}
	return s.readReply()
}

func (s *session) write(text string) error {
	if err := s.conn.SetWriteDeadline(time.Now().Add(s.timeout)); err != nil {
		return err
	}
	_, err := io.WriteString(s.conn, text)
	return err
}

// readLine reads one line and strips the line ending.
func (s *session) readLine() (string, error) {
	if err := s.conn.SetReadDeadline(time.Now().Add(s.timeout)); err != nil {
		return "", err
	}
	line, err := s.reader.ReadSlice('\n')
	return strings.TrimRight(string(line), "\r\n"), err
}

// startTLS upgrades the session to TLS. It does not verify the certificate, because the lab's servers use self-signed
// ones.
func (s *session) startTLS() error {
	code, text, err := s.command("STARTTLS")
	if err != nil || code != codeGreeting {
		return errors.Join(fmt.Errorf("STARTTLS: %d %s", code, text), err)
	}

	conn := tls.Client(s.conn, &tls.Config{InsecureSkipVerify: true})
	if err := s.conn.SetDeadline(time.Now().Add(s.timeout)); err != nil {
		return err
	}
	if err := conn.Handshake(); err != nil {
		return fmt.Errorf("TLS: %w", err)
	}

	s.conn = conn
	s.reader = bufio.NewReaderSize(conn, maxReplyLine)
	return nil
}

// readReply reads one SMTP reply, which may span several lines, and returns the code and the text of the last line. All
// other lines have a hyphen after the code:
//
//	250-mx1.example.org
//	250 PIPELINING
func (s *session) readReply() (code int, text string, err error) {
	if err := s.conn.SetReadDeadline(time.Now().Add(s.timeout)); err != nil {
		return 0, "", err
	}

	for n := range maxReplyLines {
		// After a pregreet, postscreen leaves its multi-line greeting ("220-") unfinished and continues with the reply
		// to the early command. A different code therefore ends the reply.
		if n > 0 {
			next, err := s.reader.Peek(3)
			if err != nil {
				return 0, "", err
			}
			if string(next) != strconv.Itoa(code) {
				return code, "", nil
			}
		}

		raw, err := s.reader.ReadSlice('\n')
		if err != nil {
			return 0, "", err
		}
		line := strings.TrimRight(string(raw), "\r\n")
		if len(line) < 3 {
			return 0, "", fmt.Errorf("short reply %q", line)
		}

		code, err = strconv.Atoi(line[:3])
		if err != nil {
			return 0, "", fmt.Errorf("reply without a code: %q", line)
		}
		isLast := len(line) == 3 || line[3] != '-'
		if isLast {
			return code, strings.TrimSpace(line[3:]), nil
		}
	}
	return 0, "", errors.New("reply has too many lines")
}

// contextEnded reports whether ctx is canceled or past its deadline. ctx.Err alone is not enough, because an operation
// with the same deadline may fail slightly before ctx.Err is set.
func contextEnded(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	isPastDeadline := ok && !time.Now().Before(deadline)
	return ctx.Err() != nil || isPastDeadline
}

// isTimeout reports whether err is a timeout, which indicates dropped packets, as opposed to any kind of response.
func isTimeout(err error) bool {
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, syscall.ETIMEDOUT) {
		return true
	}
	var netErr net.Error
	return errors.As(err, &netErr) && netErr.Timeout()
}
