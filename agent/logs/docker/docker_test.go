package docker

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runsSMTPD is the part of a container's state file that names its program.
const runsSMTPD = `,"Path":"/usr/sbin/smtpd"`

// startContainerInput follows the named container with short intervals.
func startContainerInput(
	host *logtest.DockerHost, name string, checkpoints map[string][]byte, opts Options,
) *logtest.MultiRun {
	opts.Root = host.Root
	opts.Checkpoints = checkpoints
	opts.PollInterval = 10 * time.Millisecond
	opts.File.PollInterval = 10 * time.Millisecond
	opts.File.Linger = 50 * time.Millisecond
	opts.File.ParseTimestamp = logtest.ParseTimestamp
	return logtest.StartMulti(host.T, New(name, opts), checkpoints)
}

// appendOutput appends a record with text from a container's standard output to its log. If text does not end with a
// newline, it is a fragment of a line.
func appendOutput(t *testing.T, log, text string, at time.Time) {
	t.Helper()
	logtest.AppendTo(t, log, logtest.JSONLine(text, "stdout", at))
}

// The input follows a container by name, from before its creation, through a log rotation and its replacement by a new
// container, to a restart of the agent. Each line must arrive once.
func TestContainerSurvivesRotationAndRecreation(t *testing.T) {
	host := &logtest.DockerHost{T: t, Root: t.TempDir()}
	now := time.Now()
	inIndia := Options{File: tail.FileOptions{HostZone: logtest.LoadLocation(t, "Asia/Kolkata")}}
	r := startContainerInput(host, "mailserver", nil, inIndia)
	r.WaitStatus("missing", func(s stream.Status) bool {
		return s.State == stream.Waiting && s.Missing && strings.Contains(s.LastError, "no container named mailserver")
	})

	// The container is created, and writes timestamps in UTC.
	host.CreateContainer("bb", "other", "", "")
	log := host.CreateContainer("aa11", "mailserver", "", "")
	one := logtest.SyslogLine(now, "one")
	two := logtest.SyslogLine(now, `two {"log":"x\n"}`)
	three := logtest.SyslogLine(now, "three")
	appendOutput(t, log, one+"\r\n", now)
	r.WantLines(one)
	at, ok := logtest.ParseTimestamp([]byte(one), r.ReadTimes[0])
	if !ok || now.Sub(at) > time.Second {
		t.Errorf("the line's time was parsed as %s, want %s", at, now)
	}

	// Docker rotates the log.
	must(t, os.Rename(log, log+".1"))
	appendOutput(t, log+".1", two+"\n", now)
	appendOutput(t, log, three+"\n", now)
	r.WantLines(one, two, three)

	// docker compose up renames the old container until the new one is running.
	four := logtest.SyslogLine(now, "four")
	five := logtest.SyslogLine(now, "five")
	appendOutput(t, log, four+"\n", now)
	host.CreateContainer("aa11", "aa11_mailserver", "", "")
	next := host.CreateContainer("cc22", "mailserver", "", "")
	r.WantLines(one, two, three, four)
	must(t, os.RemoveAll(filepath.Dir(log)))
	appendOutput(t, next, five+"\n", now)
	r.WantLines(one, two, three, four, five)

	// After an agent restart, the checkpoint of the removed container's log is deleted.
	r.Stop()
	six := logtest.SyslogLine(now, "six")
	appendOutput(t, next, six+"\n", now)
	if r.Checkpoints["file:"+log] == nil || r.Checkpoints["file:"+next] == nil {
		t.Fatalf("got the checkpoints %q, want one for each container", r.Checkpoints)
	}
	r = startContainerInput(host, "mailserver", r.Checkpoints, Options{})
	r.WantLines(six)
	if got := r.Checkpoints["file:"+log]; got != nil {
		t.Errorf("checkpoint of the removed log = %s, want none", got)
	}
	r.WaitStatus("one line", func(s stream.Status) bool {
		return s.Input == "docker:mailserver" && s.Lines == 1 && !s.Missing
	})
}

