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

// dockerHost is a folder with the files that Docker keeps of its containers.
type dockerHost struct {
	t    *testing.T
	root string
}

// make writes what dockerd does when a container is made and started. more goes into config.v2.json, host into hostconfig.json.
func (d *dockerHost) make(id, name, more, host string) (log string) {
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
	return string(b) + "\n" // in the order that Docker writes them
}

// following is a container that a test follows.
type following struct {
	t     *testing.T
	in    Input
	out   chan Batch
	stop  func()
	marks map[string][]byte
	lines []string
	refs  []time.Time
}

func (d *dockerHost) follow(name string, marks map[string][]byte, o ContainerOptions) *following {
	o.Root, o.Marks, o.Look, o.File.Poll, o.File.Linger = d.root, marks, 10*time.Millisecond, 10*time.Millisecond, 50*time.Millisecond
	return follow(d.t, NewContainer(name, o), marks)
}

// follow starts an input that consists of several.
func follow(t *testing.T, in Input, marks map[string][]byte) *following {
	f := &following{t: t, in: in, out: make(chan Batch), marks: map[string][]byte{}}
	for id, m := range marks {
		f.marks[id] = m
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
		case <-time.After(patience):
			t.Fatal("Run does not end")
		}
	}
	t.Cleanup(f.stop)
	return f
}

func (f *following) want(want ...string) {
	f.t.Helper()
	for len(f.lines) < len(want) {
		select {
		case b := <-f.out:
			if _, ok := f.in.(*Container); ok && b.Of != f.in.ID() {
				f.t.Errorf("a batch of %q", b.Of)
			}
			if b.Mark == nil {
				delete(f.marks, b.Input)
			} else {
				f.marks[b.Input] = b.Mark
			}
			for _, l := range b.Lines {
				f.lines, f.refs = append(f.lines, string(l)), append(f.refs, b.Read)
			}
		case <-time.After(patience):
			f.t.Fatalf("got %q, want %q\n%+v", f.lines, want, f.in.Status())
		}
	}
	same(f.t, f.lines, want)
}

// status waits for one that is ok.
func (f *following) status(what string, ok func(Status) bool) {
	f.t.Helper()
	for deadline := time.Now().Add(patience); !ok(f.in.Status()); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			f.t.Fatalf("not %s: %+v", what, f.in.Status())
		}
	}
}

func header(at time.Time, text string) string {
	return at.UTC().Format(time.Stamp) + " mail postfix/smtpd[7]: " + text
}

// TestContainer: a container's log is followed through rotation, and through its being made anew under the same name.
func TestContainer(t *testing.T) {
	d := &dockerHost{t, t.TempDir()}
	now := time.Now()
	f := d.follow("mailserver", nil, ContainerOptions{File: FileOptions{Stamp: testStamp, host: zoneAt(t, "Asia/Kolkata")}})
	f.status("missing", func(s Status) bool {
		return s.State == Waiting && s.Missing && strings.Contains(s.LastError, "no container named mailserver")
	})
	d.make("bb", "other", "", "")
	log := d.make("aa11", "mailserver", "", "")
	one, two, three := header(now, "one"), header(now, `two {"log":"x\n"}`), header(now, "three")
	appendTo(t, log, jsonLine(one+"\r\n", "stdout", now))
	f.want(one)
	if at, ok := testStamp([]byte(one), f.refs[0]); !ok || now.Sub(at) > time.Second {
		t.Errorf("a line of %s is taken to be of %s", now, at)
	}
	must(t, os.Rename(log, log+".1"))
	appendTo(t, log+".1", jsonLine(two+"\n", "stdout", now))
	appendTo(t, log, jsonLine(three+"\n", "stdout", now))
	f.want(one, two, three)

	// docker compose up: the old one gets another name until the new one stands.
	four, five := header(now, "four"), header(now, "five")
	appendTo(t, log, jsonLine(four+"\n", "stdout", now))
	d.make("aa11", "aa11_mailserver", "", "")
	next := d.make("cc22", "mailserver", "", "")
	f.want(one, two, three, four)
	must(t, os.RemoveAll(filepath.Dir(log)))
	appendTo(t, next, jsonLine(five+"\n", "stdout", now))
	f.want(one, two, three, four, five)

	// The agent is started anew; the log of the container that is gone leaves no mark.
	f.stop()
	six := header(now, "six")
	appendTo(t, next, jsonLine(six+"\n", "stdout", now))
	if f.marks["file:"+log] == nil || f.marks["file:"+next] == nil {
		t.Fatalf("marks %q", f.marks)
	}
	f = d.follow("mailserver", f.marks, ContainerOptions{File: FileOptions{Stamp: testStamp}})
	f.want(six)
	if f.marks["file:"+log] != nil {
		t.Error("the mark of a log that is gone stays")
	}
	f.status("one line", func(s Status) bool { return s.Input == "docker:mailserver" && s.Lines == 1 && !s.Missing })
}

