package replay

import (
	"bytes"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// replayText replays lines as a new installation, and returns the replay and its output.
func replayText(t *testing.T, cfg *config.Config, lines []string) (*replay, string) {
	t.Helper()
	var out bytes.Buffer
	stdin := strings.NewReader(strings.Join(lines, "\n"))
	r := newReplay(cfg, options{files: []string{"-"}}, stdin, &out, io.Discard)
	if err := r.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	return r, out.String()
}

func TestBlockStatsCountOnlyEventsOnBlockedPorts(t *testing.T) {
	afterwards := func(s *scenario) {
		s.submit("smtpd")
		s.submit("submission/smtpd")
		s.imapLogin(0)
		s.logf("exim[7]", "1w0001-000Abc-De <= a@example.org H=(pc) [192.0.2.7] I=[192.0.2.25]:587 "+
			"P=esmtpsa A=plain:user0 S=900")
		s.logf("dovecot", "imap-login: Disconnected: Too many invalid commands (no auth attempts in 0 secs): "+
			"user=<>"+dovecotPlain)
		s.relayDenied(1)
	}
	dictionary := func(s *scenario) {
		s.logf("postfix/smtpd[7]", "message repeated 30 times: [ NOQUEUE: reject: RCPT from CLIENT: 550 5.1.1 <x>: "+
			"Recipient address rejected: User unknown]")
	}
	bruteForce := func(s *scenario) { s.bruteForceLogins(0, 8) }

	for _, tt := range []struct {
		name, config            string
		attack                  func(*scenario)
		messages, logins, later int
	}{
		{"port 25", "", dictionary, 1, 1, 1},
		{"all ports", "", bruteForce, 3, 4, 2},
		{"all ports, without IMAP", "ports: {submission: [587]}", bruteForce, 3, 3, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			cfg, err := config.Parse("test", []byte(tt.config))
			if err != nil {
				t.Fatal(err)
			}
			s := newScenario()
			s.submit("submission/smtpd")
			tt.attack(s)
			afterwards(s)

			r, out := replayText(t, cfg, s.lines)
			if len(r.blocks) != 1 {
				t.Fatalf("got %d blocks, want 1:\n%s", len(r.blocks), out)
			}

			b := r.blocks[0]
			if b.AcceptedWhileBlocked != tt.messages {
				t.Errorf("AcceptedWhileBlocked = %d, want %d", b.AcceptedWhileBlocked, tt.messages)
			}
			if b.LoginsWhileBlocked != tt.logins {
				t.Errorf("LoginsWhileBlocked = %d, want %d", b.LoginsWhileBlocked, tt.logins)
			}
			if b.LaterOffences != tt.later {
				t.Errorf("LaterOffences = %d, want %d", b.LaterOffences, tt.later)
			}
			if want := (usageCounts{Accepted: 4, Authenticated: 4, Logins: 5}); b.usageCounts != want {
				t.Errorf("the block has the usage %+v, want %+v", b.usageCounts, want)
			}
			wantText(t, out,
				"5 successful logins, 4 authenticated messages", "1 with logins", "192.0.2.7 (4 messages, 5 logins)")
		})
	}
}

func TestReportListsUsersInBlockedNetwork(t *testing.T) {
	s := newScenario()
	s.logf("dovecot", "imap-login: Login: user=<u>, method=PLAIN, rip=198.18.0.1, lip=192.0.2.25")
	s.at = s.at.Add(4 * day)
	s.bruteForceFromNetwork()
	s.logf("dovecot", "imap-login: Login: user=<u>, method=PLAIN, rip=198.51.100.7, lip=192.0.2.25")

	_, out := replayText(t, config.Default(), s.lines)
	wantText(t, out, "198.51.100.0/24", "check whether it is legitimate: 198.51.100.7 (1 login).")
}

// bruteForceFromNetwork logs one failed login from each of 16 addresses in 198.51.100.0/24.
func (s *scenario) bruteForceFromNetwork() {
	s.repeat(time.Second, 16, func(i int) {
		s.logf("postfix/submission/smtpd[7]",
			"warning: unknown[198.51.100.%d]: SASL LOGIN authentication failed: , sasl_username=name%[1]d", 100+i)
	})
}

func TestReportExplainsNewInstallationLimits(t *testing.T) {
	s := newScenario()
	s.bruteForceFromNetwork()
	s.bruteForceLogins(0, 7)

	_, out := replayText(t, config.Default(), s.lines)
	wantText(t, out, "new installation, which prevented blocking 198.51.100.0/24")
}

