package logtest

import (
	"bufio"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// SampleCursor is the default cursor of JournalJSON.
const SampleCursor = "s=aa5d661adee7435abea9033bde357fba;i=3;b=eb9d18c88ec94262a4fd1e5c5b857de2;m=31170de6;t=660d4c55c8fb2;x=36e846a2247fd1da"

// JournalJSON returns a line of journalctl -o json output. fields holds name-value pairs that override the defaults.
// A nil value removes its field.
func JournalJSON(fields ...any) string {
	record := map[string]any{
		"__CURSOR":             SampleCursor,
		"__REALTIME_TIMESTAMP": "1795316820774834",
		"_UID":                 "0",
		"_HOSTNAME":            "mx1",
		"_PID":                 "4711",
		"SYSLOG_IDENTIFIER":    "postfix/smtpd",
		"MESSAGE":              "hello",
	}
	for i := 0; i < len(fields); i += 2 {
		name, value := fields[i].(string), fields[i+1]
		if value == nil {
			delete(record, name)
		} else {
			record[name] = value
		}
	}

	b, err := json.Marshal(record)
	if err != nil {
		panic(err)
	}
	return string(b) + "\n"
}

// Journald is a real systemd-journald in its own mount namespace, with a cgroup that assigns its senders to
// postfix@-.service.
type Journald struct {
	t      *testing.T
	PID    string // PID of the process that owns the mount namespace
	cgroup string
}

// journaldScript runs journald until its standard input is closed. Its arguments are a slice name and a Storage= value.
const journaldScript = `
set -e
mount --make-rprivate /
mount -t tmpfs run /run
mkdir -p /run/systemd/journal /run/log/journal /run/systemd/journald.conf.d /run/id
cat > /run/systemd/journald.conf.d/test.conf <<END
[Journal]
Storage=$2
ReadKMsg=no
Audit=no
ForwardToSyslog=no
ForwardToWall=no
RateLimitIntervalSec=2s
RateLimitBurst=100
END
echo 0123456789abcdef0123456789abcdef > /run/id/machine-id
mount --bind /run/id/machine-id /etc/machine-id
mount -t tmpfs log /var/log
mount -t tmpfs cg /sys/fs/cgroup
mount -t cgroup2 cg /sys/fs/cgroup
slice=/sys/fs/cgroup/$1
mkdir -p "$slice/postfix@-.service"
chmod 777 "$slice/postfix@-.service"
/lib/systemd/systemd-journald 2>/run/journald.err &
daemon=$!
cleanup() {
	kill $daemon
	wait $daemon
	for i in $(seq 9); do rmdir "$slice/postfix@-.service" "$slice" && break; sleep 0.2; done 2>/dev/null
}
trap cleanup EXIT
for i in $(seq 1200); do [ -S /run/systemd/journal/dev-log ] && break; sleep 0.05; done
[ -S /run/systemd/journal/dev-log ]
echo ready
set +e
cat >/dev/null
`

// StartJournald starts a journald with volatile storage.
func StartJournald(t *testing.T) *Journald { return StartJournaldWith(t, "volatile") }

// StartJournaldWith starts journald with the given Storage= setting.
func StartJournaldWith(t *testing.T, storage string) *Journald {
	t.Helper()
	testenv.Require(t, testenv.Kernel, testenv.Cgroups)
	for _, program := range []string{"/lib/systemd/systemd-journald", "journalctl", "unshare", "nsenter"} {
		testenv.Require(t, testenv.Program(program))
	}
	_, err := os.Stat("/etc/machine-id")
	testenv.Require(t, testenv.Feature("/etc/machine-id", err))

	slice := fmt.Sprintf("logtest%d.slice", os.Getpid())
	cmd := exec.Command("unshare", "--mount", "bash", "-c", journaldScript, "journald", slice, storage)
	var stderr SyncBuffer
	cmd.Stderr = &stderr
	stdin, err := cmd.StdinPipe()
	must(t, err)
	stdout, err := cmd.StdoutPipe()
	must(t, err)

	must(t, cmd.Start())
	t.Cleanup(func() {
		stdin.Close()
		cmd.Wait()
	})

	line, _ := bufio.NewReader(stdout).ReadString('\n')
	if line != "ready\n" {
		stdin.Close()
		t.Fatalf("journald did not start: %s", stderr.String())
	}

	return &Journald{
		t:      t,
		PID:    strconv.Itoa(cmd.Process.Pid),
		cgroup: "/sys/fs/cgroup/" + slice + "/postfix@-.service",
	}
}

// InNamespace returns a command line that runs args in journald's mount namespace.
func (j *Journald) InNamespace(args ...string) []string {
	return append([]string{"nsenter", "--target=" + j.PID, "--mount", "--"}, args...)
}

// JournalSender is a process in the unit that writes to the journal. It stays alive so that journald can look up its
// metadata.
type JournalSender struct {
	t   *testing.T
	in  io.WriteCloser
	out *bufio.Reader
}

// StartSender starts a sender that runs as the given user. It executes the test binary again, inside the unit's cgroup;
// see RunJournalSender.
func (j *Journald) StartSender(uid int) *JournalSender {
	j.t.Helper()
	self, err := os.Executable()
	must(j.t, err)
	script := `echo $$ > "` + j.cgroup + `/cgroup.procs" && exec "$0" -test.run='^TestJournalSenderHelperProcess$'`
	args := j.InNamespace("sh", "-c", script, self)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), "JOURNAL_TEST_SENDER="+strconv.Itoa(uid))
	cmd.Stderr = os.Stderr

	s := &JournalSender{t: j.t}
	s.in, err = cmd.StdinPipe()
	must(j.t, err)
	out, err := cmd.StdoutPipe()
	must(j.t, err)
	s.out = bufio.NewReader(out)

	must(j.t, cmd.Start())
	j.t.Cleanup(func() {
		s.in.Close()
		cmd.Wait()
	})
	return s
}

