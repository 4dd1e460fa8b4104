package syslog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Besides root, these users send datagrams.
const (
	rootUID   = 0
	mtaUID    = 4242
	nobodyUID = 65534
)

// sendAs sends datagrams to a socket as another user, which must have write permission on the socket.
func sendAs(t *testing.T, uid int, path string, texts ...string) {
	t.Helper()
	if out, err := senderAs(t, uid, path, strings.Join(texts, "\n")).CombinedOutput(); err != nil {
		t.Fatalf("sender: %v, %s", err, out)
	}
}

// senderAs returns a command that sends each line of text as a datagram.
func senderAs(t *testing.T, uid int, path, text string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	must(t, err)
	cmd := exec.Command(self, "-test.run=^TestDatagramSenderHelperProcess$")
	cmd.Env = append(os.Environ(), "SYSLOG_TEST_SOCKET="+path, fmt.Sprintf("SYSLOG_TEST_UID=%d", uid))
	cmd.Stdin = strings.NewReader(text)
	return cmd
}

// TestDatagramSenderHelperProcess is the helper process that sendAs starts.
func TestDatagramSenderHelperProcess(t *testing.T) {
	path := os.Getenv("SYSLOG_TEST_SOCKET")
	if path == "" {
		return // this is not the child process of another test
	}

	uid, err := strconv.Atoi(os.Getenv("SYSLOG_TEST_UID"))
	must(t, err)
	must(t, syscall.Setgroups(nil))
	must(t, syscall.Setgid(uid))
	must(t, syscall.Setuid(uid))

	var in bytes.Buffer
	_, err = in.ReadFrom(os.Stdin)
	must(t, err)

	c, err := net.Dial("unixgram", path)
	must(t, err)
	defer c.Close()
	for line := range strings.SplitSeq(in.String(), "\n") {
		_, err := c.Write([]byte(line))
		must(t, err)
	}
}

// worldAccessibleDir returns a temporary directory that every user can traverse.
func worldAccessibleDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	must(t, os.Chmod(dir, 0o755))
	must(t, os.Chmod(filepath.Dir(dir), 0o755))
	return dir
}

func TestSyslogAcceptsOnlyTrustedSenders(t *testing.T) {
	testenv.Require(t, testenv.Root)
	path := filepath.Join(worldAccessibleDir(t), "run", "log")
	in := New("unixgram", path, Options{
		TrustedUIDs:   []uint32{rootUID, mtaUID},
		RetryInterval: 10 * time.Millisecond,
		Group:         "nogroup",
	})
	r := logtest.Start(t, in, nil)
	if b := r.CommitNext(); !b.CaughtUp || len(b.Lines) != 0 {
		t.Fatalf("first batch = %+v, want an empty one with CaughtUp", b)
	}
	r.WaitState(stream.Following)

	fi, err := os.Stat(path)
	must(t, err)
	if want := os.ModeSocket | 0o660; fi.Mode() != want {
		t.Errorf("mode of the socket = %v, want %v", fi.Mode(), want)
	}
	must(t, os.Chmod(path, 0o666)) // now every user can send, and only credentials distinguish them

	// The two datagrams of the untrusted user are dropped.
	const one = "<22>Jan 31 12:00:00 mx1 postfix/smtpd[1]: connect from unknown[192.0.2.1]"
	sendAs(t, rootUID, path, one)
	sendAs(t, nobodyUID, path, "<22>Jan 31 12:00:00 mx1 postfix/smtpd[1]: forged", "forged")
	sendAs(t, mtaUID, path, "no header", "<22>1 2026-01-31T12:00:00Z mx1 postfix/smtpd 1 - - five\x00", "rsyslogd: x")

	// A datagram becomes at most one line, without control characters and of limited length.
	c, err := net.Dial("unixgram", path)
	must(t, err)
	defer c.Close()
	for _, s := range []string{
		"a\nJan 31 12:00:00 mx1 postfix/smtpd[1]: b\n",
		"\r\n\x00",
		"",
		strings.Repeat("x", stream.MaxLine+100),
	} {
		_, err := c.Write([]byte(s))
		must(t, err)
	}
	r.WantLines(one, "no header", "<22>1 2026-01-31T12:00:00Z mx1 postfix/smtpd 1 - - five", "rsyslogd: x",
		"a Jan 31 12:00:00 mx1 postfix/smtpd[1]: b", strings.Repeat("x", stream.MaxLine))
	r.WaitStatus("counted", func(s stream.Status) bool {
		return s.Untrusted == 2 && s.Truncated == 1 && s.Lines == 6 && strings.Contains(s.Detail, "ignored 2 ")
	})

	checkPassedFDsAreClosed(t, r, path)

	// The socket is recreated after its file is removed.
	must(t, os.Remove(path))
	r.WaitStatus("listening again", func(stream.Status) bool { return exists(path) })
	sendAs(t, rootUID, path, "again")
	for r.Lines[len(r.Lines)-1] != "again" {
		r.CommitNext()
	}
	r.Stop()
	if exists(path) {
		t.Error("the socket file exists after Stop, want it removed")
	}
}

