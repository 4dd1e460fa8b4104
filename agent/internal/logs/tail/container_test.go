package tail

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// dockerHost simulates the directory in which Docker stores its container state.
type dockerHost struct {
	t    *testing.T
	root string
}

// createContainer writes the files that dockerd writes when it starts a container, and returns the log path. more is
// added to config.v2.json, and host to hostconfig.json.
func (d *dockerHost) createContainer(id, name, more, host string) (log string) {
	d.t.Helper()
	dir := filepath.Join(d.root, "var/lib/docker/containers", id)
	must(d.t, os.MkdirAll(dir, 0o700))
	if host == "" {
		host = `"LogConfig":{"Type":"json-file","Config":{"max-size":"10m"}}`
	}
	must(d.t, os.WriteFile(filepath.Join(dir, "hostconfig.json"), []byte("{"+host+"}"), 0o600))
	must(d.t, os.WriteFile(filepath.Join(dir, "config.v2.json"), []byte(fmt.Sprintf(`{"State":{"Running":true,"Pid":7},"ID":%q,"Name":"/%s","Args":[]%s}`, id, name, more)), 0o600))
	return filepath.Join(dir, id+"-json.log")
}

func jsonLine(text, stream string, at time.Time) string {
	b, _ := json.Marshal(map[string]string{"log": text, "stream": stream, "time": at.UTC().Format(time.RFC3339Nano)})
	return string(b) + "\n" // the sorted keys match Docker's field order
}

// multiInputRun is a running multi-log input, such as a container, with the lines received from it.
type multiInputRun struct {
	t           *testing.T
	in          Input
	out         chan Batch
	stop        func()
	checkpoints map[string][]byte
	lines       []string
	readTimes   []time.Time
}

func (d *dockerHost) startContainerInput(name string, checkpoints map[string][]byte, o ContainerOptions) *multiInputRun {
	o.Root, o.Checkpoints, o.PollInterval, o.File.PollInterval, o.File.Linger = d.root, checkpoints, 10*time.Millisecond, 10*time.Millisecond, 50*time.Millisecond
	return startMultiInput(d.t, NewContainer(name, o), checkpoints)
}

// startMultiInput runs an input that consists of several logs.
func startMultiInput(t *testing.T, in Input, checkpoints map[string][]byte) *multiInputRun {
	f := &multiInputRun{t: t, in: in, out: make(chan Batch), checkpoints: map[string][]byte{}}
	for id, m := range checkpoints {
		f.checkpoints[id] = m
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- f.in.Run(ctx, nil, f.out) }()
	f.stop = func() {
		cancel()
		select {
		case err := <-done:
			done <- err
			if err != nil {
				t.Errorf("Run: %v", err)
			}
		case <-time.After(testTimeout):
			t.Fatal("Run did not return")
		}
	}
	t.Cleanup(f.stop)
	return f
}

func (f *multiInputRun) wantLines(want ...string) {
	f.t.Helper()
	for len(f.lines) < len(want) {
		select {
		case b := <-f.out:
			if _, ok := f.in.(*Container); ok && b.Parent != f.in.ID() {
				f.t.Errorf("batch has parent %q", b.Parent)
			}
			if b.Checkpoint == nil {
				delete(f.checkpoints, b.Input)
			} else {
				f.checkpoints[b.Input] = b.Checkpoint
			}
			for _, l := range b.Lines {
				f.lines = append(f.lines, string(l))
				f.readTimes = append(f.readTimes, b.ReadTime)
			}
		case <-time.After(testTimeout):
			f.t.Fatalf("got %q, want %q\n%+v", f.lines, want, f.in.Status())
		}
	}
	wantEqualLines(f.t, f.lines, want)
}

// waitStatus waits until the input's status satisfies ok.
func (f *multiInputRun) waitStatus(what string, ok func(Status) bool) {
	f.t.Helper()
	for deadline := time.Now().Add(testTimeout); !ok(f.in.Status()); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			f.t.Fatalf("timed out waiting for status %s: %+v", what, f.in.Status())
		}
	}
}

func syslogLine(at time.Time, text string) string {
	return at.UTC().Format(time.Stamp) + " mail postfix/smtpd[7]: " + text
}

