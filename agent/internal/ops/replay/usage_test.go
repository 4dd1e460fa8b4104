package replay

import (
	"bytes"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// replayText replays lines as a new installation, and returns the replay and what it prints.
func replayText(t *testing.T, cfg *config.Config, lines []string) (*replay, string) {
	t.Helper()
	var out bytes.Buffer
	r, err := newReplay(cfg, replayOptions{files: []string{"-"}}, strings.NewReader(strings.Join(lines, "\n")), &out, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	return r, out.String()
}

func wantText(t *testing.T, out string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(out, part) {
			t.Errorf("no %q in:\n%s", part, out)
		}
	}
}

func TestBlockCountsOnlyItsPorts(t *testing.T) {
	afterwards := func(s *story) {
		s.submit("smtpd")
		s.submit("submission/smtpd")
		s.imapLogin(0)
		s.say("exim[7]", "1w0001-000Abc-De <= a@example.org H=(pc) [192.0.2.7] I=[192.0.2.25]:587 P=esmtpsa A=plain:user0 S=900")
		s.say("dovecot", "imap-login: Disconnected: Too many invalid commands (no auth attempts in 0 secs): user=<>"+dovecotPlain)
		s.relayDenied(1)
	}
	dictionary := func(s *story) {
		s.say("postfix/smtpd[7]", "message repeated 30 times: [ NOQUEUE: reject: RCPT from CLIENT: 550 5.1.1 <x>: Recipient address rejected: User unknown]")
	}
	bruteForce := func(s *story) { s.guessNames(0, 8) }
	for _, c := range []struct {
		name, config            string
		attack                  func(*story)
		messages, logins, later int
	}{
		{"port 25", "", dictionary, 1, 1, 1},
		{"all ports", "", bruteForce, 3, 4, 2},
		{"all ports, without IMAP", "ports: {submission: [587]}", bruteForce, 3, 3, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg, err := config.Parse("test", []byte(c.config))
			if err != nil {
				t.Fatal(err)
			}
			s := newStory()
			s.submit("submission/smtpd")
			c.attack(s)
			afterwards(s)
			r, out := replayText(t, cfg, s.lines)
			if len(r.blocks) != 1 {
				t.Fatalf("want one block:\n%s", out)
			}
			if b := r.blocks[0]; b.Lost != c.messages || b.LostLogins != c.logins || b.Later != c.later || b.usage != (usage{4, 4, 5}) {
				t.Errorf("%+v", b)
			}
			wantText(t, out, "5 successful logins, 4 authenticated messages", "1 with logins", "192.0.2.7 (4 messages, 5 logins)")
		})
	}
}

func TestUsersInBlockedNetworkAreNamed(t *testing.T) {
	s := newStory()
	s.say("dovecot", "imap-login: Login: user=<u>, method=PLAIN, rip=198.18.0.1, lip=192.0.2.25")
	s.at = s.at.Add(4 * day)
	s.spray()
	s.say("dovecot", "imap-login: Login: user=<u>, method=PLAIN, rip=198.51.100.7, lip=192.0.2.25")
	_, out := replayText(t, config.Default(), s.lines)
	wantText(t, out, "198.51.100.0/24", "check it: 198.51.100.7 (1 login).")
}

// spray writes one failed login from each of 16 addresses in 198.51.100.0/24.
func (s *story) spray() {
	s.every(time.Second, 16, func(i int) {
		s.say("postfix/submission/smtpd[7]", "warning: unknown[198.51.100.%d]: SASL LOGIN authentication failed: , sasl_username=name%[1]d", 100+i)
	})
}

func TestNewInstallationNote(t *testing.T) {
	s := newStory()
	s.spray()
	s.guessNames(0, 7)
	_, out := replayText(t, config.Default(), s.lines)
	wantText(t, out, "new installation, which limited 1 block to 3 hours and held back the block of 198.51.100.0/24")
}