// checkPassedFDsAreClosed sends file descriptors along with datagrams, and checks that the input does not keep them.
func checkPassedFDsAreClosed(t *testing.T, r *logtest.Run, path string) {
	t.Helper()
	const datagrams = 50
	const tolerance = 5 // the test itself opens a few descriptors, but far fewer than it passes
	before := countOpenFDs(t)
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM, 0)
	must(t, err)
	defer unix.Close(fd)

	sent := make(chan error, 1)
	go func() { // sending blocks until the test receives the lines
		var err error
		to := &unix.SockaddrUnix{Name: path}
		standardStreams := unix.UnixRights(unix.Stdin, unix.Stdout, unix.Stderr)
		for range datagrams {
			err = errors.Join(err, unix.Sendmsg(fd, []byte("with a descriptor"), standardStreams, to, 0))
		}
		sent <- err
	}()
	r.CommitUntil(len(r.Lines) + datagrams)
	must(t, <-sent)

	if after := countOpenFDs(t); after > before+tolerance {
		t.Errorf("%d descriptors are open, want about %d as before", after, before)
	}
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func countOpenFDs(t *testing.T) int {
	t.Helper()
	list, err := os.ReadDir("/proc/self/fd")
	must(t, err)
	return len(list)
}

// TestSyslogUnixSocketAppliesBackpressure checks that a slow consumer loses no datagrams on a Unix socket.
func TestSyslogUnixSocketAppliesBackpressure(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	r := logtest.Start(t, New("unixgram", path, Options{TrustedUIDs: []uint32{uint32(os.Getuid())}}), nil)
	r.CommitNext()
	r.WaitStatus("listening", func(stream.Status) bool { return exists(path) })

	const n = 20_000
	go sendNumbered(path, n)
	r.CommitUntil(n)
	logtest.WantEqualLines(t, r.Lines, logtest.NumberedLines(0, n))
}

// TestSyslogDrainsRemovedSocket checks that queued datagrams from a connected sender are not lost when the socket file
// is removed.
func TestSyslogDrainsRemovedSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	opts := Options{TrustedUIDs: []uint32{uint32(os.Getuid())}, RetryInterval: time.Millisecond}
	r := logtest.Start(t, New("unixgram", path, opts), nil)
	r.CommitNext()
	r.WaitStatus("listening", func(stream.Status) bool { return exists(path) })

	// In each round, the socket file is removed in the middle of a few datagrams.
	const rounds, datagrams, removeAfter = 20, 9, 5
	sent := 0
	for range rounds {
		c, err := net.Dial("unixgram", path)
		must(t, err)
		for i := range datagrams { // only the first is received here, so the others queue up
			if i == removeAfter {
				must(t, os.Remove(path))
			}
			must(t, c.SetWriteDeadline(time.Now().Add(time.Second)))
			if _, err := c.Write([]byte(logtest.NumberedLine(sent))); err != nil { // the old socket is already closed
				break
			}
			sent++
			if i == 0 { // the first delivered line proves that the socket is ready
				r.CommitUntil(sent)
			}
		}

		r.WaitStatus("listening again", func(stream.Status) bool {
			must(t, c.SetWriteDeadline(time.Now().Add(time.Second)))
			_, err := c.Write(nil)
			oldSocketClosed := errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOTCONN)
			return oldSocketClosed && exists(path)
		})
		c.Close()
	}

	r.CommitUntil(sent)
	logtest.WantEqualLines(t, r.Lines, logtest.NumberedLines(0, sent))
}