func TestReportWarnsAboutPrivateProxy(t *testing.T) {
	s := newScenario()
	s.from("172.18.0.1", func() { s.bruteForceLogins(time.Second, 400) })

	_, out := replayText(t, config.Default(), s.lines)
	wantText(t, out, "172.18.0.1 is a private IP address with 400 failed logins")

	// Twenty failed logins are too few.
	_, out = replayText(t, config.Default(), s.lines[:20])
	wantNoText(t, out, "private IP address with")
}

func TestMessageCountsAreEstimatedBeyondClientLimit(t *testing.T) {
	r := newReplay(config.Default(), options{}, nil, io.Discard, io.Discard)
	at := newScenario().at
	a := netip.MustParseAddr("198.18.0.0")
	for range maxClients + 1 {
		a = a.Next()
		r.scoreEvent(&maillog.Event{Kind: maillog.AuthSuccess, Source: a, Time: at, Count: 1, User: 1})
	}

	// The last client is beyond the limit. It is blocked, and then logs in again.
	r.scoreEvent(&maillog.Event{Kind: maillog.Trap, Source: a, Time: at, Count: 1})
	r.scoreEvent(&maillog.Event{Kind: maillog.AuthSuccess, Source: a, Time: at, Count: 1, User: 1})
	r.sumUsage()

	users := r.blockedSourcesWithUsage()
	if len(users) != 1 || users[0].Source.Addr() != a || users[0].Logins != 2 {
		t.Errorf("blockedSourcesWithUsage() = %+v, want only %s with 2 logins", users, a)
	}
}

func TestYearFlagHandlesLogsAcrossNewYear(t *testing.T) {
	var files []string
	for i, timestamp := range []string{"Jan  4 10:00:00", "Dec 28 10:00:00", "Dec 21 10:00:00"} {
		line := timestamp + " mx1 postfix/postscreen[7]: PREGREET 9 after 0 from [192.0.2.7]:4711: EHLO pc\n"
		files = append(files, writeTempFile(t, fmt.Sprint("mail.log.", i), line))
	}

	r := newReplay(config.Default(), options{files: files, year: 2020}, nil, io.Discard, io.Discard)
	if _, err := r.processLogs(); err != nil {
		t.Fatal(err)
	}

	if got, want := logPeriod(r), "2020-12-21 2021-01-04"; got != want {
		t.Errorf("the logs are from %s, want %s", got, want)
	}
}

// logPeriod returns the dates of the first and the last event of a replay.
func logPeriod(r *replay) string {
	return r.firstEventAt.Format(time.DateOnly) + " " + r.now.Format(time.DateOnly)
}

func TestKnownSenderNarrowsIPv6Block(t *testing.T) {
	from := func(s *scenario, host int, write func()) { s.from(fmt.Sprintf("2001:db8:1::%x", host), write) }
	guess := func(s *scenario, host, n int) {
		from(s, host, func() {
			s.repeat(time.Second, n, func(int) { s.rejectRecipient(len(s.lines), "550 5.1.1", "User unknown", "") })
		})
	}

	for _, tt := range []struct {
		name  string
		known bool // whether host 1 has had mail accepted
		write func(*scenario)
		want  string
	}{
		{"no known sender", false, func(s *scenario) { guess(s, 2, 20) }, "::/64"},
		{"the attacker goes on, and the sender makes mistakes", true, func(s *scenario) {
			guess(s, 2, 200)
			guess(s, 1, 4)
		}, "::2/128"},
		{"the sender's mistake reaches the threshold", true, func(s *scenario) {
			guess(s, 2, 11)
			guess(s, 1, 5)
		}, "::1/128"},
		{"the sender attacks", true, func(s *scenario) { guess(s, 1, 20) }, "::1/128"},
		{"the attacker changes its address", true, func(s *scenario) {
			for host := 2; host < 8; host++ {
				guess(s, host, 20)
			}
		}, "::2/128 ::3/128 ::4/128 ::/64"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScenario()
			if tt.known {
				from(s, 1, func() { s.acceptMessage(1, "mx1[private/lmtp]", deliveredStatus) })
			}
			tt.write(s)

			var got []string
			for _, b := range replayLines(t, s.lines).blocks {
				got = append(got, strings.TrimPrefix(b.Prefix.String(), "2001:db8:1"))
			}
			if strings.Join(got, " ") != tt.want {
				t.Errorf("blocked %q, want %q", got, tt.want)
			}
		})
	}
}
