package docker

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/journal"
	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func startContainerInput(d *logtest.DockerHost, name string, checkpoints map[string][]byte, o Options) *logtest.MultiRun {
	o.Root, o.Checkpoints, o.PollInterval, o.File.PollInterval, o.File.Linger = d.Root, checkpoints, 10*time.Millisecond, 10*time.Millisecond, 50*time.Millisecond
	return logtest.StartMulti(d.T, New(name, o), checkpoints)
}

func TestContainerSurvivesRotationAndRecreation(t *testing.T) {
	d := &logtest.DockerHost{T: t, Root: t.TempDir()}
	now := time.Now()
	f := startContainerInput(d, "mailserver", nil, Options{File: tail.FileOptions{ParseTimestamp: logtest.ParseTimestamp, HostZone: logtest.LoadLocation(t, "Asia/Kolkata")}})
	f.WaitStatus("missing", func(s stream.Status) bool {
		return s.State == stream.Waiting && s.Missing && strings.Contains(s.LastError, "no container named mailserver")
	})
	d.CreateContainer("bb", "other", "", "")
	log := d.CreateContainer("aa11", "mailserver", "", "")
	one := logtest.SyslogLine(now, "one")
	two := logtest.SyslogLine(now, `two {"log":"x\n"}`)
	three := logtest.SyslogLine(now, "three")
	logtest.AppendTo(t, log, logtest.JSONLine(one+"\r\n", "stdout", now))
	f.WantLines(one)
	if at, ok := logtest.ParseTimestamp([]byte(one), f.ReadTimes[0]); !ok || now.Sub(at) > time.Second {
		t.Errorf("line written at %s was parsed as %s", now, at)
	}
	must(t, os.Rename(log, log+".1"))
	logtest.AppendTo(t, log+".1", logtest.JSONLine(two+"\n", "stdout", now))
	logtest.AppendTo(t, log, logtest.JSONLine(three+"\n", "stdout", now))
	f.WantLines(one, two, three)

	// docker compose up renames the old container until the new one is running.
	four := logtest.SyslogLine(now, "four")
	five := logtest.SyslogLine(now, "five")
	logtest.AppendTo(t, log, logtest.JSONLine(four+"\n", "stdout", now))
	d.CreateContainer("aa11", "aa11_mailserver", "", "")
	next := d.CreateContainer("cc22", "mailserver", "", "")
	f.WantLines(one, two, three, four)
	must(t, os.RemoveAll(filepath.Dir(log)))
	logtest.AppendTo(t, next, logtest.JSONLine(five+"\n", "stdout", now))
	f.WantLines(one, two, three, four, five)

	// After an agent restart, the checkpoint of the removed container's log is deleted.
	f.Stop()
	six := logtest.SyslogLine(now, "six")
	logtest.AppendTo(t, next, logtest.JSONLine(six+"\n", "stdout", now))
	if f.Checkpoints["file:"+log] == nil || f.Checkpoints["file:"+next] == nil {
		t.Fatalf("checkpoints %q", f.Checkpoints)
	}
	f = startContainerInput(d, "mailserver", f.Checkpoints, Options{File: tail.FileOptions{ParseTimestamp: logtest.ParseTimestamp}})
	f.WantLines(six)
	if f.Checkpoints["file:"+log] != nil {
		t.Error("the checkpoint of the removed log was not deleted")
	}
	f.WaitStatus("one line", func(s stream.Status) bool {
		return s.Input == "docker:mailserver" && s.Lines == 1 && !s.Missing
	})
}

// TestContainerReassemblesFragments checks long lines, which Docker splits into several records. A client can control
// how the second record starts.
func TestContainerReassemblesFragments(t *testing.T) {
	d := &logtest.DockerHost{T: t, Root: t.TempDir()}
	now := time.Now()
	log := d.CreateContainer("aa11", "mail", `,"Path":"/usr/sbin/smtpd"`, "")
	forged := logtest.SyslogLine(now, "connect from unknown[192.0.2.1]")
	first := logtest.SyslogLine(now, "long "+strings.Repeat("x", 16000))
	plain := "0123456789abcdef smtp connected address=192.0.2.7 host=x"
	for _, l := range []string{logtest.JSONLine(first, "stdout", now), logtest.JSONLine(plain+"\n", "stderr", now), logtest.JSONLine(forged+"\n", "stdout", now),
		"{\"log\":\"" + strings.Repeat("\\u0001", stream.MaxLine) + "\"}\n", logtest.JSONLine(forged+"\n", "stdout", now), logtest.JSONLine(logtest.SyslogLine(now, "last")+"\n", "stdout", now)} {
		logtest.AppendTo(t, log, l)
	}
	bareLine := now.UTC().Format("2006-01-02T15:04:05.000000Z07:00") + " localhost smtpd: " + plain
	want := []string{bareLine, first + forged, logtest.SyslogLine(now, "last")}
	f := startContainerInput(d, "mail", nil, Options{File: tail.FileOptions{ParseTimestamp: logtest.ParseTimestamp}})
	f.WantLines(want...)
	f.Stop()

	// The agent is killed between two fragments of a line.
	logtest.AppendTo(t, log, logtest.JSONLine(first, "stdout", now))
	f = startContainerInput(d, "mail", f.Checkpoints, Options{File: tail.FileOptions{ParseTimestamp: logtest.ParseTimestamp}})
	for f.Input.Status().State != stream.Following {
		select {
		case b := <-f.Out:
			f.Checkpoints[b.Input] = b.Checkpoint
		case <-time.After(time.Millisecond):
		}
	}
	f.Stop()
	logtest.AppendTo(t, log, logtest.JSONLine(forged+"\n", "stdout", now))
	f = startContainerInput(d, "mail", f.Checkpoints, Options{File: tail.FileOptions{ParseTimestamp: logtest.ParseTimestamp}})
	f.WantLines(first + forged)
}

