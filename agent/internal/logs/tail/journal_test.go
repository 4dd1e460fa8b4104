package tail

import (
	"bufio"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// journald is a real systemd-journald in its own mount namespace, with a cgroup that assigns its senders to
// postfix@-.service.
type journald struct {
	t      *testing.T
	pid    string // PID of the process that owns the mount namespace
	cgroup string
}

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
[ -e /etc/machine-id ] || exit 9
mount --bind /run/id/machine-id /etc/machine-id
mount -t tmpfs log /var/log
mount -t tmpfs cg /sys/fs/cgroup
mount -t cgroup2 cg /sys/fs/cgroup
slice=/sys/fs/cgroup/$1
mkdir -p "$slice/postfix@-.service"
chmod 777 "$slice/postfix@-.service"
/lib/systemd/systemd-journald 2>/run/journald.err &
daemon=$!
trap 'kill $daemon; wait $daemon; for i in 1 2 3 4 5 6 7 8 9; do rmdir "$slice/postfix@-.service" "$slice" && break; sleep 0.2; done 2>/dev/null' EXIT
for i in $(seq 100); do [ -S /run/systemd/journal/dev-log ] && break; sleep 0.05; done
[ -S /run/systemd/journal/dev-log ]
echo ready
set +e
cat >/dev/null
`

func startJournald(t *testing.T) *journald { return startJournaldWith(t, "volatile") }

// startJournaldWith starts journald with the given Storage= setting.
func startJournaldWith(t *testing.T, storage string) *journald {
	t.Helper()
	testenv.Require(t, testenv.Kernel)
	for _, c := range []string{"/lib/systemd/systemd-journald", "journalctl", "unshare", "nsenter"} {
		testenv.Require(t, testenv.Program(c))
	}
	slice := fmt.Sprintf("tailtest%d.slice", os.Getpid())
	cmd := exec.Command("unshare", "--mount", "bash", "-c", journaldScript, "journald", slice, storage)
	var stderr syncBuffer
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
	if line, _ := bufio.NewReader(stdout).ReadString('\n'); line != "ready\n" {
		stdin.Close()
		testenv.Require(t, testenv.Feature("journald in a namespace", errors.New(stderr.String())))
	}
	return &journald{t: t, pid: strconv.Itoa(cmd.Process.Pid), cgroup: "/sys/fs/cgroup/" + slice + "/postfix@-.service"}
}

func (j *journald) inNamespace(args ...string) []string {
	return append([]string{"nsenter", "--target=" + j.pid, "--mount", "--"}, args...)
}

// journalSender is a process in the unit that writes to the journal. It stays alive so that journald can look up its
// metadata.
type journalSender struct {
	t   *testing.T
	in  io.WriteCloser
	out *bufio.Reader
}

func (j *journald) startSender(uid int) *journalSender {
	j.t.Helper()
	self, err := os.Executable()
	must(j.t, err)
	args := j.inNamespace("sh", "-c", `echo $$ > "`+j.cgroup+`/cgroup.procs" && exec "$0" -test.run='^TestJournalSenderHelperProcess$'`, self)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), "TAIL_TEST_SENDER="+strconv.Itoa(uid))
	cmd.Stderr = os.Stderr
	s := &journalSender{t: j.t}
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

func (s *journalSender) sendDatagram(socket, text string) {
	s.t.Helper()
	fmt.Fprintf(s.in, "%s %s\n", socket, base64.StdEncoding.EncodeToString([]byte(text)))
	if line, err := s.out.ReadString('\n'); line != "sent\n" {
		s.t.Fatalf("sender: %q, %v", line, err)
	}
}

func (s *journalSender) sendSyslog(text string) {
	s.t.Helper()
	s.sendDatagram("dev-log", "<22>Jan  1 00:00:00 postfix/smtpd[12345]: "+text)
}

// sendNative sends fields using journald's native protocol, which allows arbitrary values.
func (s *journalSender) sendNative(fields ...string) {
	s.t.Helper()
	var b []byte
	for i := 0; i < len(fields); i += 2 {
		b = append(append(b, fields[i]...), '\n')
		b = binary.LittleEndian.AppendUint64(b, uint64(len(fields[i+1])))
		b = append(append(b, fields[i+1]...), '\n')
	}
	s.sendDatagram("socket", string(b))
}

// TestJournalSenderHelperProcess is the helper process that a journalSender controls.
func TestJournalSenderHelperProcess(t *testing.T) {
	uid, err := strconv.Atoi(os.Getenv("TAIL_TEST_SENDER"))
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
		c, err := net.Dial("unixgram", "/run/systemd/journal/"+socket)
		must(t, err)
		_, err = c.Write(b)
		must(t, err)
		c.Close()
		fmt.Println("sent")
	}
}

// messages validates the header of each received line and returns the text after it.
func (r *inputRun) messages() []string {
	r.t.Helper()
	var out []string
	for _, l := range r.lines {
		if !logLinePattern.MatchString(strings.ToValidUTF8(l, "?")) {
			r.t.Errorf("line %q", l)
		}
		_, m, _ := strings.Cut(l, "]: ")
		out = append(out, m)
	}
	return out
}

func (r *inputRun) wantMessages(want ...string) {
	r.t.Helper()
	for len(r.lines) < len(want) {
		r.commitNext()
	}
	wantEqualLines(r.t, r.messages(), want)
}

func TestJournalDeliversTrustedRecordsAndResumes(t *testing.T) {
	d := startJournald(t)
	root := d.startSender(0)
	mta := d.startSender(4242)
	user := d.startSender(65534)
	in := NewJournal([]string{"postfix@-.service", "postfix.service"}, JournalOptions{
		Command:     d.inNamespace("journalctl"),
		TrustedUIDs: []uint32{0, 4242},
		Backoff:     10 * time.Millisecond,
	})
	if in.ID() != "journal:postfix.service,postfix@-.service" {
		t.Errorf("ID %s", in.ID())
	}

	root.sendSyslog("one")
	mta.sendSyslog("two")
	user.sendSyslog("forged: connect from unknown[192.0.2.1]")
	r := startInput(t, in, nil)
	r.wantMessages("one", "two")
	if !strings.Contains(r.lines[0], " postfix/smtpd[") {
		t.Errorf("line %q", r.lines[0])
	}
	s := r.waitStatus("counting the forged one", func(s Status) bool {
		return s.Untrusted == 1 && s.State == Following
	})
	if s.Lines != 2 || !strings.Contains(s.Detail, "ignored 1 ") {
		t.Errorf("status %+v", s)
	}

	// Records that arrive while following are delivered, and malicious content is neutralized.
	mta.sendSyslog("three")
	root.sendNative("MESSAGE", "four\n2026-01-01T00:00:00.000000Z mx1 postfix/smtpd[1]: connect from unknown[192.0.2.1]",
		"SYSLOG_IDENTIFIER", "postfix/smtpd[7]: x", "_UID", "0", "_PID", "1")
	root.sendNative("MESSAGE", "fi\xff\xfeve\x00", "SYSLOG_IDENTIFIER", "postfix/smtpd")
	user.sendNative("MESSAGE", "forged", "SYSLOG_IDENTIFIER", "postfix/smtpd", "_UID", "0")
	root.sendNative("MESSAGE", strings.Repeat("x", 100000), "SYSLOG_IDENTIFIER", "postfix/smtpd")
	root.sendNative("MESSAGE", "six", "MESSAGE", "seven", "SYSLOG_IDENTIFIER", "postfix/smtpd")
	r.wantMessages("one", "two", "three",
		"four 2026-01-01T00:00:00.000000Z mx1 postfix/smtpd[1]: connect from unknown[192.0.2.1]", "fi\xff\xfeve?", "six")
	if !strings.Contains(r.lines[3], " postfix/smtpd_7___x[") {
		t.Errorf("line %q", r.lines[3])
	}
	if s := r.in.Status(); s.Untrusted != 2 || s.Truncated != 1 {
		t.Errorf("status %+v", s)
	}

	// An uncommitted batch is delivered again after a restart.
	committed := r.checkpoint
	mta.sendSyslog("eight")
	if b, ok := r.receive(); !ok || len(b.Lines) != 1 {
		t.Fatalf("batch %+v", b)
	}
	r.stop()
	mta.sendSyslog("nine")
	r = startInput(t, in, committed)
	r.wantMessages("eight", "nine")

	// journalctl is restarted after it is killed.
	r.waitStatus("following", func(s Status) bool { return s.State == Following })
	killChildren(t, "journalctl")
	mta.sendSyslog("ten")
	r.wantMessages("eight", "nine", "ten")
	if s := r.in.Status(); !strings.Contains(s.LastError, "killed") {
		t.Errorf("status %+v", s)
	}
	r.stop()

	// If the journal rejects the cursor, reading resumes at the checkpoint's time.
	m, err := decodeCheckpoint(r.checkpoint)
	must(t, err)
	m.Cursor = "s=bogus"
	mta.sendSyslog("eleven")
	r = startInput(t, in, m.encode())
	r.wantMessages("eleven")
	r.stop()
	if n := killChildren(t, "journalctl"); n != 0 {
		t.Errorf("%d journalctl processes are still running", n)
	}

	// journald's notice about rate limiting is counted.
	r = startInput(t, in, r.checkpoint)
	for i := range 1000 {
		mta.sendSyslog(strconv.Itoa(i))
	}
	deadline := time.Now().Add(testTimeout)
	for r.in.Status().Suppressed == 0 {
		if time.Now().After(deadline) {
			t.Fatalf("no notice: %+v", r.in.Status())
		}
		mta.sendSyslog("more") // journald logs the notice with the first message that it accepts again
		select {
		case b := <-r.out:
			r.commit(b)
		case <-time.After(50 * time.Millisecond):
		}
	}
	t.Logf("%d lines, %d suppressed", len(r.lines), r.in.Status().Suppressed)
}

// TestJournalSurvivesRotationAndVacuum rotates the journal while it is followed, and then vacuums it, including the
// cursor's record, while the reader is down. Newer records must be delivered exactly once.
func TestJournalSurvivesRotationAndVacuum(t *testing.T) {
	d := startJournald(t)
	root := d.startSender(0)
	control := func(args ...string) string {
		t.Helper()
		args = d.inNamespace(append([]string{"journalctl"}, args...)...)
		out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
		return string(out)
	}
	in := NewJournal([]string{"postfix@-.service"}, JournalOptions{Command: d.inNamespace("journalctl"), TrustedUIDs: []uint32{0}, Backoff: 10 * time.Millisecond})
	root.sendSyslog("one")
	r := startInput(t, in, nil)
	r.wantMessages("one")
	control("--sync", "--rotate")
	root.sendSyslog("two")
	r.wantMessages("one", "two")
	control("--rotate", "--vacuum-files=1")
	root.sendSyslog("three")
	r.wantMessages("one", "two", "three")
	r.stop()

	const gone = "gone before anybody read it"
	root.sendSyslog(gone)
	// journald may handle a sync or rotate request before it has read its socket, so wait for the record.
	for deadline := time.Now().Add(testTimeout); !strings.Contains(control("--quiet", "--output=cat"), gone); {
		if time.Now().After(deadline) {
			t.Fatal("journald did not store the record")
		}
		time.Sleep(5 * time.Millisecond)
	}
	control("--sync", "--rotate")
	control("--vacuum-time=1us")
	root.sendSyslog("four")
	root.sendSyslog("five")
	r = startInput(t, in, r.checkpoint)
	r.wantMessages("four", "five")
	root.sendSyslog("six")
	r.wantMessages("four", "five", "six")
	r.waitStatus("following", func(s Status) bool { return s.State == Following })
}

// TestJournalSurvivesDirectoryChanges makes the journal persistent and recreates its directory while it is followed.
// Every record must be delivered exactly once.
func TestJournalSurvivesDirectoryChanges(t *testing.T) {
	d := startJournaldWith(t, "auto")
	root := d.startSender(0)
	inside := func(script string) {
		t.Helper()
		args := d.inNamespace("sh", "-ec", script)
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
	}
	at := "/proc/" + d.pid + "/root"
	in := NewJournal([]string{"postfix@-.service"}, JournalOptions{
		Command:     d.inNamespace("journalctl"),
		TrustedUIDs: []uint32{0},
		Backoff:     10 * time.Millisecond,
		Dirs:        []string{at + "/run/log/journal", at + "/var/log/journal"},
	})
	r := startInput(t, in, nil)
	var want []string
	sendAndExpect := func(texts ...string) {
		t.Helper()
		for _, text := range texts {
			root.sendSyslog(text)
		}
		want = append(want, texts...)
		r.wantMessages(want...)
	}
	sendAndExpect("one", "two")
	inside("mkdir /var/log/journal; journalctl --flush")
	sendAndExpect("three", "four")
	inside("journalctl --sync; ls /var/log/journal/*/system.journal")
	inside("journalctl --rotate; journalctl --vacuum-files=1")
	sendAndExpect("five")
	inside("journalctl --sync; rm -r /var/log/journal; mkdir /var/log/journal; journalctl --rotate")
	sendAndExpect("six")
	r.waitStatus("following", func(s Status) bool { return s.State == Following && s.LastError == "" })

	// A rotation while the agent is down loses no record either.
	r.stop()
	root.sendSyslog("seven")
	inside("journalctl --sync --rotate")
	r = startInput(t, in, r.checkpoint)
	want = nil
	sendAndExpect()
	r.wantMessages("seven")
}

// An idle journalctl is restarted at its cursor without reporting an error.
func TestJournalRestartsIdleJournalctl(t *testing.T) {
	dir := t.TempDir()
	one := strings.TrimSpace(journalJSON("MESSAGE", "one"))
	two := strings.TrimSpace(journalJSON("MESSAGE", "two", "__CURSOR", "s=2"))
	command := fakeCommand(t, `cd `+dir+`
echo >> starts
case "$*" in *--cursor=*) echo '`+one+`'; [ $(wc -l < starts) -lt 3 ] || echo '`+two+`';; *) echo '`+one+`';; esac
exec sleep 1000`)
	in := NewJournal([]string{"postfix.service"}, JournalOptions{
		Command:     []string{command},
		TrustedUIDs: []uint32{0},
		IdleTimeout: 50 * time.Millisecond,
		Dirs:        []string{dir},
	})
	r := startInput(t, in, nil)
	r.wantMessages("one", "two")
	if s := in.Status(); s.LastError != "" || s.State != Following && s.State != Reading {
		t.Errorf("status %+v", s)
	}
}

func TestJournalCursorComparisonIgnoresSequenceID(t *testing.T) {
	const rest = ";i=3;b=eb9d18;m=31170de6;t=660d4c55c8fb2;x=36e846a2247fd1da"
	if !sameRecord("s=aa"+rest, "s=bb"+rest) || !sameRecord("s=2", "s=2") || sameRecord("s=1", "s=2") || sameRecord("s=aa"+rest, "s=aa;i=4"+rest[4:]) || sameRecord("", "s=1") {
		t.Error("sameRecord returned a wrong result")
	}
}

// killChildren kills the child processes with the given name and returns their number.
func killChildren(t *testing.T, name string) int {
	t.Helper()
	stats, err := filepath.Glob("/proc/[0-9]*/stat")
	must(t, err)
	n := 0
	for _, path := range stats {
		b, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		pid, rest, _ := strings.Cut(string(b), " (")
		comm, rest, _ := strings.Cut(rest, ") ")
		if f := strings.Fields(rest); comm == name && len(f) > 1 && f[1] == strconv.Itoa(os.Getpid()) {
			id, _ := strconv.Atoi(pid)
			must(t, syscall.Kill(id, syscall.SIGKILL))
			n++
		}
	}
	return n
}

// A fake journalctl simulates failures that the real one cannot produce on demand.
func TestJournalRestartsFailingJournalctl(t *testing.T) {
	one := strings.TrimSpace(journalJSON("MESSAGE", "one"))
	two := strings.TrimSpace(journalJSON("MESSAGE", "two", "__CURSOR", "s=2"))
	dir := t.TempDir()
	args := filepath.Join(dir, "args")
	// The fake exits after each record, ignores SIGTERM in its last run, and writes a lot to stderr.
	command := fakeCommand(t, `echo "$*" >> `+args+`
