package replay

import (
	"bytes"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/parse/maillog"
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

// A user is blocked and then goes on as before. The report counts only what the block would have dropped.
func TestBlockStatsCountOnlyEventsOnBlockedPorts(t *testing.T) {
	// afterwards logs three messages, four logins and two offences.
	afterwards := func(s *scenario) {
		s.submit("smtpd")            // a login and a message on port 25
		s.submit("submission/smtpd") // the same on the submission port
		s.imapLogin(0)
		s.logf("exim[7]", "1w0001-000Abc-De <= a@example.org H=(pc) [192.0.2.7] I=[192.0.2.25]:587 "+
			"P=esmtpsa A=plain:user0 S=900") // the same on port 587 of Exim
		s.logf("dovecot", "imap-login: Disconnected: Too many invalid commands (no auth attempts in 0 secs): "+
			"user=<>"+dovecotPlain) // an offence on the IMAP port
		s.relayDenied(1) // an offence on port 25
	}
	dictionary := func(s *scenario) {
		s.logf("postfix/smtpd[7]", "message repeated 30 times: [ NOQUEUE: reject: RCPT from CLIENT: 550 5.1.1 <x>: "+
			"Recipient address rejected: User unknown]")
	}
	bruteForce := func(s *scenario) { s.bruteForceLogins(0, 8) }

	for _, tt := range []struct {
		name, config               string
		attack                     func(*scenario)
		messages, logins, offences int // while the client is blocked
	}{
		{name: "port 25", attack: dictionary, messages: 1, logins: 1, offences: 1},
		{name: "all ports", attack: bruteForce, messages: 3, logins: 4, offences: 2},
		{
			name:     "all ports, with a list of submission ports",
			config:   "ports: {submission: [587]}",
			attack:   bruteForce,
			messages: 3, logins: 4, offences: 2,
		},
		{
			name:     "all ports, without IMAP",
			config:   "ports: {mailbox: off}",
			attack:   bruteForce,
			messages: 3, logins: 3, offences: 1,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			cfg, err := config.Parse("test", []byte(tt.config))
			if err != nil {
				t.Fatal(err)
			}
			s := newScenario()
			s.submit("submission/smtpd")
			tt.attack(s)
			s.at = s.at.Add(5 * time.Second)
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
			if b.LaterOffences != tt.offences {
				t.Errorf("LaterOffences = %d, want %d", b.LaterOffences, tt.offences)
			}

			// The totals include the login and the message before the attack.
			if want := (usageCounts{Accepted: 4, Authenticated: 4, Logins: 5}); b.usageCounts != want {
				t.Errorf("the block has the usage %+v, want %+v", b.usageCounts, want)
			}
			wantText(t, out, "5 logins, 4 authenticated messages",
				"2 other offences, successful logins for about 1 account)") // user0, with and without a domain
		})
	}
}

func TestReportListsUsersInBlockedNetwork(t *testing.T) {
	s := newScenario()

	// The log begins four days earlier, since a new installation blocks no networks.
	s.logf("dovecot", "imap-login: Login: user=<u>, method=PLAIN, rip=198.18.0.1, lip=192.0.2.25")
	s.at = s.at.Add(4 * day)
	s.bruteForceFromNetwork()
	s.logf("dovecot", "imap-login: Login: user=<u>, method=PLAIN, rip=198.51.100.7, lip=192.0.2.25")

	_, out := replayText(t, config.Default(), s.lines)
	wantText(t, out, "198.51.100.0/24", "one of its clients may be legitimate",
		"may be legitimate: 198.51.100.7 (0 offences, successful logins for about 1 account).")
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
	wantText(t, out, "new installation. It therefore did not block 198.51.100.0/24")
}