func TestContainerSurvivesRotationAndRecreation(t *testing.T) {
	d := &dockerHost{t, t.TempDir()}
	now := time.Now()
	f := d.startContainerInput("mailserver", nil, ContainerOptions{File: FileOptions{ParseTimestamp: parseTestTimestamp, hostZone: loadLocation(t, "Asia/Kolkata")}})
	f.waitStatus("missing", func(s Status) bool {
		return s.State == Waiting && s.Missing && strings.Contains(s.LastError, "no container named mailserver")
	})
	d.createContainer("bb", "other", "", "")
	log := d.createContainer("aa11", "mailserver", "", "")
	one := syslogLine(now, "one")
	two := syslogLine(now, `two {"log":"x\n"}`)
	three := syslogLine(now, "three")
	appendTo(t, log, jsonLine(one+"\r\n", "stdout", now))
	f.wantLines(one)
	if at, ok := parseTestTimestamp([]byte(one), f.readTimes[0]); !ok || now.Sub(at) > time.Second {
		t.Errorf("line written at %s was parsed as %s", now, at)
	}
	must(t, os.Rename(log, log+".1"))
	appendTo(t, log+".1", jsonLine(two+"\n", "stdout", now))
	appendTo(t, log, jsonLine(three+"\n", "stdout", now))
	f.wantLines(one, two, three)

	// docker compose up renames the old container until the new one is running.
	four := syslogLine(now, "four")
	five := syslogLine(now, "five")
	appendTo(t, log, jsonLine(four+"\n", "stdout", now))
	d.createContainer("aa11", "aa11_mailserver", "", "")
	next := d.createContainer("cc22", "mailserver", "", "")
	f.wantLines(one, two, three, four)
	must(t, os.RemoveAll(filepath.Dir(log)))
	appendTo(t, next, jsonLine(five+"\n", "stdout", now))
	f.wantLines(one, two, three, four, five)

	// After an agent restart, the checkpoint of the removed container's log is deleted.
	f.stop()
	six := syslogLine(now, "six")
	appendTo(t, next, jsonLine(six+"\n", "stdout", now))
	if f.checkpoints["file:"+log] == nil || f.checkpoints["file:"+next] == nil {
		t.Fatalf("checkpoints %q", f.checkpoints)
	}
	f = d.startContainerInput("mailserver", f.checkpoints, ContainerOptions{File: FileOptions{ParseTimestamp: parseTestTimestamp}})
	f.wantLines(six)
	if f.checkpoints["file:"+log] != nil {
		t.Error("the checkpoint of the removed log was not deleted")
	}
	f.waitStatus("one line", func(s Status) bool {
		return s.Input == "docker:mailserver" && s.Lines == 1 && !s.Missing
	})
}

// TestContainerReassemblesFragments checks long lines, which Docker splits into several records. A client can control
// how the second record starts.
func TestContainerReassemblesFragments(t *testing.T) {
	d := &dockerHost{t, t.TempDir()}
	now := time.Now()
	log := d.createContainer("aa11", "mail", `,"Path":"/usr/sbin/smtpd"`, "")
	forged := syslogLine(now, "connect from unknown[192.0.2.1]")
	first := syslogLine(now, "long "+strings.Repeat("x", 16000))
	plain := "0123456789abcdef smtp connected address=192.0.2.7 host=x"
	for _, l := range []string{jsonLine(first, "stdout", now), jsonLine(plain+"\n", "stderr", now), jsonLine(forged+"\n", "stdout", now),
		"{\"log\":\"" + strings.Repeat("\\u0001", maxLine) + "\"}\n", jsonLine(forged+"\n", "stdout", now), jsonLine(syslogLine(now, "last")+"\n", "stdout", now)} {
		appendTo(t, log, l)
	}
	bareLine := now.UTC().Format("2006-01-02T15:04:05.000000Z07:00") + " localhost smtpd: " + plain
	want := []string{bareLine, first + forged, syslogLine(now, "last")}
	f := d.startContainerInput("mail", nil, ContainerOptions{File: FileOptions{ParseTimestamp: parseTestTimestamp}})
	f.wantLines(want...)
	f.stop()

	// The agent is killed between two fragments of a line.
	appendTo(t, log, jsonLine(first, "stdout", now))
	f = d.startContainerInput("mail", f.checkpoints, ContainerOptions{File: FileOptions{ParseTimestamp: parseTestTimestamp}})
	for f.in.Status().State != Following {
		select {
		case b := <-f.out:
			f.checkpoints[b.Input] = b.Checkpoint
		case <-time.After(time.Millisecond):
		}
	}
	f.stop()
	appendTo(t, log, jsonLine(forged+"\n", "stdout", now))
	f = d.startContainerInput("mail", f.checkpoints, ContainerOptions{File: FileOptions{ParseTimestamp: parseTestTimestamp}})
	f.wantLines(first + forged)
}

