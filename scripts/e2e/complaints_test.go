//go:build linux

package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// complaintsExample returns the indented example in the manual's page for the abuse desk that follows the line starting with
// title.
func complaintsExample(t *testing.T, title string) string {
	t.Helper()
	page := readFile(t, "../../ctl/manual/abuse.md")
	_, text, hasTitle := strings.Cut(page, "\n"+title)
	_, text, hasExample := strings.Cut(text, "\n\n")
	if !hasTitle || !hasExample {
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

// Starts of the lines in the manual that precede the Dovecot configs for complaints.
const (
	complainConfigTitle23 = "This is `/etc/dovecot/conf.d/99-complain.conf` for Dovecot 2.3"
	complainConfigTitle24 = "The same for Dovecot 2.4"
)

// complainConfig returns the manual's Dovecot config that follows title, with the paths of installComplaintScripts. The
// mail server's chroot has neither /usr/bin/mxshieldctl nor /run/mxshield.
func complainConfig(t *testing.T, title string) string {
	t.Helper()
	return strings.Replace(complaintsExample(t, title), "/usr/bin/mxshieldctl",
		"/etc/dovecot/complain/mxshieldctl --socket /etc/dovecot/complain/complain.sock", 1)
}

// TestMovingMailToJunkFilesComplaint checks the Dovecot setup from the manual: a user files a complaint by moving a
// message to the Junk folder, and withdraws it by moving the message to the inbox.
func TestMovingMailToJunkFilesComplaint(t *testing.T) {
	t.Parallel()
	tests := []struct {
		title string // start of the line in the manual that precedes the Dovecot config
		kind  lab.Kind
	}{
		{complainConfigTitle23, lab.KindSieve},
		{complainConfigTitle24, lab.KindSieve24},
	}
	for _, tt := range tests {
		t.Run(string(tt.kind), func(t *testing.T) {
			config := complainConfig(t, tt.title)
			testJunkFolder(t, tt.kind, config)
		})
	}
}

// installComplaintScripts puts mxshieldctl, the manual's Sieve scripts and the socket for complaints into Dovecot's
// chroot.
func (r *rig) installComplaintScripts() {
	t := r.t
	scripts := filepath.Join(r.dir, "mta/dovecot/complain")
	mustSucceed(t, os.Mkdir(scripts, 0o755))
	for name, text := range map[string]string{
		"mxshieldctl":    readFile(t, filepath.Join(binDir, "mxshieldctl")),
		"junk.sieve":     complaintsExample(t, "`/etc/dovecot/complain/junk.sieve`"),
		"not-junk.sieve": complaintsExample(t, "`/etc/dovecot/complain/not-junk.sieve`"),
	} {
		mustSucceed(t, os.WriteFile(filepath.Join(scripts, name), []byte(text), 0o755))
	}

	socket := filepath.Join(r.dir, "complain.sock")
	r.eventually("the socket for complaints is open", func() bool { return control.IsListening(socket) })
	mustSucceed(t, os.Link(socket, filepath.Join(scripts, "complain.sock")))
	// The group that may complain does not exist on the test machine.
	mustSucceed(t, os.Chown(socket, 0, lab.ComplainGroup))
}

// receiveSpam sends one message from sender, and waits until the agent has read its log lines.
func (r *rig) receiveSpam(sender netip.Addr) {
	r.t.Helper()
	got := r.sendMail(sender, mxAddr, lab.LegitimateOptions{Talk: longTimeouts})
	if got.Accepted != 1 {
		r.t.Fatalf("the message was not accepted: %+v", got)
	}
	r.awaitLogRead()
}

// testJunkFolder moves a message to Junk and back, on a Dovecot with the given config.
func testJunkFolder(t *testing.T, kind lab.Kind, config string) {
	d := daemon{kind: kind, logPath: "log/mail.log", options: lab.Options{Mailboxes: true, Extra: config}}
	r := d.newRig(t)
	t.Cleanup(func() {
		if t.Failed() {
			b, _ := os.ReadFile(filepath.Join(r.dir, "mta/log/dovecot.log"))
			t.Logf("Dovecot's log:\n%s", lastBytes(b, 3000))
		}
	})
	r.start()

	r.installComplaintScripts()

	// A message arrives.
	sender := netip.MustParseAddr("198.18.7.7")
	r.receiveSpam(sender)
	reader := openMailbox(t, r)
	reader.command("CREATE Junk")
	r.eventually("the message has been delivered", func() bool {
		return strings.Contains(reader.command("SELECT INBOX"), "* 1 EXISTS")
	})

	// Moving it to Junk files a complaint.
	reader.command("MOVE 1 Junk")
	complaints := func() uint32 { return eventCount(r.why(sender), "complaint") }
	r.eventually("the complaint counts", func() bool { return complaints() == 1 })

	// Deleting it withdraws nothing. Dovecot answers MOVE only after the script has finished, so the agent would
	// already accept a new complaint.
	for _, trash := range []string{"Trash", "Papierkorb", "INBOX.Trash"} {
		reader.command("CREATE " + trash)
		reader.command("SELECT Junk")
		reader.command("MOVE 1 " + trash)
		r.expectCtl(ctlExitRejected, "already complained",
			"complain", sender.String(), "--reporter", "user1@example.org")

		reader.command("SELECT " + trash)
		reader.command("MOVE 1 Junk")
	}

	// Moving it to the inbox withdraws the complaint. That name is case-insensitive.
	reader.command("SELECT Junk")
	reader.command("MOVE 1 Inbox")
	r.eventually("the complaint is withdrawn", func() bool { return complaints() == 0 })

	// A hung or dead agent must not prevent users from moving messages. The log shows that the short timeout of --later
	// has ended the wait, and not one of Dovecot.
	move := func(from, to, wantLog string) {
		reader.command("SELECT " + from)
		reader.command("MOVE 1 " + to)
		r.eventually("Dovecot logs: "+wantLog, func() bool {
			return strings.Contains(readFile(t, filepath.Join(r.dir, "mta/log/dovecot.log")), wantLog)
		})
	}

	r.freeze()
	move("INBOX", "Junk", "accepted the request but did not respond")
	r.kill()
	move("Junk", "INBOX", "cannot reach the agent")
	if got := reader.command("SELECT INBOX"); !strings.Contains(got, "* 1 EXISTS") {
		t.Errorf("the message is not back in the inbox:\n%s", got)
	}
}

// useSystemUserScript makes user1 a system user with a shell, who owns the mailbox.
const useSystemUserScript = `echo 'user1@example.org:x:1500:1500::/var/vmail/user1@example.org:/bin/sh' >>/etc/passwd
chmod 711 /var/vmail
chown -R 1500:1500 /var/vmail/user1@example.org
sed -i '/^userdb/,/^}/d' /etc/dovecot/dovecot.conf
printf '%s {\n  driver = passwd\n}\n' "$1" >>/etc/dovecot/dovecot.conf
doveadm reload`

// TestOnlyDovecotCanUseItsComplaintSocket checks that a system user can complain over IMAP, but not from a shell. It
// starts with a socket that is open to all, and follows the remedy that the check command gives.
func TestOnlyDovecotCanUseItsComplaintSocket(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	for _, tt := range []struct {
		title  string
		kind   lab.Kind
		userdb string // start of the section for system users
	}{
		{complainConfigTitle23, lab.KindSieve, "userdb"},
		{complainConfigTitle24, lab.KindSieve24, "userdb passwd"},
	} {
		t.Run(string(tt.kind), func(t *testing.T) {
			// The comments keep the manual's settings for later.
			openConfig := strings.NewReplacer(
				"group = dovecot", "#later group = dovecot",
				"mode = 0660", "mode = 0666 #later mode = 0660",
			).Replace(complainConfig(t, tt.title))
			d := daemon{kind: tt.kind, logPath: "log/mail.log", options: lab.Options{Mailboxes: true, Extra: openConfig}}
			r := d.newRig(t)
			r.start()
			r.installComplaintScripts()
			h := accountHookHost{r, r.mta.(*lab.Postfix)}

			agent := readFile(t, filepath.Join(binDir, "mxshield-agent"))
			mustSucceed(t, os.WriteFile(filepath.Join(r.dir, "mta/dovecot/mxshield-agent"), []byte(agent), 0o755))
			check := func() string { return h.sh("/etc/dovecot/mxshield-agent check 2>&1 | tr -s ' \\n' ' '") }
			const warning = "any local user can complain in any name through /run/dovecot/complain"
			expectContains(t, "check with an open socket", check(), warning)

			sender := netip.MustParseAddr("198.18.7.7")
			r.receiveSpam(sender)
			r.eventually("the message has been delivered", func() bool {
				return h.sh("find /var/vmail -path '*/new/*'") != ""
			})

			h.sh("sed -i 's/.*#later//' /etc/dovecot/dovecot.conf")
			h.sh(useSystemUserScript, tt.userdb)
			r.eventually("the user's shell cannot use the socket", func() bool {
				_, err := h.server.Run("chroot", "--userspec=user1@example.org", "/",
					"sh", "-c", "[ -S $0 ] && [ ! -w $0 ]", "/run/dovecot/complain")
				return err == nil
			})
			expectLacks(t, "check with the manual's socket", check(), warning)

			reader := openMailbox(t, r)
			reader.command("CREATE Junk")
			reader.command("SELECT INBOX")
			reader.command("MOVE 1 Junk")
			r.eventually("the complaint counts", func() bool { return eventCount(r.why(sender), "complaint") == 1 })
		})
	}
}

// imapClient is a minimal IMAP client.
type imapClient struct {
	t       *testing.T
	in      *bufio.Reader
	out     io.Writer
	lastTag int
}

// openMailbox logs in over IMAP as user1.
func openMailbox(t *testing.T, r *rig) *imapClient {
	t.Helper()
	return openMailboxAs(t, r, "user1@example.org")
}

// openMailboxAs logs in over IMAP.
func openMailboxAs(t *testing.T, r *rig, login string) *imapClient {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	conn, err := r.topology.Net.Dial(ctx, lab.Legitimate4, netip.AddrPortFrom(mxAddr.Addr(), 143))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(3 * waitTimeout)); err != nil {
		t.Fatal(err)
	}

	client := &imapClient{t: t, in: bufio.NewReader(conn), out: conn}
	client.command("LOGIN " + login + " secret")
	return client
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
		isLast := strings.HasPrefix(line, tag)
		isFailure := isLast && !strings.HasPrefix(line, tag+"OK")
		if err != nil || isFailure {
			c.t.Fatalf("IMAP command %s failed: %v\n%s", command, err, answer.String())
		}
		if isLast {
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
	r.receiveSpam(sender)
	reader := openMailbox(t, r)
	r.eventually("the message has been delivered", func() bool {
		return strings.Contains(reader.command("SELECT INBOX"), "* 1 EXISTS")
	})

	// The message follows its length, which IMAP sends in braces.
	response := reader.command("FETCH 1 BODY.PEEK[]")
	_, mail, _ := strings.Cut(response, "}\r\n")
	file := filepath.Join(r.dir, "spam.eml")
	if err := os.WriteFile(file, []byte(mail), 0o600); err != nil {
		t.Fatal(err)
	}

	// Each user can complain once, about the message or about its sender's address.
	out := r.mustCtl("complain", file, "--reporter", "user1@example.org")
	expectPrefix(t, "complaint about the message\n"+mail, out, "1 user has complained about 198.18.7.7 ")
	r.expectCtl(ctlExitRejected, "already complained about 198.18.7.7",
		"complain", file, "--reporter", "user1@example.org")
	out = r.mustCtl("complain", sender.String(), "--reporter", "user2@example.org")
	expectPrefix(t, "complaint of a second user", out, "2 users have complained")

	// A complaint about an unknown client is rejected.
	r.expectCtl(ctlExitRejected, "the mail log has no accepted message from 198.18.7.8", "complain", "198.18.7.8")

	t.Logf("%s\n%s", r.mustCtl("status"), r.mustCtl("why", sender.String()))
}

// TestComplainWorksWithOtherMTAs checks that the complain command can match the headers that Exim, OpenSMTPD and
// Courier add to a message with their log lines.
func TestComplainWorksWithOtherMTAs(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	// Sendmail is left out because the lab's Sendmail delivers no mail.
	kinds := []lab.Kind{lab.KindExim, lab.KindOpenSMTPD, lab.KindCourier}
	for _, d := range daemons {
		if !slices.Contains(kinds, d.kind) || d.longOnly {
			continue
		}
		t.Run(d.name, func(t *testing.T) {
			d.options.Inbox = true
			r := d.newRig(t)
			r.start()

			sender := netip.MustParseAddr("198.18.7.7")
			r.receiveSpam(sender)
			var mail string
			r.eventually("the message has been delivered", func() bool {
				mail = r.mta.(*lab.Daemon).Inbox()
				return strings.Contains(mail, "Hello.")
			})

			file := filepath.Join(r.dir, "spam.eml")
			if err := os.WriteFile(file, []byte(mail), 0o600); err != nil {
				t.Fatal(err)
			}
			out, code := r.ctl("complain", file)
			if code != 0 {
				t.Errorf("complain: exit code %d, want 0", code)
			}
			expectPrefix(t, "complaint about the message\n"+mail, out, "1 user has complained about 198.18.7.7 ")
		})
	}
}