// TestContainerPieces: Docker cuts long lines into records. A client may choose what the second begins with.
func TestContainerPieces(t *testing.T) {
	d := &dockerHost{t, t.TempDir()}
	now := time.Now()
	log := d.make("aa11", "mail", `,"Path":"/usr/sbin/smtpd"`, "")
	forged := header(now, "connect from unknown[192.0.2.1]")
	first := header(now, "long "+strings.Repeat("x", 16000))
	plain := "0123456789abcdef smtp connected address=192.0.2.7 host=x"
	for _, l := range []string{jsonLine(first, "stdout", now), jsonLine(plain+"\n", "stderr", now), jsonLine(forged+"\n", "stdout", now),
		"{\"log\":\"" + strings.Repeat("\\u0001", maxLine) + "\"}\n", jsonLine(forged+"\n", "stdout", now), jsonLine(header(now, "last")+"\n", "stdout", now)} {
		appendTo(t, log, l)
	}
	bareLine := now.UTC().Format("2006-01-02T15:04:05.000000Z07:00") + " localhost smtpd: " + plain
	want := []string{bareLine, first + forged, header(now, "last")}
	f := d.follow("mail", nil, ContainerOptions{File: FileOptions{Stamp: testStamp}})
	f.want(want...)
	f.stop()

	// Killed between the pieces.
	appendTo(t, log, jsonLine(first, "stdout", now))
	f = d.follow("mail", f.marks, ContainerOptions{File: FileOptions{Stamp: testStamp}})
	for f.in.Status().State != Following {
		select {
		case b := <-f.out:
			f.marks[b.Input] = b.Mark
		case <-time.After(time.Millisecond):
		}
	}
	f.stop()
	appendTo(t, log, jsonLine(forged+"\n", "stdout", now))
	f = d.follow("mail", f.marks, ContainerOptions{File: FileOptions{Stamp: testStamp}})
	f.want(first + forged)
}

// TestFileCRI: a log of Kubernetes' that a plain path names.
func TestFileCRI(t *testing.T) {
	path := filepath.Join(t.TempDir(), "0.log")
	at := time.Date(2026, 12, 10, 8, 0, 0, 0, time.UTC)
	stamp := at.Format(time.RFC3339Nano)
	one, two := header(at, "one"), header(at, "two stdout F x")
	appendTo(t, path, stamp+" stdout F "+one+"\n"+stamp+" stdout P "+two+"\n"+stamp+" stderr F \n"+stamp+" stdout F  end\n"+"nonsense\n"+stamp+" stdout F lost\n"+stamp+" stdout F "+one+"\n")
	r := startAt(t, NewFile(path, FileOptions{Stamp: testStamp}), nil)
	r.want(one, "2026-12-10T08:00:00.000000Z localhost container: ", two+" end", one)
}

func TestWrapping(t *testing.T) {
	for head, want := range map[string]wrapping{
		`{"log":"x\n","stream":"stdout","time":"2026-12-10T08:00:00Z"}`: dockerJSON,
		"2026-12-10T08:00:00.1+01:00 stdout F x":                        criLog,
		"2026-12-10T08:00:00Z stderr P:x x":                             criLog,
		"2026-12-10T08:00:00Z mx1 F x":                                  bare,
		`{"MESSAGE":"x"}`:                                               bare,
		fromPostfix:                                                     bare, fromExim: bare, "": bare,
	} {
		if got := wrappingOf([]byte(head)); got != want {
			t.Errorf("%s: %d, want %d", head, got, want)
		}
	}
}