// TestContainerReassemblesFragments checks long lines, which Docker splits into several records. A client can control
// how the second record starts.
func TestContainerReassemblesFragments(t *testing.T) {
	host := &logtest.DockerHost{T: t, Root: t.TempDir()}
	now := time.Now()
	log := host.CreateContainer("aa11", "mail", runsSMTPD, "")
	forged := logtest.SyslogLine(now, "connect from unknown[192.0.2.1]")
	first := logtest.SyslogLine(now, "long "+strings.Repeat("x", 16000))
	plain := "0123456789abcdef smtp connected address=192.0.2.7 host=x"

	// A line on standard error comes between two fragments. The second fragment looks like a line of its own.
	appendOutput(t, log, first, now)
	logtest.AppendTo(t, log, logtest.JSONLine(plain+"\n", "stderr", now))
	appendOutput(t, log, forged+"\n", now)

	// A record is too long to be read. It may have been a fragment, so the next one is dropped with it.
	overlongRecord := `{"log":"` + strings.Repeat(`\u0001`, stream.MaxLine) + "\"}\n"
	logtest.AppendTo(t, log, overlongRecord)
	appendOutput(t, log, forged+"\n", now)
	appendOutput(t, log, logtest.SyslogLine(now, "last")+"\n", now)

	bareLine := now.UTC().Format("2006-01-02T15:04:05.000000Z07:00") + " localhost smtpd: " + plain
	want := []string{bareLine, first + forged, logtest.SyslogLine(now, "last")}
	r := startContainerInput(host, "mail", nil, Options{})
	r.WantLines(want...)
	r.Stop()

	// The agent is killed between two fragments of a line.
	appendOutput(t, log, first, now)
	r = startContainerInput(host, "mail", r.Checkpoints, Options{})
	for r.Input.Status().State != stream.Following {
		select {
		case b := <-r.Out:
			r.Checkpoints[b.Input] = b.Checkpoint
		case <-time.After(time.Millisecond):
		}
	}

	r.Stop()
	appendOutput(t, log, forged+"\n", now)
	r = startContainerInput(host, "mail", r.Checkpoints, Options{})
	r.WantLines(first + forged)
}

func TestContainerRemovesColorCodes(t *testing.T) {
	host := &logtest.DockerHost{T: t, Root: t.TempDir()}
	now := time.Now()
	log := host.CreateContainer("aa11", "mail", "", "")

	line := logtest.SyslogLine(now, "one")
	const gray, resetColor, clearScreen = "\x1b[37m", "\x1b[0m", "\x1b[2J"
	logtest.AppendTo(t, log, logtest.JSONLine(gray+line+resetColor+clearScreen+"\n", "stderr", now))

	// An escape sequence that is no color code is kept, with a question mark for its ESC.
	r := startContainerInput(host, "mail", nil, Options{})
	r.WantLines(line + "?[2J")
}

// TestContainerIgnoresStreamOfNginxMailProxy checks the output of Mailu's front container. The forged line is part of a
// login name, and Mailu's log filter has removed the line on which that name starts.
func TestContainerIgnoresStreamOfNginxMailProxy(t *testing.T) {
	host := &logtest.DockerHost{T: t, Root: t.TempDir()}
	now := time.Now()
	log := host.CreateContainer("aa11", "front", "", "")

	failure := func(ip string) string {
		return now.UTC().Format(time.Stamp) + " imap-login: Info: Disconnected (auth failed, 9 attempts in 2 secs): " +
			"user=<a>, method=PLAIN, rip=" + ip + ", rport=1, lip=192.168.203.2"
	}
	for _, output := range []struct{ stream, text string }{
		{"stderr", failure("192.0.2.1")},
		{"stderr", "2026/03/02 10:00:00 [info] 22#22: *7 client 192.0.2.66:40000 connected to 0.0.0.0:25"},
		{"stderr", failure("198.51.100.9")}, // forged, on the stream that nginx has written to
		{"stdout", failure("192.0.2.2")},
	} {
		logtest.AppendTo(t, log, logtest.JSONLine(output.text+"\n", output.stream, now))
	}

	r := startContainerInput(host, "front", nil, Options{})
	r.WantLines(failure("192.0.2.1"), failure("192.0.2.2"))
	if parts := r.Input.(*Input).Parts(); len(parts) != 1 || parts[0].LoginIgnoredAt.IsZero() {
		t.Errorf("Parts() = %+v, want one log with LoginIgnoredAt set", parts)
	}
}