// TestFileDecodesCRIFormat checks a Kubernetes container log that is configured as a plain file.
func TestFileDecodesCRIFormat(t *testing.T) {
	path := filepath.Join(t.TempDir(), "0.log")
	at := time.Date(2026, 12, 10, 8, 0, 0, 0, time.UTC)
	stamp := at.Format(time.RFC3339Nano)
	one := syslogLine(at, "one")
	two := syslogLine(at, "two stdout F x")
	appendTo(t, path, stamp+" stdout F "+one+"\n"+stamp+" stdout P "+two+"\n"+stamp+" stderr F \n"+stamp+" stdout F  end\n"+"nonsense\n"+stamp+" stdout F lost\n"+stamp+" stdout F "+one+"\n")
	r := startInput(t, NewFile(path, FileOptions{ParseTimestamp: parseTestTimestamp}), nil)
	r.wantLines(one, "2026-12-10T08:00:00.000000Z localhost container: ", two+" end", one)
}

func TestContainerRemovesColorCodes(t *testing.T) {
	d := &dockerHost{t, t.TempDir()}
	now := time.Now()
	log := d.createContainer("aa11", "mail", "", "")
	line := syslogLine(now, "one")
	appendTo(t, log, jsonLine("\x1b[37m"+line+"\x1b[0m\x1b[2J\n", "stderr", now))
	d.startContainerInput("mail", nil, ContainerOptions{File: FileOptions{ParseTimestamp: parseTestTimestamp}}).wantLines(line + "?[2J")
}

// TestContainerIgnoresStreamOfNginxMailProxy checks the output of Mailu's front container. The forged line is part of a
// login name, and Mailu's log filter has removed the line on which that name starts.
func TestContainerIgnoresStreamOfNginxMailProxy(t *testing.T) {
	d := &dockerHost{t, t.TempDir()}
	now := time.Now()
	log := d.createContainer("aa11", "front", "", "")
	failure := func(ip string) string {
		return now.UTC().Format(time.Stamp) + " imap-login: Info: Disconnected (auth failed, 9 attempts in 2 secs): user=<a>, method=PLAIN, rip=" + ip + ", rport=1, lip=192.168.203.2"
	}
	for _, r := range [][2]string{
		{"stderr", failure("192.0.2.1")},
		{"stderr", "2026/03/02 10:00:00 [info] 22#22: *7 client 192.0.2.66:40000 connected to 0.0.0.0:25"},
		{"stderr", failure("198.51.100.9")},
		{"stdout", failure("192.0.2.2")},
	} {
		appendTo(t, log, jsonLine(r[1]+"\n", r[0], now))
	}
	f := d.startContainerInput("front", nil, ContainerOptions{File: FileOptions{ParseTimestamp: parseTestTimestamp}})
	f.wantLines(failure("192.0.2.1"), failure("192.0.2.2"))
	if parts := f.in.(*Container).Parts(); len(parts) != 1 || parts[0].LoginIgnoredAt.IsZero() {
		t.Errorf("the status does not report the ignored login: %+v", parts)
	}
}

// TestContainerFollowsJournaldDriver checks a Docker container and a podman container that log to the journal.
func TestContainerFollowsJournaldDriver(t *testing.T) {
	j := startJournald(t)
	root := j.startSender(0)
	user := j.startSender(65534)
	d := &dockerHost{t, t.TempDir()}
	d.createContainer("aa11", "mailserver", `,"Path":"/usr/sbin/smtpd"`, `"LogConfig":{"Type":"journald"}`)
	o := ContainerOptions{
		File:    FileOptions{ParseTimestamp: parseTestTimestamp},
		Journal: JournalOptions{Command: j.inNamespace("journalctl"), TrustedUIDs: []uint32{0}, Backoff: 10 * time.Millisecond},
	}
	f := d.startContainerInput("mailserver", nil, o)
	send := func(s *journalSender, name, text string, more ...string) {
		s.sendNative(append([]string{"MESSAGE", text, "CONTAINER_NAME", name, "CONTAINER_ID", "aa11", "SYSLOG_IDENTIFIER", "aa11", "PRIORITY", "6"}, more...)...)
	}
	now := time.Now()
	one := syslogLine(now, "one")
	two := syslogLine(now, "two")
	send(root, "mailserver", one)
	send(user, "mailserver", syslogLine(now, "forged"))
	send(root, "other", syslogLine(now, "of another"))
	send(root, "mailserver", two, "CONTAINER_PARTIAL_MESSAGE", "true")
	send(root, "mailserver", one)
	f.wantLines(one, two+one)
	send(root, "mailserver", "smtp connected address=192.0.2.7")
	for len(f.lines) < 3 {
		b := <-f.out
		for _, l := range b.Lines {
			f.lines = append(f.lines, string(l))
		}
	}
	if !strings.HasSuffix(f.lines[2], "Z localhost smtpd: smtp connected address=192.0.2.7") {
		t.Errorf("line %q", f.lines[2])
	}
	f.waitStatus("counted", func(s Status) bool { return s.Lines == 3 && s.Untrusted == 1 })
	f.stop()

	dir := filepath.Join(d.root, "var/lib/containers/storage/overlay-containers")
	must(t, os.MkdirAll(dir, 0o755))
	must(t, os.WriteFile(filepath.Join(dir, "containers.json"), []byte(`[{"id":"0123456789abcdef","names":["exim"],"image":"x"},{"id":"../../x","names":["y"]}]`), 0o600))
	f = d.startContainerInput("exim", nil, o)
	send(root, "exim", one)
	f.wantLines(one)
}