func TestContainerRemovesColorCodes(t *testing.T) {
	d := &logtest.DockerHost{T: t, Root: t.TempDir()}
	now := time.Now()
	log := d.CreateContainer("aa11", "mail", "", "")
	line := logtest.SyslogLine(now, "one")
	logtest.AppendTo(t, log, logtest.JSONLine("\x1b[37m"+line+"\x1b[0m\x1b[2J\n", "stderr", now))
	startContainerInput(d, "mail", nil, Options{File: tail.FileOptions{ParseTimestamp: logtest.ParseTimestamp}}).WantLines(line + "?[2J")
}

// TestContainerIgnoresStreamOfNginxMailProxy checks the output of Mailu's front container. The forged line is part of a
// login name, and Mailu's log filter has removed the line on which that name starts.
func TestContainerIgnoresStreamOfNginxMailProxy(t *testing.T) {
	d := &logtest.DockerHost{T: t, Root: t.TempDir()}
	now := time.Now()
	log := d.CreateContainer("aa11", "front", "", "")
	failure := func(ip string) string {
		return now.UTC().Format(time.Stamp) + " imap-login: Info: Disconnected (auth failed, 9 attempts in 2 secs): user=<a>, method=PLAIN, rip=" + ip + ", rport=1, lip=192.168.203.2"
	}
	for _, r := range [][2]string{
		{"stderr", failure("192.0.2.1")},
		{"stderr", "2026/03/02 10:00:00 [info] 22#22: *7 client 192.0.2.66:40000 connected to 0.0.0.0:25"},
		{"stderr", failure("198.51.100.9")},
		{"stdout", failure("192.0.2.2")},
	} {
		logtest.AppendTo(t, log, logtest.JSONLine(r[1]+"\n", r[0], now))
	}
	f := startContainerInput(d, "front", nil, Options{File: tail.FileOptions{ParseTimestamp: logtest.ParseTimestamp}})
	f.WantLines(failure("192.0.2.1"), failure("192.0.2.2"))
	if parts := f.Input.(*Input).Parts(); len(parts) != 1 || parts[0].LoginIgnoredAt.IsZero() {
		t.Errorf("the status does not report the ignored login: %+v", parts)
	}
}

// TestContainerFollowsJournaldDriver checks a Docker container and a podman container that log to the journal.
func TestContainerFollowsJournaldDriver(t *testing.T) {
	j := logtest.StartJournald(t)
	root := j.StartSender(0)
	user := j.StartSender(65534)
	d := &logtest.DockerHost{T: t, Root: t.TempDir()}
	d.CreateContainer("aa11", "mailserver", `,"Path":"/usr/sbin/smtpd"`, `"LogConfig":{"Type":"journald"}`)
	o := Options{
		File:    tail.FileOptions{ParseTimestamp: logtest.ParseTimestamp},
		Journal: journal.Options{Command: j.InNamespace("journalctl"), TrustedUIDs: []uint32{0}, Backoff: 10 * time.Millisecond},
	}
	f := startContainerInput(d, "mailserver", nil, o)
	send := func(s *logtest.JournalSender, name, text string, more ...string) {
		s.SendNative(append([]string{"MESSAGE", text, "CONTAINER_NAME", name, "CONTAINER_ID", "aa11", "SYSLOG_IDENTIFIER", "aa11", "PRIORITY", "6"}, more...)...)
	}
	now := time.Now()
	one := logtest.SyslogLine(now, "one")
	two := logtest.SyslogLine(now, "two")
	send(root, "mailserver", one)
	send(user, "mailserver", logtest.SyslogLine(now, "forged"))
	send(root, "other", logtest.SyslogLine(now, "of another"))
	send(root, "mailserver", two, "CONTAINER_PARTIAL_MESSAGE", "true")
	send(root, "mailserver", one)
	f.WantLines(one, two+one)
	send(root, "mailserver", "smtp connected address=192.0.2.7")
	for len(f.Lines) < 3 {
		b := <-f.Out
		for _, l := range b.Lines {
			f.Lines = append(f.Lines, string(l))
		}
	}
	if !strings.HasSuffix(f.Lines[2], "Z localhost smtpd: smtp connected address=192.0.2.7") {
		t.Errorf("line %q", f.Lines[2])
	}
	f.WaitStatus("counted", func(s stream.Status) bool { return s.Lines == 3 && s.Untrusted == 1 })
	f.Stop()

	dir := filepath.Join(d.Root, "var/lib/containers/storage/overlay-containers")
	must(t, os.MkdirAll(dir, 0o755))
	must(t, os.WriteFile(filepath.Join(dir, "containers.json"), []byte(`[{"id":"0123456789abcdef","names":["exim"],"image":"x"},{"id":"../../x","names":["y"]}]`), 0o600))
	f = startContainerInput(d, "exim", nil, o)
	send(root, "exim", one)
	f.WantLines(one)
}

func TestJournalSenderHelperProcess(t *testing.T) { logtest.RunJournalSender(t) }
