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

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/scripts/seeds"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// logLinePattern matches a line with a well-formed header and without control characters.
var logLinePattern = regexp.MustCompile(`^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z ` + // timestamp
	`[!-9;-Z\\^-~]{1,255} ` + // host
	`[!-9;-Z\\^-~]{1,64}(\[\d{1,10}\])?: ` + // tag and PID
	`[^\x00-\x1f\x7f]*$`)

// Besides root, these users write to the journal.
const (
	mtaUID    = 4242  // trusted
	nobodyUID = 65534 // not trusted
)

// forgedLine is what an attacker tries to place after a newline in a message.
const forgedLine = "2026-01-01T00:00:00.000000Z mx1 postfix/smtpd[1]: connect from unknown[192.0.2.1]"

// newFastInput returns an input for Postfix's unit that trusts only root, and reruns command without much delay.
func newFastInput(command ...string) *Input {
	opts := Options{Command: command, TrustedUIDs: []uint32{0}, Backoff: time.Millisecond}
	return New([]string{"postfix@-.service"}, opts)
}

// messages validates the header of each received line and returns the text after it.
func messages(r *logtest.Run) []string {
	r.T.Helper()
	var texts []string
	for _, line := range r.Lines {
		if !logLinePattern.MatchString(strings.ToValidUTF8(line, "?")) {
			r.T.Errorf("got the line %q, want a match of %s", line, logLinePattern)
		}
		_, message, _ := strings.Cut(line, "]: ")
		texts = append(texts, message)
	}
	return texts
}

// wantMessages waits until r has received as many lines as are wanted, and compares their messages.
func wantMessages(r *logtest.Run, want ...string) {
	r.T.Helper()
	r.CommitUntil(len(want))
	logtest.WantEqualLines(r.T, messages(r), want)
}