func TestDiscoverSelectsMailContainers(t *testing.T) {
	d := &dockerHost{t, t.TempDir()}
	service := func(project, name string) string {
		return fmt.Sprintf(`,"Config":{"ExposedPorts":{"25/tcp":{}},"Labels":{"com.docker.compose.project":%q,"com.docker.compose.service":%q}}`, project, name)
	}
	ports := func(list string) string {
		return `"LogConfig":{"Type":"json-file"},"NetworkMode":"x","PortBindings":{` + list + `}`
	}
	smtp := `"25/tcp":[{"HostIp":"","HostPort":"25"}]`
	imap := `"143/tcp":[{"HostIp":"","HostPort":"143"}]`
	d.createContainer("01", "mailcow-postfix-1", service("mailcow", "postfix-mailcow"), ports(smtp))
	d.createContainer("02", "mailcow-dovecot-1", service("mailcow", "dovecot-mailcow"), ports(imap))
	d.createContainer("03", "mailcow-unbound-1", service("mailcow", "unbound-mailcow"), ports(""))
	d.createContainer("04", "mailu-front-1", service("mailu", "front"), ports(smtp+","+imap))
	d.createContainer("05", "mailu-smtp-1", service("mailu", "smtp"), ports(""))
	d.createContainer("06", "mailu-webmail-1", service("mailu", "webmail"), ports(""))
	d.createContainer("07", "dms", "", ports(`"25/tcp":[{"HostIp":"192.0.2.1","HostPort":"25"}]`))
	d.createContainer("08", "inner", "", ports(`"25/tcp":[{"HostIp":"127.0.0.1","HostPort":"25"}]`))
	d.createContainer("09", "web", "", ports(`"80/tcp":[{"HostIp":"","HostPort":"80"}]`))
	d.createContainer("10", "hostnet", service("", ""), `"LogConfig":{"Type":"json-file"},"NetworkMode":"host"`)
	d.createContainer("11", "local", "", `"LogConfig":{"Type":"local"},"PortBindings":{`+smtp+`}`)
	d.createContainer("12", "st-haproxy-1", service("st", "haproxy"), ports(smtp))
	d.createContainer("13", "st-stalwart-1", service("st", "stalwart"), ports(""))
	w := newMailHost(t)
	w.opts.Root = d.root
	found := w.wantDiscovered([]string{"docker:dms|publishes port 25", "docker:hostnet|port 25", "docker:mailcow-dovecot-1|mailcow", "docker:mailcow-postfix-1", "docker:mailu-front-1|port", "docker:mailu-smtp-1|mailu",
		"docker:st-stalwart-1"}, []string{"docker:st-haproxy-1|assumed to be a proxy"})
	if len(found.Warnings) != 1 || !strings.Contains(found.Warnings[0], `driver "local"`) {
		t.Errorf("warnings %q", found.Warnings)
	}

	// A corrupt state file is reported and does not hide the other containers.
	must(t, os.WriteFile(filepath.Join(d.root, "var/lib/docker/containers/02/config.v2.json"), []byte("{"), 0o600))
	all, err := newContainerStore(d.root).list()
	if err == nil || !strings.Contains(err.Error(), "config.v2.json") || len(all) != 12 || slices.ContainsFunc(all, func(c container) bool { return c.id == "02" }) {
		t.Errorf("%d containers, %v", len(all), err)
	}
}