func TestProxyNote(t *testing.T) {
	s := newStory()
	s.guessNames(time.Second, 400)
	lines := strings.Split(strings.ReplaceAll(strings.Join(s.lines, "\n"), "192.0.2.7", "172.18.0.1"), "\n")
	_, out := replayText(t, config.Default(), lines)
	wantText(t, out, "172.18.0.1 is a private address with 400 failed logins")
	if _, out := replayText(t, config.Default(), lines[:20]); strings.Contains(out, "private address with") {
		t.Errorf("20 failed logins make a proxy:\n%s", out)
	}
}

func TestUsageBeyondMaxClientsIsEstimated(t *testing.T) {
	r, err := newReplay(config.Default(), replayOptions{}, nil, io.Discard, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	at, a := newStory().at, netip.MustParseAddr("198.18.0.0")
	for range maxClients + 1 {
		a = a.Next()
		r.event(&maillog.Event{Kind: maillog.AuthSuccess, Source: a, Time: at, Count: 1, User: 1})
	}
	r.event(&maillog.Event{Kind: maillog.Trap, Source: a, Time: at, Count: 1})
	r.event(&maillog.Event{Kind: maillog.AuthSuccess, Source: a, Time: at, Count: 1, User: 1})
	r.sumUsage()
	if users := r.blockedUsers(); len(users) != 1 || users[0].Source.Addr() != a || users[0].Logins != 2 {
		t.Errorf("%+v", users)
	}
}

func TestYearAcrossRotatedLogs(t *testing.T) {
	var files []string
	for i, stamp := range []string{"Jan  4 10:00:00", "Dec 28 10:00:00", "Dec 21 10:00:00"} {
		files = append(files, filepath.Join(t.TempDir(), fmt.Sprint("mail.log.", i)))
		line := stamp + " mx1 postfix/postscreen[7]: PREGREET 9 after 0 from [192.0.2.7]:4711: EHLO pc\n"
		if err := os.WriteFile(files[i], []byte(line), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	r, err := newReplay(config.Default(), replayOptions{files: files, year: 2020}, nil, io.Discard, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.replay(); err != nil {
		t.Fatal(err)
	}
	if got, want := r.since.Format(time.DateOnly)+" "+r.now.Format(time.DateOnly), "2020-12-21 2021-01-04"; got != want {
		t.Errorf("the logs are from %s, want %s", got, want)
	}
}

func TestSharedIPv6Source(t *testing.T) {
	from := func(s *story, host int, write func()) {
		first := len(s.lines)
		write()
		for i := first; i < len(s.lines); i++ {
			s.lines[i] = strings.ReplaceAll(s.lines[i], "192.0.2.7", fmt.Sprintf("2001:db8:1::%x", host))
		}
	}
	guess := func(s *story, host, n int) {
		from(s, host, func() {
			s.every(time.Second, n, func(int) { s.refused(len(s.lines), "550 5.1.1", "User unknown", "") })
		})
	}
	for _, c := range []struct {
		name  string
		known bool // host 1 has sent mail
		write func(*story)
		want  string
	}{
		{"no known sender", false, func(s *story) { guess(s, 2, 20) }, "::/64"},
		{"the attacker goes on, and the sender makes mistakes", true, func(s *story) { guess(s, 2, 200); guess(s, 1, 6) }, "::2/128"},
		{"the sender's mistake reaches the threshold", true, func(s *story) { guess(s, 2, 11); guess(s, 1, 5) }, ""},
		{"the sender attacks", true, func(s *story) { guess(s, 1, 20) }, "::1/128"},
		{"the attacker changes its address", true, func(s *story) {
			for host := 2; host < 8; host++ {
				guess(s, host, 20)
			}
		}, "::2/128 ::3/128 ::4/128 ::/64"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newStory()
			if c.known {
				from(s, 1, func() { s.accepted(1, "mx1[private/lmtp]", delivered) })
			}
			c.write(s)
			var got []string
			for _, b := range replayedLines(t, s.lines).blocks {
				got = append(got, strings.TrimPrefix(b.Prefix.String(), "2001:db8:1"))
			}
			if strings.Join(got, " ") != c.want {
				t.Errorf("blocked %q, want %q", got, c.want)
			}
		})
	}
}
