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

	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/parse/record"
	"github.com/mxshield/mxshield/scripts/testenv"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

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
		TrustedUIDs:   []uint32{0, 4242},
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

	const one = "<22>Jan 31 12:00:00 mx1 postfix/smtpd[1]: connect from unknown[192.0.2.1]"
	sendAs(t, 0, path, one)
	sendAs(t, 65534, path, "<22>Jan 31 12:00:00 mx1 postfix/smtpd[1]: forged", "forged")
	sendAs(t, 4242, path, "no header", "<22>1 2026-01-31T12:00:00Z mx1 postfix/smtpd 1 - - five\x00", "rsyslogd: x")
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

	// File descriptors that are passed with a datagram are closed.
	before := countOpenFDs(t)
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM, 0)
	must(t, err)
	defer unix.Close(fd)
	sent := make(chan error, 1)
	go func() { // sending blocks until the test receives the lines
		var err error
		to := &unix.SockaddrUnix{Name: path}
		for range 50 {
			err = errors.Join(err, unix.Sendmsg(fd, []byte("with a descriptor"), unix.UnixRights(0, 1, 2), to, 0))
		}
		sent <- err
	}()
	r.CommitUntil(56)
	must(t, <-sent)
	if after := countOpenFDs(t); after > before+5 {
		t.Errorf("%d descriptors are open, want about %d as before", after, before)
	}

	// The socket is recreated after its file is removed.
	must(t, os.Remove(path))
	r.WaitStatus("listening again", func(stream.Status) bool { return exists(path) })
	sendAs(t, 0, path, "again")
	for r.Lines[len(r.Lines)-1] != "again" {
		r.CommitNext()
	}
	r.Stop()
	if exists(path) {
		t.Error("the socket file exists after Stop, want it removed")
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

	sent := 0
	for range 20 {
		c, err := net.Dial("unixgram", path)
		must(t, err)
		for i := range 9 { // no batch is received here, so the datagrams queue up
			if i == 5 {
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
			return (errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOTCONN)) && exists(path)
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
	r := logtest.Start(t, New("unixgram", path, Options{TrustedUIDs: []uint32{0}}), nil)
	r.CommitNext()
	r.WaitState(stream.Following)
	must(t, os.Chmod(path, 0o666))

	const flood, senders, n = 20_000, 2, 1000
	const line = "<22>Jan 31 12:00:00 mx1 postfix/smtpd[1]: connect from unknown[192.0.2.1]"
	forged := strings.TrimSuffix(strings.Repeat(line+"\n", flood), "\n")
	flooded := make(chan error, senders)
	for range senders {
		cmd := senderAs(t, 65534, path, forged)
		go func() { flooded <- cmd.Run() }()
	}

	go sendNumbered(path, n)
	r.CommitUntil(n)
	logtest.WantEqualLines(t, r.Lines, logtest.NumberedLines(0, n))

	r.WaitStatus("all are counted", func(s stream.Status) bool { return s.Untrusted == senders*flood })
	for range senders {
		must(t, <-flooded)
	}
}

func TestSyslogReportsOccupiedOrInvalidAddress(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))
	c, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(dir, "live"), Net: "unixgram"})
	must(t, err)
	stale, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM, 0)
	must(t, err)
	must(t, unix.Bind(stale, &unix.SockaddrUnix{Name: filepath.Join(dir, "stale")}))
	must(t, unix.Close(stale))

	for name, wantErr := range map[string]string{"file": "not a socket", "live": "another process"} {
		in := New("unixgram", filepath.Join(dir, name), Options{RetryInterval: 10 * time.Millisecond})
		r := logtest.Start(t, in, nil)
		r.CommitNext()
		r.WaitStatus("failed", func(s stream.Status) bool {
			return s.State == stream.Failed && strings.Contains(s.LastError, wantErr)
		})
		if name == "live" { // listening succeeds once the other listener is closed
			c.Close()
			r.WaitState(stream.Following)
		}
		r.Stop()
	}

	// A socket that no process uses is replaced.
	r := logtest.Start(t, New("unixgram", filepath.Join(dir, "stale"), Options{}), nil)
	r.CommitNext()
	r.WaitState(stream.Following)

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
	send := func(s string) {
		_, err := c.Write([]byte(s))
		must(t, err)
	}

	send("one")
	r.WantLines("one")

	// The test does not receive the second batch, so the input blocks and the socket buffer fills up.
	const n = 500
	sent := 1
	send("two")
	time.Sleep(6 * time.Millisecond) // if this is too short, the next lines just share a batch with "two"
	sent++
	for i := range n {
		send(fmt.Sprintf("%0200d", i))
		sent++
	}

	deadline := time.Now().Add(logtest.Timeout)
	for {
		// The kernel reports drops only along with a later datagram.
		send("more")
		sent++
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
			if c < ' ' || c == 0x7f {
				t.Fatalf("Sanitize(%q) = %q, want no control characters", original, line)
			}
			if before := original[i]; before >= ' ' && before != 0x7f && before != c {
				t.Fatalf("Sanitize(%q) = %q, want the other characters unchanged", original, line)
			}
		}

		if rest := record.SkipPRI(line); !bytes.HasSuffix(line, rest) || len(line)-len(rest) > 5 {
			t.Fatalf("SkipPRI(%q) = %q, want at most the first 5 bytes removed", line, rest)
		}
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
		if uid, ok := r.parseAncillary(b); !ok && uid != 0 {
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
