//go:build linux

package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-smtp"
	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/scripts/lab"
)

// letters is a mail server that keeps what it gets.
type letters struct {
	mu   sync.Mutex
	list []string
}

func (l *letters) add(s string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.list = append(l.list, s)
}

func (l *letters) all() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Sorted(slices.Values(l.list))
}

func (l *letters) NewSession(*smtp.Conn) (smtp.Session, error) { return l, nil }
func (l *letters) Reset()                                      {}
func (l *letters) Logout() error                               { return nil }
func (l *letters) Mail(string, *smtp.MailOptions) error        { return nil }
func (l *letters) Rcpt(string, *smtp.RcptOptions) error        { return nil }
func (l *letters) Data(r io.Reader) error {
	b, err := io.ReadAll(r)
	for line := range strings.Lines(string(b)) {
		if s, ok := strings.CutPrefix(line, "Subject: "); ok {
			l.add(strings.TrimSpace(s))
		}
	}
	return err
}

// lists is a DNS server with one list, which has an address of the mail host.
func lists(w dns.ResponseWriter, q *dns.Msg) {
	m := new(dns.Msg).SetReply(q)
	octets := strings.Split(lab.MX4.String(), ".")
	slices.Reverse(octets)
	switch q.Question[0].Name {
	case "2.0.0.127.bl.example.net.", strings.Join(octets, ".") + ".bl.example.net.":
		if rr, err := dns.NewRR(q.Question[0].Name + " 60 IN A 127.0.0.2"); err == nil && q.Question[0].Qtype == dns.TypeA {
			m.Answer = []dns.RR{rr}
		}
	default:
		m.Rcode = dns.RcodeNameError
	}
	_ = w.WriteMsg(m) // it asks again
}

// TestMessageToPostfix: a real mail server takes the mail, says why if it does not, and its log makes no suspect of this host.
func TestMessageToPostfix(t *testing.T) {
	r := newRig(t, lab.Options{}, "notify: {mail: [user1@example.org, nobody@example.org]}\n")
	r.start()
	out, code := r.ctl("notify", "test")
	if code != 1 || !strings.Contains(out, "user1@example.org: taken, 250 2.0.0 Ok: queued as ") || !strings.Contains(out, "nobody@example.org: NOT TAKEN: the mail server answers 550 ") {
		t.Errorf("exit %d: %s", code, out)
	}
	r.awaitLines()
	for _, a := range []string{"127.0.0.1", lab.MX4.String()} {
		if w := r.why(netip.MustParseAddr(a)); w.Decision.Drop || w.Known != nil && w.Known.Score > 0 {
			t.Errorf("%s: %+v", a, w.Known)
		}
	}
}

// hurried returns a folder with programs whose clock for messages and for parole runs so many times as fast.
func hurried(t *testing.T, times int) (dir string) {
	t.Helper()
	if binaries == "" {
		t.Skip("skipped: " + why)
	}
	dir = t.TempDir()
	flags := fmt.Sprintf("-w -X github.com/mxshield/mxshield/agent/internal/ops/notify.hurry=%[1]d -X github.com/mxshield/mxshield/agent/internal/enforce/probation.hurry=%[1]d", times)
	if out, err := exec.Command("go", "build", "-buildvcs=false", "-ldflags", flags, "-o", filepath.Join(dir, "mxshield-agent"), "github.com/mxshield/mxshield/agent").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if err := os.Symlink(filepath.Join(binaries, "mxshieldctl"), filepath.Join(dir, "mxshieldctl")); err != nil {
		t.Fatal(err)
	}
	return dir
}