// TestSyslogIgnoresUntrustedFlood floods the socket from untrusted users. Their datagrams must be counted and dropped,
// and no line from a trusted sender may be lost.
func TestSyslogIgnoresUntrustedFlood(t *testing.T) {
	testenv.Require(t, testenv.Root)
	path := filepath.Join(worldAccessibleDir(t), "log")
	r := logtest.Start(t, New("unixgram", path, Options{TrustedUIDs: []uint32{rootUID}}), nil)
	r.CommitNext()
	r.WaitState(stream.Following)
	must(t, os.Chmod(path, 0o666))

	const flood, senders, trustedLines = 20_000, 2, 1000
	const line = "<22>Jan 31 12:00:00 mx1 postfix/smtpd[1]: connect from unknown[192.0.2.1]"
	forged := strings.TrimSuffix(strings.Repeat(line+"\n", flood), "\n")
	flooded := make(chan error, senders)
	for range senders {
		cmd := senderAs(t, nobodyUID, path, forged)
		go func() { flooded <- cmd.Run() }()
	}

	go sendNumbered(path, trustedLines)
	r.CommitUntil(trustedLines)
	logtest.WantEqualLines(t, r.Lines, logtest.NumberedLines(0, trustedLines))

	r.WaitStatus("all are counted", func(s stream.Status) bool { return s.Untrusted == senders*flood })
	for range senders {
		must(t, <-flooded)
	}
}

func TestSyslogReportsOccupiedOrInvalidAddress(t *testing.T) {
	startAndWantFailure := func(t *testing.T, path, wantErr string) *logtest.Run {
		r := logtest.Start(t, New("unixgram", path, Options{RetryInterval: 10 * time.Millisecond}), nil)
		r.CommitNext()
		r.WaitStatus("failed with "+wantErr, func(s stream.Status) bool {
			return s.State == stream.Failed && strings.Contains(s.LastError, wantErr)
		})
		return r
	}

	t.Run("file", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "log")
		must(t, os.WriteFile(path, nil, 0o600))
		startAndWantFailure(t, path, "not a socket")
	})

	t.Run("socket", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "log")
		other, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
		must(t, err)
		r := startAndWantFailure(t, path, "another process")

		// Listening succeeds once the other listener is closed.
		other.Close()
		r.WaitState(stream.Following)
	})
}

func TestSyslogReplacesStaleSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	stale, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM, 0)
	must(t, err)
	must(t, unix.Bind(stale, &unix.SockaddrUnix{Name: path}))
	must(t, unix.Close(stale)) // the file stays

	r := logtest.Start(t, New("unixgram", path, Options{}), nil)
	r.CommitNext()
	r.WaitState(stream.Following)
}

// Only a Unix socket with an absolute path that fits, and a UDP port on a loopback address, are valid.
func TestSyslogRejectsInvalidAddress(t *testing.T) {
	for _, tt := range []struct{ network, address string }{
		{"unixgram", "x"},
		{"unixgram", "/" + strings.Repeat("x", maxSocketPath)},
		{"udp", "0.0.0.0:5514"},
		{"udp", "[::]:5514"},
		{"udp", "192.0.2.1:5514"},
		{"udp", "127.0.0.1:0"},
		{"udp", "localhost:5514"},
		{"tcp", "127.0.0.1:5514"},
	} {
		in := New(tt.network, tt.address, Options{})
		if err := in.Run(context.Background(), nil, nil); err == nil {
			t.Errorf("Run on %s succeeded, want an error", in.ID())
		}
		if s := in.Status(); s.State != stream.Failed || s.LastError == "" {
			t.Errorf("%s: State = %q, LastError = %q; want failed with an error", in.ID(), s.State, s.LastError)
		}
	}
}

// freeUDPAddr returns a loopback UDP address that is currently unused.
func freeUDPAddr(t *testing.T) string {
	t.Helper()
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	must(t, err)
	defer c.Close()
	return c.LocalAddr().String()
}