// SendDatagram sends text to one of journald's sockets.
func (s *JournalSender) SendDatagram(socket, text string) {
	s.t.Helper()
	fmt.Fprintf(s.in, "%s %s\n", socket, base64.StdEncoding.EncodeToString([]byte(text)))
	if line, err := s.out.ReadString('\n'); line != "sent\n" {
		s.t.Fatalf("the sender replied %q, %v; want \"sent\"", line, err)
	}
}

// SendSyslog sends a syslog message with the tag postfix/smtpd.
func (s *JournalSender) SendSyslog(text string) {
	s.t.Helper()
	s.SendDatagram("dev-log", "<22>Jan  1 00:00:00 postfix/smtpd[12345]: "+text)
}

// SendBurst writes many messages to journald's stream socket at once, so that they arrive quickly on a busy machine too.
func (s *JournalSender) SendBurst(messages int) {
	s.t.Helper()
	const header = "postfix/smtpd\n\n6\n0\n0\n0\n0\n" // tag, unit, priority, and four options
	s.SendDatagram("stdout", header+strings.Repeat("x\n", messages))
}

// SendNative sends fields using journald's native protocol, which allows arbitrary values.
func (s *JournalSender) SendNative(fields ...string) {
	s.t.Helper()
	var b []byte
	for i := 0; i < len(fields); i += 2 {
		b = fmt.Appendln(b, fields[i])
		b = binary.LittleEndian.AppendUint64(b, uint64(len(fields[i+1])))
		b = fmt.Appendln(b, fields[i+1])
	}
	s.SendDatagram("socket", string(b))
}

// RunJournalSender is the process that a JournalSender controls. A package that starts senders must call it from a test
// named TestJournalSenderHelperProcess. It reads lines of the form "SOCKET BASE64" from standard input, sends each
// datagram to that socket of journald, and replies "sent".
func RunJournalSender(t *testing.T) {
	uid, err := strconv.Atoi(os.Getenv("JOURNAL_TEST_SENDER"))
	if err != nil {
		return // this is not the child process of another test
	}
	must(t, syscall.Setgid(uid))
	must(t, syscall.Setuid(uid))

	in := bufio.NewScanner(os.Stdin)
	in.Buffer(nil, 1<<20)
	for in.Scan() {
		socket, text, _ := strings.Cut(in.Text(), " ")
		b, err := base64.StdEncoding.DecodeString(text)
		must(t, err)

		network := "unixgram"
		if socket == "stdout" {
			network = "unix"
		}
		c, err := net.Dial(network, "/run/systemd/journal/"+socket)
		must(t, err)
		_, err = c.Write(b)
		must(t, err)
		c.Close()

		fmt.Println("sent")
	}
}
