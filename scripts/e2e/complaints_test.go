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
	"github.com/mxshield/mxshield/scripts/testenv"
)

// complaintsExample returns the indented example in the manual's complaints page that follows the line starting with
// title.
func complaintsExample(t *testing.T, title string) string {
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

// TestMovingMailToJunkFilesComplaint checks the Dovecot setup from the manual: a user files a complaint by moving a
// message to the Junk folder, and withdraws it by moving the message out.
func TestMovingMailToJunkFilesComplaint(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		title string
		kind  lab.Kind
	}{{"This is `/etc/dovecot/conf.d/99-complain.conf` for Dovecot 2.3", lab.KindSieve}, {"The same for Dovecot 2.4", lab.KindSieve24}} {
		t.Run(string(c.kind), func(t *testing.T) { testJunkFolder(t, c.kind, complaintsExample(t, c.title)) })
	}
}

func testJunkFolder(t *testing.T, kind lab.Kind, config string) {
	// The mail server's chroot has neither /usr/bin/mxshieldctl nor /run/mxshield.
	config = strings.Replace(config, "/usr/bin/mxshieldctl", "/etc/dovecot/complain/mxshieldctl --socket /etc/dovecot/complain/complain.sock", 1)
	d := daemon{kind: kind, logPath: "log/mail.log", options: lab.Options{Mailboxes: true, Extra: config}}
	r := d.newRig(t)
	t.Cleanup(func() {
		if t.Failed() {
			b, _ := os.ReadFile(filepath.Join(r.dir, "mta/log/dovecot.log"))
			t.Logf("Dovecot's log:\n%s", lastBytes(b, 3000))
		}
	})
	r.start()
	scripts := filepath.Join(r.dir, "mta/dovecot/complain")
	if err := os.Mkdir(scripts, 0o755); err != nil {
		t.Fatal(err)
	}
	program, err := os.ReadFile(filepath.Join(binDir, "mxshieldctl"))
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"mxshieldctl": string(program),
		"junk.sieve":  complaintsExample(t, "`/etc/dovecot/complain/junk.sieve`"), "not-junk.sieve": complaintsExample(t, "`/etc/dovecot/complain/not-junk.sieve`"),
	} {
		if err := os.WriteFile(filepath.Join(scripts, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	socket := filepath.Join(r.dir, "complain.sock")
	r.eventually("the socket for complaints is open", func() bool { return control.IsListening(socket) })
	if err := os.Link(socket, filepath.Join(scripts, "complain.sock")); err != nil {
		t.Fatal(err)
	}
	if err := os.Chown(socket, 0, lab.ComplainGroup); err != nil { // the complaint group does not exist on the test machine
		t.Fatal(err)
	}

	sender := netip.MustParseAddr("198.18.7.7")
	if x := lab.SendLegitimateMail(t.Context(), r.topology.Net, sender, mxAddr, lab.LegitimateOptions{Talk: lab.Talk{Reply: waitTimeout}}); x.Accepted != 1 {
		t.Fatalf("the mail was not accepted: %+v", x)
	}
	r.awaitLogRead()
	reader := openMailbox(t, r)
	reader.command("CREATE Junk")
	r.eventually("the message has been delivered", func() bool {
		return strings.Contains(reader.command("SELECT INBOX"), "* 1 EXISTS")
	})
	reader.command("MOVE 1 Junk")
	complaints := func() uint32 { return eventCount(r.why(sender), "complaint") }
	r.eventually("the complaint counts", func() bool { return complaints() == 1 })
	reader.command("SELECT Junk")
	reader.command("MOVE 1 INBOX")
	r.eventually("the complaint is withdrawn", func() bool { return complaints() == 0 })

	// A hung or dead agent must not prevent users from moving messages.
	moves := func(from, to string) {
		reader.command("SELECT " + from)
		start := time.Now()
		reader.command("MOVE 1 " + to)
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

// imapClient is a minimal IMAP client.
type imapClient struct {
	t       *testing.T
	in      *bufio.Reader
	out     interface{ Write([]byte) (int, error) }
	lastTag int
}

func openMailbox(t *testing.T, r *rig) *imapClient {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	c, err := r.topology.Net.Dial(ctx, lab.Legitimate4, netip.AddrPortFrom(mxAddr.Addr(), 143))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if err := c.SetDeadline(time.Now().Add(3 * waitTimeout)); err != nil {
		t.Fatal(err)
	}
	m := &imapClient{t: t, in: bufio.NewReader(c), out: c}
	m.command("LOGIN user1@example.org secret")
	return m
}

// command sends an IMAP command and returns the server's complete response.
func (c *imapClient) command(command string) string {
	c.t.Helper()
	c.lastTag++
	tag := fmt.Sprintf("a%d ", c.lastTag)
	if _, err := fmt.Fprintf(c.out, "%s%s\r\n", tag, command); err != nil {
		c.t.Fatal(err)
	}
	var answer strings.Builder
	for {
		line, err := c.in.ReadString('\n')
		answer.WriteString(line)
		if err != nil || strings.HasPrefix(line, tag) && !strings.HasPrefix(line, tag+"OK") {
			c.t.Fatalf("%s: %v\n%s", command, err, answer.String())
		}
		if strings.HasPrefix(line, tag) {
			return answer.String()
		}
	}
}

// TestComplainAboutDeliveredMessage runs the complain command on a message fetched from the recipient's mailbox.
func TestComplainAboutDeliveredMessage(t *testing.T) {
	d := daemon{kind: lab.KindDovecot, logPath: syslogLog, options: lab.Options{Syslog: "iso", Mailboxes: true}}
	r := d.newRig(t)
	r.start()
	sender := netip.MustParseAddr("198.18.7.7")
	if x := lab.SendLegitimateMail(t.Context(), r.topology.Net, sender, mxAddr, lab.LegitimateOptions{Talk: lab.Talk{Reply: waitTimeout}}); x.Accepted != 1 {
		t.Fatalf("the mail was not accepted: %+v", x)
	}
	r.awaitLogRead()
	reader := openMailbox(t, r)
	r.eventually("the message has been delivered", func() bool {
		return strings.Contains(reader.command("SELECT INBOX"), "* 1 EXISTS")
	})
	_, mail, _ := strings.Cut(reader.command("FETCH 1 BODY.PEEK[]"), "}\r\n")
	file := filepath.Join(r.dir, "spam.eml")
	if err := os.WriteFile(file, []byte(mail), 0o600); err != nil {
		t.Fatal(err)
	}
	if out := r.mustCtl("complain", file, "--reporter", "user1@example.org"); !strings.HasPrefix(out, "1 user has complained about 198.18.7.7 ") {
		t.Errorf("%s%s", out, mail)
	}
	if out, code := r.ctl("complain", file, "--reporter", "user1@example.org"); code != 4 || !strings.Contains(out, "already complained about 198.18.7.7") {
		t.Errorf("again: exit %d, %s", code, out)
	}
	if out := r.mustCtl("complain", sender.String(), "--reporter", "user2@example.org"); !strings.HasPrefix(out, "2 users have complained") {
		t.Errorf("%s", out)
	}
	if out, code := r.ctl("complain", "198.18.7.8"); code != 4 || !strings.Contains(out, "the mail log has no accepted message from 198.18.7.8") {
		t.Errorf("complaint about an unknown client: exit %d, %s", code, out)
	}
	t.Logf("%s\n%s", r.mustCtl("status"), r.mustCtl("why", sender.String()))
}

// TestComplainWorksWithOtherMTAs checks that the complain command can match the headers that Exim, OpenSMTPD and
// Courier add to a message with their log lines.
func TestComplainWorksWithOtherMTAs(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	for _, d := range daemons {
		// Sendmail is left out because the lab's Sendmail delivers no mail.
		if d.kind != lab.KindExim && d.kind != lab.KindOpenSMTPD && d.kind != lab.KindCourier || d.longOnly {
			continue
		}
		t.Run(d.name, func(t *testing.T) {
			d.options.Inbox = true
			r := d.newRig(t)
			r.start()
			sender := netip.MustParseAddr("198.18.7.7")
			if x := lab.SendLegitimateMail(t.Context(), r.topology.Net, sender, mxAddr, lab.LegitimateOptions{Talk: lab.Talk{Reply: waitTimeout}}); x.Accepted != 1 {
				t.Fatalf("the mail was not accepted: %+v", x)
			}
			r.awaitLogRead()
			var mail string
			r.eventually("the message has been delivered", func() bool {
				mail = r.mta.(*lab.Daemon).Inbox()
				return strings.Contains(mail, "Hello.")
			})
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