// TestSyslogUDPCountsKernelDrops checks that datagrams arrive, and that those dropped while the consumer is blocked are
// counted exactly.
func TestSyslogUDPCountsKernelDrops(t *testing.T) {
	addr := freeUDPAddr(t)
	r := logtest.Start(t, New("udp", addr, Options{BufferSize: 4096}), nil)
	r.CommitNext()
	r.WaitState(stream.Following)

	c, err := net.Dial("udp", addr)
	must(t, err)
	defer c.Close()
	sent := 0
	send := func(s string) {
		sent++
		_, err := c.Write([]byte(s))
		must(t, err)
	}

	send("one")
	r.WantLines("one")

	// The test does not receive the second batch, so the input blocks and the socket buffer fills up.
	send("two")
	time.Sleep(6 * time.Millisecond) // if this is too short, the next lines just share a batch with "two"
	for i := range 500 {
		send(fmt.Sprintf("%0200d", i)) // 200 bytes each, far more than BufferSize in total
	}

	deadline := time.Now().Add(logtest.Timeout)
	for {
		// The kernel reports drops only along with a later datagram.
		send("more")
		select {
		case b := <-r.Out:
			r.Commit(b)
		case <-time.After(20 * time.Millisecond):
		}

		s := r.Input.Status()
		if s.Dropped > 0 && len(r.Lines)+int(s.Dropped) == sent {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d lines arrived and %d were dropped, want some drops and %d in total",
				len(r.Lines), s.Dropped, sent)
		}
	}
}

func isControl(c byte) bool { return c < ' ' || c == '\x7f' }

// FuzzDatagram checks that any datagram becomes a single line without control characters.
func FuzzDatagram(f *testing.F) {
	for _, s := range []string{
		"",
		"\x00",
		"<22>Jan 31 12:00:00 mx1 postfix/smtpd[1]: x\n",
		"a\nb\r\n",
		"<22>rsyslogd: imuxsock lost 60 messages from pid 12 due to rate-limiting",
		"<1",
		"<99999>x",
		"\xff\xfe\x7f",
	} {
		f.Add([]byte(s))
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		original := bytes.Clone(b)
		line := record.Sanitize(b)

		for i, c := range line {
			if isControl(c) {
				t.Fatalf("Sanitize(%q) = %q, want no control characters", original, line)
			}
			if before := original[i]; !isControl(before) && before != c {
				t.Fatalf("Sanitize(%q) = %q, want the other characters unchanged", original, line)
			}
		}

		const maxPRILength = len("<191>")
		rest := record.SkipPRI(line)
		if !bytes.HasSuffix(line, rest) || len(line)-len(rest) > maxPRILength {
			t.Fatalf("SkipPRI(%q) = %q, want at most the first %d bytes removed", line, rest, maxPRILength)
		}

		// Adding the line to a batch must not panic.
		out := stream.NewOutput("fuzz", nil, slog.New(slog.DiscardHandler), new(stream.StatusHolder))
		out.Add(line, nil)
	})
}

// FuzzControl checks that malformed ancillary data is handled safely.
func FuzzControl(f *testing.F) {
	f.Add([]byte{})
	f.Add(unix.UnixCredentials(&unix.Ucred{Pid: 1, Uid: 0, Gid: 0}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if msgs, err := unix.ParseSocketControlMessage(b); err == nil {
			for _, m := range msgs {
				if m.Header.Level == unix.SOL_SOCKET && m.Header.Type == unix.SCM_RIGHTS {
					t.Skip("would close descriptors of the test")
				}
			}
		}

		r := &reader{}
		if uid, ok := r.handleControlMessages(b); !ok && uid != 0 {
			t.Errorf("got UID %d without credentials, want 0", uid)
		}
	})
}

// sendNumbered writes n numbered lines to a socket as fast as the socket accepts them.
func sendNumbered(path string, n int) {
	c, err := net.Dial("unixgram", path)
	if err != nil {
		return
	}
	defer c.Close()
	for i := range n {
		if _, err := c.Write([]byte(logtest.NumberedLine(i))); err != nil {
			return
		}
	}
}