head -c 100000 /dev/zero | tr '\0' x >&2; echo "the end" >&2
case "$*" in
*--cursor=s=2*) echo '`+two+`'; trap '' TERM; while :; do sleep 1; done;;
*--cursor=*) echo '`+one+`'; echo '`+two+`'; exit 3;;
*) echo '`+one+`'; echo '{"broken'; echo '`+"-- No entries --"+`'; exit 3;;
esac`)
	in := NewJournal([]string{"postfix.service"}, JournalOptions{Command: []string{command}, TrustedUIDs: []uint32{0}, Backoff: time.Millisecond})
	r := startInput(t, in, nil)
	r.wantMessages("one", "two")
	s := in.Status()
	if !strings.Contains(s.LastError, "exit status 3") || !strings.Contains(s.LastError, "the end") || len(s.LastError) > 3000 || s.Truncated != 1 {
		t.Errorf("status %.200q %d", s.LastError, s.Truncated)
	}
	r.waitStatus("following", func(s Status) bool { return s.State == Following })
	r.stop()
	b, err := os.ReadFile(args)
	must(t, err)
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	if len(lines) != 3 || !strings.Contains(lines[0], "--since=@") || !strings.Contains(lines[1], "--cursor="+sampleCursor) ||
		!strings.Contains(lines[2], "--unit=postfix.service") {
		t.Errorf("called with\n%s", b)
	}
}

func TestJournalReportsSetupErrors(t *testing.T) {
	if err := NewJournal(nil, JournalOptions{}).Run(t.Context(), nil, nil); err == nil {
		t.Error("no error although no unit is given")
	}
	r := startInput(t, NewJournal([]string{"x"}, JournalOptions{Command: []string{"/no/such/journalctl"}}), nil)
	s := r.waitStatus("failed", func(s Status) bool { return s.State == Failed })
	if !strings.Contains(s.LastError, "install systemd") {
		t.Errorf("status %+v", s)
	}
	r.stop()
	denied := fakeCommand(t, "echo 'Hint: You are currently not seeing messages from other users and the system.' >&2; exec sleep 1000")
	r = startInput(t, NewJournal([]string{"x"}, JournalOptions{Command: []string{denied}}), nil)
	r.waitStatus("failed", func(s Status) bool {
		return s.State == Failed && strings.Contains(s.LastError, "systemd-journal")
	})
}

// The committed batches must contain every record exactly once. journalctl repeatedly exits after a random number of
// bytes, even within a record, while the reader is stopped at random with an uncommitted batch.
func TestJournalDeliversExactlyOnceAcrossCrashes(t *testing.T) {
	seed := seeds.ForTest(t)
	rnd := rand.New(rand.NewPCG(seed, 1))
	dir := t.TempDir()
	const total = 600
	var records, cuts, want []string
	for i := 1; i <= total; i++ {
		uid := "0"
		if i%5 == 0 {
			uid = "65534" // an untrusted record is not delivered, but the checkpoint may point to it
		} else {
			want = append(want, "m"+strconv.Itoa(i))
		}
		// All records have the same timestamp, as can happen after a clock step.
		records = append(records, strings.TrimSpace(journalJSON("MESSAGE", "m"+strconv.Itoa(i), "__CURSOR", "s="+strconv.Itoa(i), "_UID", uid)))
	}
	must(t, os.WriteFile(filepath.Join(dir, "records"), []byte(joinLines(records)), 0o600))
	for range 60 {
		cuts = append(cuts, strconv.Itoa(rnd.IntN(8000)))
	}
	must(t, os.WriteFile(filepath.Join(dir, "cuts"), []byte(joinLines(cuts)), 0o600))
	// Like the real journalctl, the fake starts with the cursor's own record.
	command := fakeCommand(t, `cd `+dir+`
