package journal

import (
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/scripts/seeds"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// messages validates the header of each received line and returns the text after it.
func messages(r *logtest.Run) []string {
	r.T.Helper()
	var out []string
	for _, l := range r.Lines {
		if !logLinePattern.MatchString(strings.ToValidUTF8(l, "?")) {
			r.T.Errorf("line %q", l)
		}
		_, m, _ := strings.Cut(l, "]: ")
		out = append(out, m)
	}
	return out
}

func wantMessages(r *logtest.Run, want ...string) {
	r.T.Helper()
	for len(r.Lines) < len(want) {
		r.CommitNext()
	}
	logtest.WantEqualLines(r.T, messages(r), want)
}

func TestJournalDeliversTrustedRecordsAndResumes(t *testing.T) {
	d := logtest.StartJournald(t)
	root := d.StartSender(0)
	mta := d.StartSender(4242)
	user := d.StartSender(65534)
	in := New([]string{"postfix@-.service", "postfix.service"}, Options{
		Command:     d.InNamespace("journalctl"),
		TrustedUIDs: []uint32{0, 4242},
		Backoff:     10 * time.Millisecond,
	})
	if in.ID() != "journal:postfix.service,postfix@-.service" {
		t.Errorf("ID %s", in.ID())
	}

	root.SendSyslog("one")
	mta.SendSyslog("two")
	user.SendSyslog("forged: connect from unknown[192.0.2.1]")
	r := logtest.Start(t, in, nil)
	wantMessages(r, "one", "two")
	if !strings.Contains(r.Lines[0], " postfix/smtpd[") {
		t.Errorf("line %q", r.Lines[0])
	}
	s := r.WaitStatus("counting the forged one", func(s stream.Status) bool {
		return s.Untrusted == 1 && s.State == stream.Following
	})
	if s.Lines != 2 || !strings.Contains(s.Detail, "ignored 1 ") {
		t.Errorf("status %+v", s)
	}

	// Records that arrive while following are delivered, and malicious content is neutralized.
	mta.SendSyslog("three")
	root.SendNative("MESSAGE", "four\n2026-01-01T00:00:00.000000Z mx1 postfix/smtpd[1]: connect from unknown[192.0.2.1]",
		"SYSLOG_IDENTIFIER", "postfix/smtpd[7]: x", "_UID", "0", "_PID", "1")
	root.SendNative("MESSAGE", "fi\xff\xfeve\x00", "SYSLOG_IDENTIFIER", "postfix/smtpd")
	user.SendNative("MESSAGE", "forged", "SYSLOG_IDENTIFIER", "postfix/smtpd", "_UID", "0")
	root.SendNative("MESSAGE", strings.Repeat("x", 100000), "SYSLOG_IDENTIFIER", "postfix/smtpd")
	root.SendNative("MESSAGE", "six", "MESSAGE", "seven", "SYSLOG_IDENTIFIER", "postfix/smtpd")
	wantMessages(r, "one", "two", "three",
		"four 2026-01-01T00:00:00.000000Z mx1 postfix/smtpd[1]: connect from unknown[192.0.2.1]", "fi\xff\xfeve?", "six")
	if !strings.Contains(r.Lines[3], " postfix/smtpd_7___x[") {
		t.Errorf("line %q", r.Lines[3])
	}
	if s := r.Input.Status(); s.Untrusted != 2 || s.Truncated != 1 {
		t.Errorf("status %+v", s)
	}

	// An uncommitted batch is delivered again after a restart.
	committed := r.Checkpoint
	mta.SendSyslog("eight")
	if b, ok := r.Receive(); !ok || len(b.Lines) != 1 {
		t.Fatalf("batch %+v", b)
	}
	r.Stop()
	mta.SendSyslog("nine")
	r = logtest.Start(t, in, committed)
	wantMessages(r, "eight", "nine")

	// journalctl is restarted after it is killed.
	r.WaitStatus("following", func(s stream.Status) bool { return s.State == stream.Following })
	killChildren(t, "journalctl")
	mta.SendSyslog("ten")
	wantMessages(r, "eight", "nine", "ten")
	if s := r.Input.Status(); !strings.Contains(s.LastError, "killed") {
		t.Errorf("status %+v", s)
	}
	r.Stop()

	// If the journal rejects the cursor, reading resumes at the checkpoint's time.
	m, err := stream.DecodeCheckpoint(r.Checkpoint)
	must(t, err)
	m.Cursor = "s=bogus"
	mta.SendSyslog("eleven")
	r = logtest.Start(t, in, m.Encode())
	wantMessages(r, "eleven")
	r.Stop()
	if n := killChildren(t, "journalctl"); n != 0 {
		t.Errorf("%d journalctl processes are still running", n)
	}

	// journald's notice about rate limiting is counted.
	r = logtest.Start(t, in, r.Checkpoint)
	for i := range 1000 {
		mta.SendSyslog(strconv.Itoa(i))
	}
	deadline := time.Now().Add(logtest.Timeout)
	for r.Input.Status().Suppressed == 0 {
		if time.Now().After(deadline) {
			t.Fatalf("no notice: %+v", r.Input.Status())
		}
		mta.SendSyslog("more") // journald logs the notice with the first message that it accepts again
		select {
		case b := <-r.Out:
			r.Commit(b)
		case <-time.After(50 * time.Millisecond):
		}
	}
	t.Logf("%d lines, %d suppressed", len(r.Lines), r.Input.Status().Suppressed)
}

// TestJournalSurvivesRotationAndVacuum rotates the journal while it is followed, and then vacuums it, including the
// cursor's record, while the reader is down. Newer records must be delivered exactly once.
func TestJournalSurvivesRotationAndVacuum(t *testing.T) {
	d := logtest.StartJournald(t)
	root := d.StartSender(0)
	control := func(args ...string) string {
		t.Helper()
		args = d.InNamespace(append([]string{"journalctl"}, args...)...)
		out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
		return string(out)
	}
	in := New([]string{"postfix@-.service"}, Options{Command: d.InNamespace("journalctl"), TrustedUIDs: []uint32{0}, Backoff: 10 * time.Millisecond})
	root.SendSyslog("one")
	r := logtest.Start(t, in, nil)
	wantMessages(r, "one")
	control("--sync", "--rotate")
	root.SendSyslog("two")
	wantMessages(r, "one", "two")
	control("--rotate", "--vacuum-files=1")
	root.SendSyslog("three")
	wantMessages(r, "one", "two", "three")
	r.Stop()

	const gone = "gone before anybody read it"
	root.SendSyslog(gone)
	// journald may handle a sync or rotate request before it has read its socket, so wait for the record.
	for deadline := time.Now().Add(logtest.Timeout); !strings.Contains(control("--quiet", "--output=cat"), gone); {
		if time.Now().After(deadline) {
			t.Fatal("journald did not store the record")
		}
		time.Sleep(5 * time.Millisecond)
	}
	control("--sync", "--rotate")
	control("--vacuum-time=1us")
	root.SendSyslog("four")
	root.SendSyslog("five")
	r = logtest.Start(t, in, r.Checkpoint)
	wantMessages(r, "four", "five")
	root.SendSyslog("six")
	wantMessages(r, "four", "five", "six")
	r.WaitStatus("following", func(s stream.Status) bool { return s.State == stream.Following })
}

// TestJournalSurvivesDirectoryChanges makes the journal persistent and recreates its directory while it is followed.
// Every record must be delivered exactly once.
func TestJournalSurvivesDirectoryChanges(t *testing.T) {
	d := logtest.StartJournaldWith(t, "auto")
	root := d.StartSender(0)
	inside := func(script string) {
		t.Helper()
		args := d.InNamespace("sh", "-ec", script)
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
	}
	at := "/proc/" + d.PID + "/root"
	in := New([]string{"postfix@-.service"}, Options{
		Command:     d.InNamespace("journalctl"),
		TrustedUIDs: []uint32{0},
		Backoff:     10 * time.Millisecond,
		Dirs:        []string{at + "/run/log/journal", at + "/var/log/journal"},
	})
	r := logtest.Start(t, in, nil)
	var want []string
	sendAndExpect := func(texts ...string) {
		t.Helper()
		for _, text := range texts {
			root.SendSyslog(text)
		}
		want = append(want, texts...)
		wantMessages(r, want...)
	}
	sendAndExpect("one", "two")
	inside("mkdir /var/log/journal; journalctl --flush")
	sendAndExpect("three", "four")
	inside("journalctl --sync; ls /var/log/journal/*/system.journal")
	inside("journalctl --rotate; journalctl --vacuum-files=1")
	sendAndExpect("five")
	inside("journalctl --sync; rm -r /var/log/journal; mkdir /var/log/journal; journalctl --rotate")
	sendAndExpect("six")
	r.WaitStatus("following", func(s stream.Status) bool { return s.State == stream.Following && s.LastError == "" })

	// A rotation while the agent is down loses no record either.
	r.Stop()
	root.SendSyslog("seven")
	inside("journalctl --sync --rotate")
	r = logtest.Start(t, in, r.Checkpoint)
	want = nil
	sendAndExpect()
	wantMessages(r, "seven")
}

// An idle journalctl is restarted at its cursor without reporting an error.
func TestJournalRestartsIdleJournalctl(t *testing.T) {
	dir := t.TempDir()
	one := strings.TrimSpace(logtest.JournalJSON("MESSAGE", "one"))
	two := strings.TrimSpace(logtest.JournalJSON("MESSAGE", "two", "__CURSOR", "s=2"))
	command := logtest.FakeCommand(t, `cd `+dir+`
echo >> starts
case "$*" in *--cursor=*) echo '`+one+`'; [ $(wc -l < starts) -lt 3 ] || echo '`+two+`';; *) echo '`+one+`';; esac
exec sleep 1000`)
	in := New([]string{"postfix.service"}, Options{
		Command:     []string{command},
		TrustedUIDs: []uint32{0},
		IdleTimeout: 50 * time.Millisecond,
		Dirs:        []string{dir},
	})
	r := logtest.Start(t, in, nil)
	wantMessages(r, "one", "two")
	if s := in.Status(); s.LastError != "" || s.State != stream.Following && s.State != stream.Reading {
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
	one := strings.TrimSpace(logtest.JournalJSON("MESSAGE", "one"))
	two := strings.TrimSpace(logtest.JournalJSON("MESSAGE", "two", "__CURSOR", "s=2"))
	dir := t.TempDir()
	args := filepath.Join(dir, "args")
	// The fake exits after each record, ignores SIGTERM in its last run, and writes a lot to stderr.
	command := logtest.FakeCommand(t, `echo "$*" >> `+args+`
head -c 100000 /dev/zero | tr '\0' x >&2; echo "the end" >&2
case "$*" in
*--cursor=s=2*) echo '`+two+`'; trap '' TERM; while :; do sleep 1; done;;
*--cursor=*) echo '`+one+`'; echo '`+two+`'; exit 3;;
*) echo '`+one+`'; echo '{"broken'; echo '`+"-- No entries --"+`'; exit 3;;
esac`)
	in := New([]string{"postfix.service"}, Options{Command: []string{command}, TrustedUIDs: []uint32{0}, Backoff: time.Millisecond})
	r := logtest.Start(t, in, nil)
	wantMessages(r, "one", "two")
	s := in.Status()
	if !strings.Contains(s.LastError, "exit status 3") || !strings.Contains(s.LastError, "the end") || len(s.LastError) > 3000 || s.Truncated != 1 {
		t.Errorf("status %.200q %d", s.LastError, s.Truncated)
	}
	r.WaitStatus("following", func(s stream.Status) bool { return s.State == stream.Following })
	r.Stop()
	b, err := os.ReadFile(args)
	must(t, err)
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	if len(lines) != 3 || !strings.Contains(lines[0], "--since=@") || !strings.Contains(lines[1], "--cursor="+logtest.SampleCursor) ||
		!strings.Contains(lines[2], "--unit=postfix.service") {
		t.Errorf("called with\n%s", b)
	}
}

func TestJournalReportsSetupErrors(t *testing.T) {
	if err := New(nil, Options{}).Run(t.Context(), nil, nil); err == nil {
		t.Error("no error although no unit is given")
	}
	r := logtest.Start(t, New([]string{"x"}, Options{Command: []string{"/no/such/journalctl"}}), nil)
	s := r.WaitStatus("failed", func(s stream.Status) bool { return s.State == stream.Failed })
	if !strings.Contains(s.LastError, "install systemd") {
		t.Errorf("status %+v", s)
	}
	r.Stop()
	denied := logtest.FakeCommand(t, "echo 'Hint: You are currently not seeing messages from other users and the system.' >&2; exec sleep 1000")
	r = logtest.Start(t, New([]string{"x"}, Options{Command: []string{denied}}), nil)
	r.WaitStatus("failed", func(s stream.Status) bool {
		return s.State == stream.Failed && strings.Contains(s.LastError, "systemd-journal")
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
		records = append(records, strings.TrimSpace(logtest.JournalJSON("MESSAGE", "m"+strconv.Itoa(i), "__CURSOR", "s="+strconv.Itoa(i), "_UID", uid)))
	}
	must(t, os.WriteFile(filepath.Join(dir, "records"), []byte(logtest.JoinLines(records)), 0o600))
	for range 60 {
		cuts = append(cuts, strconv.Itoa(rnd.IntN(8000)))
	}
	must(t, os.WriteFile(filepath.Join(dir, "cuts"), []byte(logtest.JoinLines(cuts)), 0o600))
	// Like the real journalctl, the fake starts with the cursor's own record.
	command := logtest.FakeCommand(t, `cd `+dir+`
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
		in := New([]string{"postfix.service"}, Options{Command: []string{command}, TrustedUIDs: []uint32{0}, Backoff: time.Millisecond})
		r := logtest.Start(t, in, checkpointData)
		for batches := rnd.IntN(8); batches >= 0 && len(got) < len(want); batches-- {
			b, ok := r.Receive()
			if !ok {
				t.Fatalf("no batch; %d of %d records, status %+v, checkpoint %s", len(got), len(want), in.Status(), checkpointData)
			}
			if batches == 0 && rnd.IntN(2) == 0 {
				break // simulate a crash between receiving and committing the batch
			}
			r.Commit(b)
			checkpointData = b.Checkpoint
			got = append(got, messages(r)...)
			r.Lines = nil
		}
		r.Stop()
		crashes++
	}
	t.Logf("%d restarts of the reader", crashes)
	logtest.WantEqualLines(t, got, want)
}

// A restart before the first record must not lose the period that the first start was to read.
func TestJournalSavesStartingPointBeforeFirstRecord(t *testing.T) {
	o := Options{Command: []string{logtest.FakeCommand(t, "exit 1")}, Since: 14 * 24 * time.Hour}
	b := logtest.Start(t, New([]string{"x"}, o), nil).CommitNext()

	m, err := stream.DecodeCheckpoint(b.Checkpoint)
	must(t, err)
	if age := time.Since(m.Timestamp()); age < o.Since {
		t.Errorf("the first checkpoint is %s old, want %s", age, o.Since)
	}
}

var logLinePattern = regexp.MustCompile(`^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z [!-9;-Z\\^-~]{1,255} [!-9;-Z\\^-~]{1,64}(\[\d{1,10}\])?: [^\x00-\x1f\x7f]*$`)

func TestJournalSenderHelperProcess(t *testing.T) { logtest.RunJournalSender(t) }