func TestReportWarnsAboutPrivateProxy(t *testing.T) {
	s := newScenario()
	s.relayDenied(1) // a public client
	s.from("172.18.0.1", func() { s.bruteForceLogins(time.Second, 400) })

	r, out := replayText(t, config.Default(), s.lines)
	wantText(t, out, "the internal address 172.18.0.1 had at least 400 offences")
	if got := r.proxyNotices(); len(got) != 1 || got[0].Key != "proxy 172.18.0.1/32" {
		t.Errorf("got the notices %+v, want one with the key of a proxy", got)
	}

	_, out = replayText(t, config.Default(), s.lines[:1+19])
	wantNoText(t, out, "internal address")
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
	if err := r.processLogs(); err != nil {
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

// In an IPv6 /64 with a known sender, only the offending addresses are blocked, unless there are more than three.
func TestKnownSenderNarrowsIPv6Block(t *testing.T) {
	const network = "2001:db8:1"

	// An attack is a number of unknown recipients from one address in the network.
	type attack struct {
		host       string
		recipients int
	}

	for _, tt := range []struct {
		name    string
		known   bool // whether ::1 has had mail accepted
		attacks []attack
		want    string // the blocks, in order
	}{
		{
			name:    "no known sender",
			attacks: []attack{{"::2", 20}},
			want:    "::/64",
		},
		{
			name:    "the attacker goes on, and the sender makes mistakes",
			known:   true,
			attacks: []attack{{"::2", 200}, {"::1", 4}},
			want:    "::2/128",
		},
		{
			name:    "the sender's mistake reaches the threshold",
			known:   true,
			attacks: []attack{{"::2", 11}, {"::1", 5}},
			want:    "",
		},
		{
			name:    "the sender attacks",
			known:   true,
			attacks: []attack{{"::1", 20}},
			want:    "::1/128",
		},
		{
			name:    "the attacker changes its address",
			known:   true,
			attacks: []attack{{"::2", 20}, {"::3", 20}, {"::4", 20}, {"::5", 20}, {"::6", 20}, {"::7", 20}},
			want:    "::2/128 ::3/128 ::4/128 ::/64",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScenario()
			if tt.known {
				s.from(network+"::1", func() { s.deliverMessage(1) })
			}
			for _, a := range tt.attacks {
				s.from(network+a.host, func() { s.guessRecipients(a.recipients) })
			}

			var got []string
			for _, b := range replayLines(t, s.lines).blocks {
				got = append(got, strings.TrimPrefix(b.Prefix.String(), network))
			}
			if strings.Join(got, " ") != tt.want {
				t.Errorf("blocked %q, want %q", got, tt.want)
			}
		})
	}
}

func TestTunnelHasBothNoticeKeysAndOneNote(t *testing.T) {
	s := newScenario()
	s.from("10.8.0.1", func() { s.guessRecipients(30) })

	r, out := replayText(t, config.Default(), s.lines)

	var keys []string
	for _, notice := range r.summarize().Notices {
		keys = append(keys, notice.Key)
	}
	if got, want := strings.Join(keys, ", "), "hidden 10.8.0.1, proxy 10.8.0.1/32"; got != want {
		t.Errorf("got the notice keys %q, want %q", got, want)
	}
	wantText(t, out, "which seems to hide the real clients")
	wantNoText(t, out, "offences in one day")
}

func TestNATPoolHasOneWarning(t *testing.T) {
	s := newScenario()
	pool := []string{"10.8.0.1", "10.8.0.2", "10.8.0.3"}
	for i, a := range pool {
		s.from(a, func() { s.deliverMessage(i) })
	}
	for _, a := range pool {
		s.from(a, func() { s.guessRecipients(30) })
	}

	_, out := replayText(t, config.Default(), s.lines)
	wantText(t, out, "a pool with the internal address 10.8.0.1")
	if n := strings.Count(out, "seems to hide the real clients"); n != 1 {
		t.Errorf("got %d warnings, want 1:\n%s", n, out)
	}
}

func TestReportKeepsWorstDayOfInternalAddress(t *testing.T) {
	s := newScenario()
	s.from("172.18.0.1", func() {
		for _, attempts := range []int{25, 40, 30} {
			s.at = s.at.Add(2 * day)
			s.repeat(time.Second, attempts, func(i int) {
				s.logf("dovecot", "imap-login: Disconnected: Connection closed (auth failed, 1 attempts in 2 secs): "+
					"user=<name%d.%d>, method=PLAIN, rip=172.18.0.1, lip=192.0.2.25", attempts, i)
			})
		}
	})

	_, out := replayText(t, config.Default(), s.lines)
	wantText(t, out, "the internal address 172.18.0.1 had at least 40 offences")
}