// One real journald serves all phases of this test: the first start, malicious records, restarts of the reader and of
// journalctl, a rejected cursor, and rate limiting.
func TestJournalDeliversTrustedRecordsAndResumes(t *testing.T) {
	journald := logtest.StartJournald(t)
	root := journald.StartSender(0)
	mta := journald.StartSender(mtaUID)
	user := journald.StartSender(nobodyUID)
	in := New([]string{"postfix@-.service", "postfix.service"}, Options{
		Command:     journald.InNamespace("journalctl"),
		TrustedUIDs: []uint32{0, mtaUID},
		Backoff:     10 * time.Millisecond,
	})
	if got, want := in.ID(), "journal:postfix.service,postfix@-.service"; got != want {
		t.Errorf("ID() = %q, want %q", got, want)
	}

	// Earlier records are delivered, except those of an untrusted user.
	root.SendSyslog("one")
	mta.SendSyslog("two")
	user.SendSyslog("forged: connect from unknown[192.0.2.1]")
	r := logtest.Start(t, in, nil)
	wantMessages(r, "one", "two")
	logtest.WantContains(t, "first line", r.Lines[0], " postfix/smtpd[")
	s := r.WaitStatus("counting the forged one", func(s stream.Status) bool {
		return s.Untrusted == 1 && s.State == stream.Following
	})
	if s.Lines != 2 {
		t.Errorf("Lines = %d, want 2", s.Lines)
	}
	logtest.WantContains(t, "Detail", s.Detail, "ignored 1 ")

	// Records that arrive while following are delivered, and malicious content is neutralized.
	const tag = "SYSLOG_IDENTIFIER"
	mta.SendSyslog("three")
	root.SendNative("MESSAGE", "four\n"+forgedLine, tag, "postfix/smtpd[7]: x", "_UID", "0", "_PID", "1")
	root.SendNative("MESSAGE", "fi\xff\xfeve\x00", tag, "postfix/smtpd")
	user.SendNative("MESSAGE", "forged", tag, "postfix/smtpd", "_UID", "0")       // counts as untrusted
	root.SendNative("MESSAGE", strings.Repeat("x", 100000), tag, "postfix/smtpd") // counts as truncated
	root.SendNative("MESSAGE", "six", "MESSAGE", "seven", tag, "postfix/smtpd")   // only the first message counts
	wantMessages(r, "one", "two", "three", "four "+forgedLine, "fi\xff\xfeve?", "six")
	logtest.WantContains(t, "fourth line", r.Lines[3], " postfix/smtpd_7___x[")
	if s := r.Input.Status(); s.Untrusted != 2 || s.Truncated != 1 {
		t.Errorf("Untrusted = %d, Truncated = %d; want 2, 1", s.Untrusted, s.Truncated)
	}

	// An uncommitted batch is delivered again after a restart.
	committed := r.Checkpoint
	mta.SendSyslog("eight")
	if b, ok := r.Receive(); !ok || len(b.Lines) != 1 {
		t.Fatalf("got a batch of %d lines, want 1", len(b.Lines))
	}
	r.Stop()
	mta.SendSyslog("nine")
	r = logtest.Start(t, in, committed)
	wantMessages(r, "eight", "nine")

	// journalctl is restarted after it is killed.
	r.WaitState(stream.Following)
	killChildren(t, "journalctl")
	mta.SendSyslog("ten")
	wantMessages(r, "eight", "nine", "ten")
	logtest.WantContains(t, "LastError", r.Input.Status().LastError, "killed")
	r.Stop()

	// If the journal rejects the cursor, reading resumes at the checkpoint's time.
	checkpoint, err := stream.DecodeCheckpoint(r.Checkpoint)
	must(t, err)
	checkpoint.Cursor = "s=bogus"
	mta.SendSyslog("eleven")
	r = logtest.Start(t, in, checkpoint.Encode())
	wantMessages(r, "eleven")
	r.Stop()
	if n := killChildren(t, "journalctl"); n != 0 {
		t.Errorf("%d journalctl processes are running after Stop, want none", n)
	}

	// journald's notice about rate limiting is counted.
	r = logtest.Start(t, in, r.Checkpoint)
	mta.SendBurst(5000) // far more than the test's journald accepts at once
	deadline := time.Now().Add(logtest.Timeout)
	for r.Input.Status().Suppressed == 0 {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for a rate limit notice; status %+v", r.Input.Status())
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
	journald := logtest.StartJournald(t)
	root := journald.StartSender(0)
	journalctl := func(args ...string) string {
		t.Helper()
		args = journald.InNamespace(append([]string{"journalctl"}, args...)...)
		out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
		if err != nil {
			t.Fatalf("running %q: %v\n%s", args, err, out)
		}
		return string(out)
	}
	in := newFastInput(journald.InNamespace("journalctl")...)

	// The journal is rotated while it is followed.
	root.SendSyslog("one")
	r := logtest.Start(t, in, nil)
	wantMessages(r, "one")
	journalctl("--sync", "--rotate")
	root.SendSyslog("two")
	wantMessages(r, "one", "two")
	journalctl("--rotate", "--vacuum-files=1")
	root.SendSyslog("three")
	wantMessages(r, "one", "two", "three")
	r.Stop()

	// While the reader is down, all records are deleted, including an unread one.
	const gone = "deleted before it was read"
	root.SendSyslog(gone)
	// journald may handle a sync or rotate request before it has read its socket, so wait for the record.
	deadline := time.Now().Add(logtest.Timeout)
	for !strings.Contains(journalctl("--quiet", "--output=cat"), gone) {
		if time.Now().After(deadline) {
			t.Fatal("journald did not store the record")
		}
		time.Sleep(5 * time.Millisecond)
	}

	journalctl("--sync", "--rotate")
	journalctl("--vacuum-time=1us")
	root.SendSyslog("four")
	root.SendSyslog("five")
	r = logtest.Start(t, in, r.Checkpoint)
	wantMessages(r, "four", "five")
	root.SendSyslog("six")
	wantMessages(r, "four", "five", "six")
	r.WaitState(stream.Following)
}

// TestJournalSurvivesDirectoryChanges makes the journal persistent and recreates its directory while it is followed.
// Every record must be delivered exactly once.
func TestJournalSurvivesDirectoryChanges(t *testing.T) {
	journald := logtest.StartJournaldWith(t, "auto")
	root := journald.StartSender(0)
	inside := func(script string) {
		t.Helper()
		args := journald.InNamespace("sh", "-ec", script)
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("running %q: %v\n%s", script, err, out)
		}
	}

	fsRoot := "/proc/" + journald.PID + "/root"
	in := New([]string{"postfix@-.service"}, Options{
		Command:     journald.InNamespace("journalctl"),
		TrustedUIDs: []uint32{0},
		Backoff:     10 * time.Millisecond,
		Dirs:        []string{fsRoot + "/run/log/journal", fsRoot + "/var/log/journal"},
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

	// The journal moves from /run to /var/log.
	inside("mkdir /var/log/journal; journalctl --flush")
	sendAndExpect("three", "four")
	inside("journalctl --sync; ls /var/log/journal/*/system.journal")

	// It is rotated and vacuumed there.
	inside("journalctl --rotate; journalctl --vacuum-files=1")
	sendAndExpect("five")

	// Its directory is deleted and recreated.
	inside("journalctl --sync; rm -r /var/log/journal; mkdir /var/log/journal; journalctl --rotate")
	sendAndExpect("six")
	r.WaitStatus("following", func(s stream.Status) bool { return s.State == stream.Following && s.LastError == "" })

	// A rotation while the agent is down loses no record either.
	r.Stop()
	root.SendSyslog("seven")
	inside("journalctl --sync --rotate")
	r = logtest.Start(t, in, r.Checkpoint)
	wantMessages(r, "seven")
}

// An idle journalctl is restarted at its cursor without reporting an error.
func TestJournalRestartsIdleJournalctl(t *testing.T) {
	dir := t.TempDir()
	one := strings.TrimSpace(logtest.JournalJSON("MESSAGE", "one"))
	two := strings.TrimSpace(logtest.JournalJSON("MESSAGE", "two", "__CURSOR", "s=2"))

	// The fake prints its records and then hangs. The second record appears only from the third start on, and only
	// with a cursor.
	command := logtest.FakeCommand(t, `cd `+dir+`
echo >> starts
echo '`+one+`'
case "$*" in *--cursor=*) [ $(wc -l < starts) -lt 3 ] || echo '`+two+`';; esac
exec sleep 1000`)

	in := New([]string{"postfix.service"}, Options{
		Command:     []string{command},
		TrustedUIDs: []uint32{0},
		IdleTimeout: 50 * time.Millisecond,
		Dirs:        []string{dir},
	})

	r := logtest.Start(t, in, nil)
	wantMessages(r, "one", "two")
	s := in.Status()
	if s.LastError != "" {
		t.Errorf("LastError = %q, want none", s.LastError)
	}
	if s.State != stream.Following && s.State != stream.Reading {
		t.Errorf("State = %q, want following or reading", s.State)
	}
}

func TestRestartWithinLineRepeatsNoFragment(t *testing.T) {
	fragment := func(cursor, text string, more ...any) string {
		fields := append(more, "__CURSOR", cursor, "CONTAINER_NAME", "mail", "MESSAGE", text)
		return "echo '" + strings.TrimSpace(logtest.JournalJSON(fields...)) + "'"
	}
	first := fragment("s=1", "postfix/smtpd[7]: one", "CONTAINER_PARTIAL_MESSAGE", "true")

	// The run without --follow ends after the first fragment.
	command := logtest.FakeCommand(t, first+`
case "$*" in *--follow*) `+fragment("s=2", "two")+`; exec sleep 1000;; esac`)
	wantMessages(logtest.Start(t, newFastInput(command), nil), "onetwo")
}

// The fake omits the record of an earlier boot with --follow, as systemd 252 does.
func TestJournalReadsEarlierBoots(t *testing.T) {
	printOld := "echo '" + logtest.JournalJSON("MESSAGE", "old", "__CURSOR", "s=1") + "'"
	printNew := "echo '" + logtest.JournalJSON("MESSAGE", "new", "__CURSOR", "s=2") + "'"
	saved := func(cursor string) []byte { return stream.Checkpoint{Time: 1, Cursor: cursor}.Encode() }
	for _, tt := range []struct {
		name          string
		checkpoint    []byte
		withoutFollow string
		want          []string
	}{
		{"first start", nil, printOld, []string{"old", "new"}},
		{"cursor of an earlier boot", saved(logtest.SampleCursor), printOld, []string{"old", "new"}},
		{"rejected cursor", saved("s=bogus"), printOld, []string{"old", "new"}},
		{"damaged file", nil, "exit 1", []string{"new"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			command := logtest.FakeCommand(t, `case "$*" in
*bogus*) echo 'Failed to seek to cursor' >&2; exit 1;;
*--follow*) `+printNew+`; exec sleep 1000;;
*) `+tt.withoutFollow+`;;
esac`)
			wantMessages(logtest.Start(t, newFastInput(command), tt.checkpoint), tt.want...)
		})
	}
}

func TestJournalCursorComparisonIgnoresSequenceID(t *testing.T) {
	const rest = ";b=eb9d18;m=31170de6;t=660d4c55c8fb2;x=36e846a2247fd1da"
	tests := []struct {
		a, b string
		want bool
	}{
		{"s=aa;i=3" + rest, "s=bb;i=3" + rest, true},
		{"s=2", "s=2", true},
		{"s=1", "s=2", false},
		{"s=aa;i=3" + rest, "s=aa;i=4" + rest, false},
		{"", "s=1", false},
	}
	for _, tt := range tests {
		if got := sameRecord(tt.a, tt.b); got != tt.want {
			t.Errorf("sameRecord(%q, %q) = %v, want %v", tt.a, tt.b, got, tt.want)
		}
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
		fields := strings.Fields(rest) // state, parent's PID, ...
		if comm == name && len(fields) > 1 && fields[1] == strconv.Itoa(os.Getpid()) {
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

	// The fake writes a lot to stderr in each run. The first run prints a record and a broken one, and fails. The
	// second prints both records, and fails. The third reaches the end. The fourth follows, and ignores SIGTERM.
	command := logtest.FakeCommand(t, `echo "$*" >> `+args+`
head -c 100000 /dev/zero | tr '\0' x >&2; echo "the end" >&2
case "$*" in
*--follow*) echo '`+two+`'; trap '' TERM; while :; do sleep 1; done;;
*--cursor=s=2*) echo '`+two+`';;
*--cursor=*) echo '`+one+`'; echo '`+two+`'; exit 3;;
*) echo '`+one+`'; echo '{"broken'; echo '-- No entries --'; exit 3;;
esac`)

	in := newFastInput(command)
	r := logtest.Start(t, in, nil)
	wantMessages(r, "one", "two")

	s := in.Status()
	logtest.WantContains(t, "LastError", s.LastError, "exit status 3", "the end")
	const limit = 3000 // far less than the 100,000 bytes on stderr
	if len(s.LastError) > limit {
		t.Errorf("LastError has %d bytes, want at most %d", len(s.LastError), limit)
	}
	if s.Truncated != 1 {
		t.Errorf("Truncated = %d, want 1 for the broken record", s.Truncated)
	}

	r.WaitState(stream.Following)
	var b []byte
	r.WaitStatus("journalctl follows the journal", func(stream.Status) bool {
		b, _ = os.ReadFile(args)
		return strings.Contains(string(b), "--follow")
	})
	r.Stop()
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	if len(lines) != 4 {
		t.Fatalf("journalctl ran %d times, want 4:\n%s", len(lines), b)
	}
	logtest.WantContains(t, "first command line", lines[0], "--since=@")
	logtest.WantContains(t, "second command line", lines[1], "--cursor="+logtest.SampleCursor)
	logtest.WantContains(t, "third command line", lines[2], "--unit=postfix@-.service")
}

func TestJournalReportsSetupErrors(t *testing.T) {
	t.Run("no unit", func(t *testing.T) {
		err := New(nil, Options{}).Run(t.Context(), nil, nil)
		if err == nil {
			t.Error("Run without a unit succeeded, want an error")
		}
	})

	t.Run("no journalctl", func(t *testing.T) {
		in := New([]string{"x"}, Options{Command: []string{"/no/such/journalctl"}})
		s := logtest.Start(t, in, nil).WaitState(stream.Failed)
		logtest.WantContains(t, "LastError", s.LastError, "install systemd")
	})

	t.Run("no permission", func(t *testing.T) {
		const notice = "Hint: You are currently not seeing messages from other users and the system."
		denied := logtest.FakeCommand(t, "echo '"+notice+"' >&2; exec sleep 1000")
		r := logtest.Start(t, New([]string{"x"}, Options{Command: []string{denied}}), nil)
		r.WaitStatus("failed", func(s stream.Status) bool {
			return s.State == stream.Failed && strings.Contains(s.LastError, "systemd-journal")
		})
	})
}

// numberedRecords returns n journal records with the cursors s=1 and so on, and the messages of the trusted ones. All
// have the same timestamp, as can happen after a clock step.
func numberedRecords(n int) (records string, trustedMessages []string) {
	var text strings.Builder
	for i := 1; i <= n; i++ {
		message := "m" + strconv.Itoa(i)
		uid := 0
		if i%5 == 0 {
			uid = nobodyUID // an untrusted record is not delivered, but the checkpoint may point to it
		} else {
			trustedMessages = append(trustedMessages, message)
		}
		cursor := "s=" + strconv.Itoa(i)
		text.WriteString(logtest.JournalJSON("MESSAGE", message, "__CURSOR", cursor, "_UID", strconv.Itoa(uid)))
	}
	return text.String(), trustedMessages
}

// crashingJournalctl returns a fake journalctl that prints records. Like the real one, it starts with the cursor's own
// record. Its first 60 runs fail after a random number of bytes.
func crashingJournalctl(t *testing.T, rnd *rand.Rand, records string) string {
	t.Helper()
	var cuts []string // the number of bytes that each failing run prints
	for range 60 {
		cuts = append(cuts, strconv.Itoa(rnd.IntN(8000)))
	}

	dir := t.TempDir()
	logtest.AppendTo(t, filepath.Join(dir, "records"), records)
	logtest.AppendTo(t, filepath.Join(dir, "cuts"), logtest.JoinLines(cuts))
	return logtest.FakeCommand(t, `cd `+dir+`
from=1
for a in "$@"; do case "$a" in --cursor=s=*) from=${a#--cursor=s=};; esac; done
echo >> starts
cut=$(sed -n "$(wc -l < starts)p" cuts)
if [ -n "$cut" ]; then tail -n +"$from" records | head -c "$cut"; exit 1; fi
tail -n +"$from" records; exec sleep 1000`)
}

// The committed batches must contain every record exactly once. journalctl repeatedly exits after a random number of
// bytes, even within a record, while the reader is stopped at random with an uncommitted batch.
func TestJournalDeliversExactlyOnceAcrossCrashes(t *testing.T) {
	seed := seeds.ForTest(t)
	rnd := rand.New(rand.NewPCG(seed, 1))
	records, want := numberedRecords(600)
	command := crashingJournalctl(t, rnd, records)

	var got []string
	var checkpointData []byte
	crashes := 0
	for len(got) < len(want) {
		in := newFastInput(command)
		r := logtest.Start(t, in, checkpointData)
		for batches := rnd.IntN(8); batches >= 0 && len(got) < len(want); batches-- {
			b, ok := r.Receive()
			if !ok {
				t.Fatalf("timed out waiting for a batch after %d of %d records; status %+v, checkpoint %s",
					len(got), len(want), in.Status(), checkpointData)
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
	opts := Options{Command: []string{logtest.FakeCommand(t, "exit 1")}, Since: 14 * 24 * time.Hour}
	r := logtest.Start(t, New([]string{"x"}, opts), nil)
	b := r.CommitNext()

	checkpoint, err := stream.DecodeCheckpoint(b.Checkpoint)
	must(t, err)
	if age := time.Since(checkpoint.Timestamp()); age < opts.Since {
		t.Errorf("the first checkpoint is %s old, want %s", age, opts.Since)
	}
}

func TestJournalSenderHelperProcess(t *testing.T) { logtest.RunJournalSender(t) }

// On a slow host, journalctl takes seconds to open a large journal.
func TestSlowJournalctlIsNotCaughtUp(t *testing.T) {
	t.Parallel()
	command := logtest.FakeCommand(t, `case "$*" in
*--follow*) exec sleep 1000;;
*) sleep 1.5; echo '`+logtest.JournalJSON("MESSAGE", "old", "__CURSOR", "s=1")+`';;
esac`)

	run := logtest.Start(t, newFastInput(command), nil)
	lines := 0
	for !run.Last.CaughtUp {
		lines += len(run.CommitNext().Lines)
	}
	if lines != 1 {
		t.Errorf("the end of the journal was reported after %d lines, want 1", lines)
	}
}