// TestContainerFollowsJournaldDriver checks a Docker container and a podman container that log to the journal.
func TestContainerFollowsJournaldDriver(t *testing.T) {
	journald := logtest.StartJournald(t)
	root := journald.StartSender(0)
	const nobodyUID = 65534
	user := journald.StartSender(nobodyUID)
	host := &logtest.DockerHost{T: t, Root: t.TempDir()}

	host.CreateContainer("aa11", "mailserver", runsSMTPD, `"LogConfig":{"Type":"journald"}`)
	opts := Options{Journal: journal.Options{
		Command:     journald.InNamespace("journalctl"),
		TrustedUIDs: []uint32{0},
		Backoff:     10 * time.Millisecond,
	}}
	r := startContainerInput(host, "mailserver", nil, opts)
	send := func(s *logtest.JournalSender, name, text string, more ...string) {
		fields := []string{
			"MESSAGE", text,
			"CONTAINER_NAME", name,
			"CONTAINER_ID", "aa11",
			"SYSLOG_IDENTIFIER", "aa11",
			"PRIORITY", "6",
		}
		s.SendNative(append(fields, more...)...)
	}

	// Only root's records for this container are delivered, and fragments are joined.
	now := time.Now()
	one := logtest.SyslogLine(now, "one")
	two := logtest.SyslogLine(now, "two")
	send(root, "mailserver", one)
	send(user, "mailserver", logtest.SyslogLine(now, "forged"))
	send(root, "other", logtest.SyslogLine(now, "of another"))
	send(root, "mailserver", two, "CONTAINER_PARTIAL_MESSAGE", "true")
	send(root, "mailserver", one)
	r.WantLines(one, two+one)

	// A line without a syslog header gets one with the container's program.
	send(root, "mailserver", "smtp connected address=192.0.2.7")
	for len(r.Lines) < 3 {
		b := <-r.Out
		for _, l := range b.Lines {
			r.Lines = append(r.Lines, string(l))
		}
	}
	if want := "Z localhost smtpd: smtp connected address=192.0.2.7"; !strings.HasSuffix(r.Lines[2], want) {
		t.Errorf("third line = %q, want the suffix %q", r.Lines[2], want)
	}
	r.WaitStatus("counted", func(s stream.Status) bool { return s.Lines == 3 && s.Untrusted == 1 })
	r.Stop()

	// A podman container without a log file is assumed to log to the journal.
	dir := filepath.Join(host.Root, "var/lib/containers/storage/overlay-containers")
	must(t, os.MkdirAll(dir, 0o755))
	const list = `[{"id":"0123456789abcdef","names":["exim"],"image":"x"},{"id":"../../x","names":["y"]}]`
	must(t, os.WriteFile(filepath.Join(dir, "containers.json"), []byte(list), 0o600))
	r = startContainerInput(host, "exim", nil, opts)
	send(root, "exim", one)
	r.WantLines(one)
}

func TestJournalSenderHelperProcess(t *testing.T) { logtest.RunJournalSender(t) }

func TestPublishedPortsAreSorted(t *testing.T) {
	var conf dockerConfig
	must(t, json.Unmarshal([]byte(`{"PortBindings": {
		"993/tcp": [{"HostPort": "993"}], "4190/tcp": [{"HostPort": "4190"}], "143/tcp": [{"HostPort": "143"}],
		"25/tcp": [{"HostIp": "0.0.0.0", "HostPort": "25"}, {"HostIp": "::", "HostPort": "25"}]
	}}`), &conf.host))

	if got, want := conf.publishedPorts(), []string{"25", "143", "993", "4190"}; !slices.Equal(got, want) {
		t.Errorf("publishedPorts() = %q, want %q", got, want)
	}
}