// TestOneSpeaks: three members suspend a fourth one, and one of them tells people.
func TestOneSpeaks(t *testing.T) {
	runFirst(t)
	fast, dir := hurried(t, 10), t.TempDir()
	told := filepath.Join(dir, "told")
	if err := os.WriteFile(filepath.Join(dir, "tell"), []byte("#!/bin/sh\necho \"$1 $2 $3\" >>"+told+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	c := newCluster(t, 4, 0, 0, "notify: {command: "+filepath.Join(dir, "tell")+"}\n")
	for _, r := range c.nodes {
		r.stop()
		r.programs = fast
	}
	c.startAll(c.nodes...)
	c.meet(c.nodes...)
	for _, r := range c.nodes[:3] {
		r.must("origin", "suspend", c.nodes[3].host.Name())
	}
	about := func() (list []string) {
		b, _ := os.ReadFile(told) // not there before the first one
		for line := range strings.Lines(string(b)) {
			if strings.HasPrefix(line, "member ") { // each also misses its log
				list = append(list, line)
			}
		}
		return list
	}
	c.eventually("one has told", func() bool { return len(about()) > 0 })
	time.Sleep(20 * time.Second) // the last one would speak after 12 seconds
	if got := about(); len(got) != 1 || !strings.HasPrefix(got[0], "member begins mx") || !strings.HasSuffix(got[0], ": needs you: cluster host suspended\n") {
		t.Errorf("%q", got)
	}
}

// TestMessages: in the sandbox of the unit all three ways work. An attack, a listing and a log that tells nothing make one message
// each, and one when it is over. The clock of the messages runs 100 times as fast.
func TestMessages(t *testing.T) {
	runFirst(t)
	fast := hurried(t, 100)
	m := bootWith(t, fmt.Sprintf(`logs: [{file: /var/log/mail.log}, {file: /var/log/other.log}]
traps: [trap@example.org]
dns: {resolvers: ["127.0.0.1:5300"], lists: [{zone: bl.example.net, codes: {"127.0.0.2": 50}}], own: [%s]}
notify: {mail: [postmaster@example.org], webhook: "http://127.0.0.1:8080/hooks/SECRET", command: /usr/local/bin/page-me}
`, lab.MX4), lab.SystemdOptions{
		Files: map[string]string{"/usr/local/bin/page-me": "#!/bin/sh\necho \"$3\" >>/var/lib/mxshield/told\n"},
		Copy:  map[string]string{"/usr/local/sbin/mxshield-agent": filepath.Join(fast, "mxshield-agent")},
	})
	m.run("sh", "-c", "systemctl stop mxshield-agent; rm /var/lib/mxshield/state.db; touch /var/log/mail.log /var/log/other.log") // until all else is there
	mails, posts := &letters{}, &letters{}
	mailDoor, err := m.host.Listen(t.Context(), "127.0.0.1:25")
	if err != nil {
		t.Fatal(err)
	}
	mailServer := smtp.NewServer(mails)
	mailServer.ErrorLog = log.New(io.Discard, "", 0)
	go mailServer.Serve(mailDoor)
	defer mailServer.Close()
	webDoor, err := m.host.Listen(t.Context(), "127.0.0.1:8080")
	if err != nil {
		t.Fatal(err)
	}
	web := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var got struct{ Host, Subject string }
		if json.NewDecoder(r.Body).Decode(&got) == nil {
			posts.add(got.Host + ": " + got.Subject)
		}
	})}
	go web.Serve(webDoor)
	defer web.Close()
	dnsDoor, err := m.host.ListenPacket(t.Context(), "127.0.0.1:5300")
	if err != nil {
		t.Fatal(err)
	}
	names := &dns.Server{PacketConn: dnsDoor, Handler: dns.HandlerFunc(lists)}
	go names.ActivateAndServe()
	defer names.Shutdown()

	m.run("systemctl", "start", "mxshield-agent")
	m.eventually("the agent answers", func() bool { _, ok := m.status(); return ok })
	if out := m.run(ctlPath, "notify", "test"); strings.Count(out, ": taken") != 3 {
		t.Errorf("%s", out)
	}
	if out, _ := m.sd.Run("/usr/local/sbin/mxshield-agent", "check"); strings.Count(string(out), "\nmessages ") != 3 {
		t.Errorf("check: %s", out)
	}
	const line = `$(date -u +%Y-%m-%dT%H:%M:%S.000000+00:00) mx1`
	m.run("sh", "-c", `for i in $(seq 400); do echo "`+line+` cron[7]: (root) CMD (true)"; done >>/var/log/other.log`)
	m.run("sh", "-c", `now="`+line+`"; for i in $(seq 2000); do echo "$now postfix/smtpd[9]: NOQUEUE: reject: RCPT from unknown[198.18.$((i / 250 + 1)).$((i % 250 + 1))]: 550 5.1.1 <trap@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.com> to=<trap@example.org> proto=ESMTP helo=<h>"; done >>/var/log/mail.log`)
	has := func(n int) func() bool { return func() bool { return len(mails.all()) >= n } }
	m.eventually("three things have begun", has(4))
	m.run("sh", "-c", `echo "`+line+` postfix/smtpd[9]: connect from unknown[192.0.2.1]" >>/var/log/other.log`)
	m.eventually("two of them are over", has(6))
	got := mails.all()
	for i, want := range []string{"needs you: mail log not read", "needs you: own address on a DNS list", "over after ", "over after ", "test; nothing to do", "under attack: "} {
		if !strings.Contains(got[i], want) || len(got) != 6 {
			t.Fatalf("%q", got)
		}
	}
	m.eventually("the chat has the same", func() bool { return slices.Equal(posts.all(), got) })
	m.eventually("so has the program", func() bool {
		told := strings.Split(m.run("cat", "/var/lib/mxshield/told"), "\n")
		slices.Sort(told)
		return slices.Equal(told, got)
	})
	if journal := m.run("journalctl", "--no-pager", "-u", "mxshield-agent"); strings.Contains(journal, "SECRET") {
		t.Error("the log has the webhook's secret")
	}
	if out := m.run(ctlPath, "status"); strings.Contains(out, "SECRET") || !strings.Contains(out, "by webhook to 127.0.0.1:8080, 5 sent") {
		t.Errorf("%s", out)
	}
}