// TestContainerJournal: the log is in the journal, of a container of Docker's and one of podman's.
func TestContainerJournal(t *testing.T) {
	j := startJournald(t)
	root, user := j.sender(0), j.sender(65534)
	d := &dockerHost{t, t.TempDir()}
	d.make("aa11", "mailserver", `,"Path":"/usr/sbin/smtpd"`, `"LogConfig":{"Type":"journald"}`)
	o := ContainerOptions{File: FileOptions{Stamp: testStamp}, Journal: JournalOptions{Command: j.inside("journalctl"), Trusted: []uint32{0}, Backoff: 10 * time.Millisecond}}
	f := d.follow("mailserver", nil, o)
	send := func(s *sender, name, text string, more ...string) {
		s.native(append([]string{"MESSAGE", text, "CONTAINER_NAME", name, "CONTAINER_ID", "aa11", "SYSLOG_IDENTIFIER", "aa11", "PRIORITY", "6"}, more...)...)
	}
	now := time.Now()
	one, two := header(now, "one"), header(now, "two")
	send(root, "mailserver", one)
	send(user, "mailserver", header(now, "forged"))
	send(root, "other", header(now, "of another"))
	send(root, "mailserver", two, "CONTAINER_PARTIAL_MESSAGE", "true")
	send(root, "mailserver", one)
	f.want(one, two+one)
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
	f.status("counted", func(s Status) bool { return s.Lines == 3 && s.Untrusted == 1 })
	f.stop()

	folder := filepath.Join(d.root, "var/lib/containers/storage/overlay-containers")
	must(t, os.MkdirAll(folder, 0o755))
	must(t, os.WriteFile(filepath.Join(folder, "containers.json"), []byte(`[{"id":"0123456789abcdef","names":["exim"],"image":"x"},{"id":"../../x","names":["y"]}]`), 0o600))
	f = d.follow("exim", nil, o)
	send(root, "exim", one)
	f.want(one)
}

func TestMailContainers(t *testing.T) {
	d := &dockerHost{t, t.TempDir()}
	service := func(project, name string) string {
		return fmt.Sprintf(`,"Config":{"ExposedPorts":{"25/tcp":{}},"Labels":{"com.docker.compose.project":%q,"com.docker.compose.service":%q}}`, project, name)
	}
	ports := func(list string) string {
		return `"LogConfig":{"Type":"json-file"},"NetworkMode":"x","PortBindings":{` + list + `}`
	}
	smtp, imap := `"25/tcp":[{"HostIp":"","HostPort":"25"}]`, `"143/tcp":[{"HostIp":"","HostPort":"143"}]`
	d.make("01", "mailcow-postfix-1", service("mailcow", "postfix-mailcow"), ports(smtp))
	d.make("02", "mailcow-dovecot-1", service("mailcow", "dovecot-mailcow"), ports(imap))
	d.make("03", "mailcow-unbound-1", service("mailcow", "unbound-mailcow"), ports(""))
	d.make("04", "mailu-front-1", service("mailu", "front"), ports(smtp+","+imap))
	d.make("05", "mailu-smtp-1", service("mailu", "smtp"), ports(""))
	d.make("06", "mailu-webmail-1", service("mailu", "webmail"), ports(""))
	d.make("07", "dms", "", ports(`"25/tcp":[{"HostIp":"192.0.2.1","HostPort":"25"}]`))
	d.make("08", "inner", "", ports(`"25/tcp":[{"HostIp":"127.0.0.1","HostPort":"25"}]`))
	d.make("09", "web", "", ports(`"80/tcp":[{"HostIp":"","HostPort":"80"}]`))
	d.make("10", "hostnet", service("", ""), `"LogConfig":{"Type":"json-file"},"NetworkMode":"host"`)
	d.make("11", "local", "", `"LogConfig":{"Type":"local"},"PortBindings":{`+smtp+`}`)
	w := newMailHost(t)
	w.opts.Root = d.root
	found := w.finds([]string{"docker:dms|port 25", "docker:hostnet|port 25", "docker:mailcow-dovecot-1|mailcow", "docker:mailcow-postfix-1", "docker:mailu-smtp-1|mailu"},
		[]string{"docker:mailu-front-1|behind it"})
	if len(found.Warnings) != 1 || !strings.Contains(found.Warnings[0], `driver "local"`) {
		t.Errorf("warnings %q", found.Warnings)
	}

	// A damaged file is told of, and hides no other container.
	must(t, os.WriteFile(filepath.Join(d.root, "var/lib/docker/containers/02/config.v2.json"), []byte("{"), 0o600))
	all, err := newDockerFiles(d.root).list()
	if err == nil || !strings.Contains(err.Error(), "config.v2.json") || len(all) != 10 || slices.ContainsFunc(all, func(c container) bool { return c.id == "02" }) {
		t.Errorf("%d containers, %v", len(all), err)
	}
}
