//go:build linux

package e2e

import (
	"bufio"
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// recipe returns the example of the manual that follows a line which begins with title.
func recipe(t *testing.T, title string) string {
	t.Helper()
	b, err := os.ReadFile("../../ctl/manual/complaints.md")
	if err != nil {
		t.Fatal(err)
	}
	_, text, ok := strings.Cut(string(b), "\n"+title)
	_, text, there := strings.Cut(text, "\n\n")
	if !ok || !there {
		t.Fatalf("the manual has no %q", title)
	}
	var example strings.Builder
	for line := range strings.Lines(text) {
		line, ok := strings.CutPrefix(line, "    ")
		if !ok {
			break
		}
		example.WriteString(line)
	}
	return example.String()
}

// TestJunkFolder: with the recipe of the manual, a user complains by moving a mail to Junk, and takes that back by moving it out.
func TestJunkFolder(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		title string
		kind  lab.Kind
	}{{"This is `/etc/dovecot/conf.d/99-complain.conf` for Dovecot 2.3", lab.KindSieve}, {"The same for Dovecot 2.4", lab.KindSieve24}} {
		t.Run(string(c.kind), func(t *testing.T) { junkFolder(t, c.kind, recipe(t, c.title)) })
	}
}

func junkFolder(t *testing.T, kind lab.Kind, config string) {
	// In the mail server's root there is neither /usr/bin/mxshieldctl nor /run/mxshield.
	config = strings.Replace(config, "/usr/bin/mxshieldctl", "/etc/dovecot/complain/mxshieldctl --socket /etc/dovecot/complain/complain.sock", 1)
	d := daemon{kind: kind, log: "log/mail.log", o: lab.Options{Mailboxes: true, Extra: config}}
	r := d.rig(t)
	t.Cleanup(func() {
		if t.Failed() {
			b, _ := os.ReadFile(filepath.Join(r.dir, "mta/log/dovecot.log"))
			t.Logf("Dovecot's log:\n%s", tailOf(b, 3000))
		}
	})
	r.start()
	scripts := filepath.Join(r.dir, "mta/dovecot/complain")
	if err := os.Mkdir(scripts, 0o755); err != nil {
		t.Fatal(err)
	}
	program, err := os.ReadFile(filepath.Join(binaries, "mxshieldctl"))
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"mxshieldctl": string(program),
		"junk.sieve":  recipe(t, "`/etc/dovecot/complain/junk.sieve`"), "not-junk.sieve": recipe(t, "`/etc/dovecot/complain/not-junk.sieve`"),
	} {
		if err := os.WriteFile(filepath.Join(scripts, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	socket := filepath.Join(r.dir, "complain.sock")
	r.eventually("the socket for complaints is open", func() bool { return control.Answers(socket) })
	if err := os.Link(socket, filepath.Join(scripts, "complain.sock")); err != nil {
		t.Fatal(err)
	}
	if err := os.Chown(socket, 0, lab.ComplainGroup); err != nil { // the machine has no such group
		t.Fatal(err)
	}

	sender := netip.MustParseAddr("198.18.7.7")
	if x := lab.Honest(t.Context(), r.top.Net, sender, mx, lab.HonestOptions{Talk: lab.Talk{Reply: patience}}); x.Accepted != 1 {
		t.Fatalf("the mail was not accepted: %+v", x)
	}
	r.awaitLines()
	reader := openMailbox(t, r)
	reader.says("CREATE Junk")
	r.eventually("the mail is there", func() bool { return strings.Contains(reader.says("SELECT INBOX"), "* 1 EXISTS") })
	reader.says("MOVE 1 Junk")
	complaints := func() uint32 { return counted(r.why(sender), "complaint") }
	r.eventually("the complaint counts", func() bool { return complaints() == 1 })
	reader.says("SELECT Junk")
	reader.says("MOVE 1 INBOX")
	r.eventually("the complaint is taken back", func() bool { return complaints() == 0 })

	// An agent that hangs or has ended keeps nobody from sorting his mail.
	moves := func(from, to string) {
		reader.says("SELECT " + from)
		start := time.Now()
		reader.says("MOVE 1 " + to)
		if d := time.Since(start); d > 5*time.Second {
			t.Errorf("a mail took %s from %s to %s", d, from, to)
		}
	}
	r.freeze()
	moves("INBOX", "Junk")
	r.kill()
	moves("Junk", "INBOX")
	moves("INBOX", "Junk")
}

// mailReader speaks IMAP.
type mailReader struct {
	t  *testing.T
	in *bufio.Reader
	to interface{ Write([]byte) (int, error) }
	n  int
}

func openMailbox(t *testing.T, r *rig) *mailReader {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	c, err := r.top.Net.Dial(ctx, lab.Honest4, netip.AddrPortFrom(mx.Addr(), 143))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if err := c.SetDeadline(time.Now().Add(3 * patience)); err != nil {
		t.Fatal(err)
	}
	m := &mailReader{t: t, in: bufio.NewReader(c), to: c}
	m.says("LOGIN user1@example.org secret")
	return m
}

// says sends a command, and returns the answer to it.
func (m *mailReader) says(command string) string {
	m.t.Helper()
	m.n++
	tag := fmt.Sprintf("a%d ", m.n)
	if _, err := fmt.Fprintf(m.to, "%s%s\r\n", tag, command); err != nil {
		m.t.Fatal(err)
	}
	var answer strings.Builder
	for {
		line, err := m.in.ReadString('\n')
		answer.WriteString(line)
		if err != nil || strings.HasPrefix(line, tag) && !strings.HasPrefix(line, tag+"OK") {
			m.t.Fatalf("%s: %v\n%s", command, err, answer.String())
		}
		if strings.HasPrefix(line, tag) {
			return answer.String()
		}
	}
}

// TestComplain: a user complains about the mail as it lies in his mailbox.
func TestComplain(t *testing.T) {
	d := daemon{kind: lab.KindDovecot, log: syslogLog, o: lab.Options{Syslog: "iso", Mailboxes: true}}
	r := d.rig(t)
	r.start()
	sender := netip.MustParseAddr("198.18.7.7")
	if x := lab.Honest(t.Context(), r.top.Net, sender, mx, lab.HonestOptions{Talk: lab.Talk{Reply: patience}}); x.Accepted != 1 {
		t.Fatalf("the mail was not accepted: %+v", x)
	}
	r.awaitLines()
	reader := openMailbox(t, r)
	r.eventually("the mail is there", func() bool { return strings.Contains(reader.says("SELECT INBOX"), "* 1 EXISTS") })
	_, mail, _ := strings.Cut(reader.says("FETCH 1 BODY.PEEK[]"), "}\r\n")
	file := filepath.Join(r.dir, "spam.eml")
	if err := os.WriteFile(file, []byte(mail), 0o600); err != nil {
		t.Fatal(err)
	}
	if out := r.must("complain", file, "--reporter", "user1@example.org"); !strings.HasPrefix(out, "1 user has complained about 198.18.7.7 ") {
		t.Errorf("%s%s", out, mail)
	}
	if out, code := r.ctl("complain", file, "--reporter", "user1@example.org"); code != 4 || !strings.Contains(out, "counts once") {
		t.Errorf("again: exit %d, %s", code, out)
	}
	if out := r.must("complain", sender.String(), "--reporter", "user2@example.org"); !strings.HasPrefix(out, "2 users have complained") {
		t.Errorf("%s", out)
	}
	if out, code := r.ctl("complain", "198.18.7.8"); code != 4 || !strings.Contains(out, "the log has no accepted mail from 198.18.7.8") {
		t.Errorf("about a stranger: exit %d, %s", code, out)
	}
	t.Logf("%s\n%s", r.must("status"), r.must("why", sender.String()))
}

// TestComplainToOthers: what other mail servers write into a mail and into their logs fits together.
func TestComplainToOthers(t *testing.T) {
	t.Parallel()
	for _, d := range daemons {
		if d.kind != lab.KindExim && d.kind != lab.KindOpenSMTPD && d.kind != lab.KindCourier || d.long { // the lab's Sendmail delivers nothing
			continue
		}
		t.Run(d.name, func(t *testing.T) {
			d.o.Inbox = true
			r := d.rig(t)
			r.start()
			sender := netip.MustParseAddr("198.18.7.7")
			if x := lab.Honest(t.Context(), r.top.Net, sender, mx, lab.HonestOptions{Talk: lab.Talk{Reply: patience}}); x.Accepted != 1 {
				t.Fatalf("the mail was not accepted: %+v", x)
			}
			r.awaitLines()
			var mail string
			r.eventually("the mail is there", func() bool { mail = r.mta.(*lab.Daemon).Inbox(); return strings.Contains(mail, "Hello.") })
			file := filepath.Join(r.dir, "spam.eml")
			if err := os.WriteFile(file, []byte(mail), 0o600); err != nil {
				t.Fatal(err)
			}
			if out, code := r.ctl("complain", file); code != 0 || !strings.HasPrefix(out, "1 user has complained about 198.18.7.7 ") {
				t.Errorf("exit %d: %s%s", code, out, mail)
			}
		})
	}
}