from=1
for a in "$@"; do case "$a" in --cursor=s=*) from=${a#--cursor=s=};; esac; done
echo >> starts
cut=$(sed -n "$(wc -l < starts)p" cuts)
if [ -n "$cut" ]; then tail -n +"$from" records | head -c "$cut"; exit 1; fi
tail -n +"$from" records; exec sleep 1000`)
	var got []string
	var checkpointData []byte
	crashes := 0
	for len(got) < len(want) {
		in := NewJournal([]string{"postfix.service"}, JournalOptions{Command: []string{command}, TrustedUIDs: []uint32{0}, Backoff: time.Millisecond})
		r := startInput(t, in, checkpointData)
		for batches := rnd.IntN(8); batches >= 0 && len(got) < len(want); batches-- {
			b, ok := r.receive()
			if !ok {
				t.Fatalf("no batch; %d of %d records, status %+v, checkpoint %s", len(got), len(want), in.Status(), checkpointData)
			}
			if batches == 0 && rnd.IntN(2) == 0 {
				break // simulate a crash between receiving and committing the batch
			}
			r.commit(b)
			checkpointData = b.Checkpoint
			got = append(got, r.messages()...)
			r.lines = nil
		}
		r.stop()
		crashes++
	}
	t.Logf("%d restarts of the reader", crashes)
	wantEqualLines(t, got, want)
}

// A restart before the first record must not lose the period that the first start was to read.
func TestJournalSavesStartingPointBeforeFirstRecord(t *testing.T) {
	o := JournalOptions{Command: []string{fakeCommand(t, "exit 1")}, Since: 14 * 24 * time.Hour}
	b := startInput(t, NewJournal([]string{"x"}, o), nil).commitNext()

	m, err := decodeCheckpoint(b.Checkpoint)
	must(t, err)
	if age := time.Since(m.timestamp()); age < o.Since {
		t.Errorf("the first checkpoint is %s old, want %s", age, o.Since)
	}
}
