package replay

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
)

// These tests check the rules for trials, including some that scoring.md and rules.md omit. A blocked client gets a
// trial after a pause of 15 minutes. The trial fails when its offences have cost 50 points, which doubles the pause, up
// to 16 hours.

// established is the age of an installation that is no longer new. In the first three days, other limits apply.
const established = 4 * day

// doublingPauses are the minutes before each trial of a client that fails all of them.
var doublingPauses = []int{15, 30, 60, 120, 240, 480, 960, 960}

// firstHourPauses are those that come before the first daily trial.
var firstHourPauses = doublingPauses[:2]

// A probationLog builds the log of a host with one client that gets blocked.
type probationLog struct {
	*scenario
	names int // recipients, login names and queue IDs used so far
}

// newProbationLog returns a log that began the given time ago.
func newProbationLog(age time.Duration) *probationLog {
	l := &probationLog{scenario: newScenario()}
	l.logf("dovecot", "imap-login: Login: user=<u>, method=PLAIN, rip=203.0.113.1, lip=192.0.2.25")
	l.wait(age)
	return l
}

func (l *probationLog) wait(d time.Duration) { l.at = l.at.Add(d) }

// smtp logs a session on port 25, in which each of commands logs its lines.
func (l *probationLog) smtp(commands ...func()) {
	l.logf("postfix/smtpd[7]", "connect from CLIENT")
	for _, f := range commands {
		f()
	}
	l.logf("postfix/smtpd[7]", "disconnect from CLIENT ehlo=1 quit=1 commands=2")
}

func (l *probationLog) unknownRecipient() {
	l.names++
	l.rejectRecipient(l.names, "550 5.1.1", "User unknown in virtual mailbox table", "")
}

func (l *probationLog) message() {
	l.names++
	l.deliverMessage(l.names)
}

func (l *probationLog) failedLogin(name string) {
	l.logf("dovecot", "imap-login: Disconnected: Connection closed (auth failed, 1 attempts in 2 secs): "+
		"user=<%s>, method=PLAIN"+dovecotPlain, name)
}

// guess logs a failed login with a new name.
func (l *probationLog) guess() {
	l.names++
	l.failedLogin(fmt.Sprint("guess", l.names))
}

func (l *probationLog) login()        { l.imapLogin(0) }
func (l *probationLog) deliver()      { l.smtp(l.message) }
func (l *probationLog) tryRecipient() { l.smtp(l.unknownRecipient) }
func (l *probationLog) oldPassword()  { l.failedLogin("user0@example.org") }
func (l *probationLog) dictionary()   { l.smtp(slices.Repeat([]func(){l.unknownRecipient}, 40)...) }
func (l *probationLog) bruteForce()   { l.repeat(0, 20, func(int) { l.guess() }) }

// hitSpamtrap logs a message to name0@example.org, which the config of replay declares a spamtrap.
func (l *probationLog) hitSpamtrap() {
	l.smtp(func() { l.rejectRecipient(0, "550 5.1.1", "User unknown", "") })
}

// everyMinute calls f now and then every minute, up to and including the end of d.
func (l *probationLog) everyMinute(d time.Duration, f func()) {
	l.repeat(time.Minute, int(d/time.Minute)+1, func(int) { f() })
}

// replay replays the log with the given config, and returns its blocks, of which there must be wantBlocks.
func (l *probationLog) replay(t *testing.T, yaml string, wantBlocks int) []*simulatedBlock {
	t.Helper()
	cfg, err := config.Parse("test", []byte("traps: [name0@example.org]\n"+yaml))
	if err != nil {
		t.Fatal(err)
	}

	r, out := replayText(t, cfg, l.lines)
	if len(r.blocks) != wantBlocks {
		t.Fatalf("%d blocks, want %d:\n%s", len(r.blocks), wantBlocks, out)
	}
	return r.blocks
}

// pauses returns the minutes before each trial of a block.
func pauses(b *simulatedBlock) (list []int) {
	last := b.BlockedAt
	for _, trial := range b.Trials {
		list = append(list, int(trial.From.Sub(last).Minutes()))
		last = trial.Until
	}
	return list
}

// A client does something, later commits an offence that gets it blocked, and then retries every minute for a period.
func TestPausesBetweenTrials(t *testing.T) {
	var (
		mail         = (*probationLog).deliver
		login        = (*probationLog).login
		dictionary   = (*probationLog).dictionary
		bruteForce   = (*probationLog).bruteForce
		recipient    = (*probationLog).tryRecipient
		guess        = (*probationLog).guess
		oldPassword  = (*probationLog).oldPassword
		spamtrap     = (*probationLog).hitSpamtrap
		emptySession = func(l *probationLog) { l.smtp() }
	)
	const eightTrials = 51 * time.Hour // a little more than the sum of doublingPauses

	for _, tt := range []struct {
		name, config   string
		before         func(*probationLog) // nil for an unknown client
		age            time.Duration       // time from before to the block
		offence, retry func(*probationLog)
		period         time.Duration
		want           []int // minutes before each trial
	}{
		{
			name:    "unknown sender",
			age:     established,
			offence: dictionary, retry: recipient, period: eightTrials,
			want: doublingPauses,
		},
		{
			name:   "known sender",
			before: mail, age: established,
			offence: dictionary, retry: recipient, period: 59 * time.Minute,
			want: []int{15},
		},
		{
			name:    "unknown guesser",
			age:     established,
			offence: bruteForce, retry: guess, period: eightTrials,
			want: doublingPauses,
		},
		{
			name:    "new installation",
			offence: bruteForce, retry: guess, period: 10 * time.Hour,
			want: []int{15, 30, 60, 120, 180, 180}, // the limit is three hours
		},
		{
			name:   "mail, but brute force",
			before: mail, age: established,
			offence: bruteForce, retry: guess, period: 2 * time.Hour,
			want: []int{15, 30, 60},
		},
		{
			name:   "login 31 days ago",
			before: login, age: 31 * day,
			offence: bruteForce, retry: guess, period: 2 * time.Hour,
			want: []int{15, 30, 60},
		},
		{
			// A name costs 15 points instead of 50, so a trial costs 60, and multiplies the pause by 2^(60/50).
			name:   "login 30 days ago, so four names in each trial",
			before: login, age: 30 * day,
			offence: bruteForce, retry: guess, period: 6 * time.Hour,
			want: []int{15, 35, 80, 182},
		},
		{
			// These trials cost nothing, so the next one begins with the next retry.
			name:   "login, and an old password",
			before: login, age: established,
			offence: bruteForce, retry: oldPassword, period: 90 * time.Minute,
			want: []int{15, 1, 1},
		},
		{
			name:    "sessions without an offence",
			age:     established,
			offence: dictionary, retry: emptySession, period: 90 * time.Minute,
			want: []int{15, 1, 1},
		},
		{
			// After a spamtrap, only known clients get trials.
			name:    "spamtrap",
			age:     established,
			offence: spamtrap, retry: recipient, period: 2 * time.Hour,
			want: nil,
		},
		{
			name:   "spamtrap while mail credit is left",
			before: mail, age: 70 * day,
			offence: spamtrap, retry: recipient, period: 59 * time.Minute,
			want: []int{15},
		},
		{
			name:   "spamtrap after mail credit has decayed",
			before: mail, age: 84 * day,
			offence: spamtrap, retry: recipient, period: 2 * time.Hour,
			want: []int{60}, // only the daily trial
		},
		{
			name:    "only known clients, unknown",
			config:  "block: {probation: known}",
			age:     established,
			offence: dictionary, retry: recipient, period: time.Hour,
			want: nil,
		},
		{
			name:   "only known clients, known",
			config: "block: {probation: known}",
			before: mail, age: established,
			offence: dictionary, retry: recipient, period: 20 * time.Minute,
			want: []int{15},
		},
		{
			name:   "off",
			config: "block: {probation: off}",
			before: mail, age: established,
			offence: dictionary, retry: recipient, period: time.Hour,
			want: nil,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := newProbationLog(0)
			if tt.before != nil {
				tt.before(l)
			}
			l.wait(tt.age)
			tt.offence(l)
			l.everyMinute(tt.period, func() { tt.retry(l) })

			b := l.replay(t, tt.config, 1)[0]
			if got := pauses(b); !slices.Equal(got, tt.want) {
				t.Errorf("the pauses are %v minutes, want %v", got, tt.want)
			}
			if !b.Lifted.IsZero() {
				t.Errorf("the block is lifted at %v, want no lift", b.Lifted)
			}
			if got := b.Until.Sub(b.BlockedAt); got != 3*day {
				t.Errorf("the block lasts %s, want 72h", got)
			}
		})
	}
}

// A client is blocked for an offence, and does something in its first trial.
func TestWhatLiftsABlock(t *testing.T) {
	type step = func(*probationLog)
	nothing := func(*probationLog) {}
	message := (*probationLog).deliver
	login := (*probationLog).login
	dictionary := (*probationLog).dictionary
	bruteForce := (*probationLog).bruteForce
	rejectionsThenMessage := func(n int) step {
		return func(l *probationLog) { l.smtp(append(slices.Repeat([]func(){l.unknownRecipient}, n), l.message)...) }
	}
	failuresThenLogin := func(n int) step {
		return func(l *probationLog) {
			l.repeat(20*time.Second, n, func(int) { l.oldPassword() })
			l.login()
		}
	}

	// An unknown recipient costs 2.5 points in a trial, so 20 of them use up the budget.
	for _, tt := range []struct {
		name                   string
		before, offence, trial step
		wantLifted             bool
	}{
		{"message", nothing, dictionary, message, true},
		{"message logged after the disconnect", nothing, dictionary, func(l *probationLog) {
			l.smtp()
			l.message()
		}, true},
		{"message after 19 rejections", nothing, dictionary, rejectionsThenMessage(19), true},
		{"message after 20 rejections", nothing, dictionary, rejectionsThenMessage(20), false},
		{"login on a port that is not blocked", nothing, dictionary, login, false},
		{"login", nothing, bruteForce, login, true},
		{"message despite brute force", nothing, bruteForce, message, false},
		{"second connection of an unknown client", nothing, bruteForce, failuresThenLogin(1), false},
		{"household with a failing device", login, bruteForce, failuresThenLogin(60), true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := newProbationLog(established)
			tt.before(l)
			tt.offence(l)
			l.wait(15 * time.Minute)
			tt.trial(l)

			b := l.replay(t, "", 1)[0]
			if got := !b.Lifted.IsZero(); got != tt.wantLifted {
				t.Errorf("the block is lifted: %t, want %t", got, tt.wantLifted)
			}
		})
	}
}

// A known sender attacks again after each lift, so the pause doubles each time.
func TestPausesAfterLifts(t *testing.T) {
	l := newProbationLog(established)
	l.deliver()
	for _, minutes := range firstHourPauses {
		l.dictionary()

		// It sends a message a minute before the trial is due, and another on time.
		l.wait(time.Duration(minutes-1) * time.Minute)
		l.everyMinute(time.Minute, l.deliver)
	}

	blocks := l.replay(t, "", len(firstHourPauses))
	for i, b := range blocks {
		if got, want := pauses(b), []int{doublingPauses[i]}; !slices.Equal(got, want) {
			t.Errorf("block %d: the pauses are %v minutes, want %v", i+1, got, want)
		}
		if b.Lifted.IsZero() {
			t.Errorf("block %d is not lifted, want a lift", i+1)
		}
	}
}

func TestProbationSettingAppliesToDailyTrials(t *testing.T) {
	for setting, wantTrials := range map[string]int{"all": 1, "known": 1, "off": 0} {
		l := newProbationLog(established)
		l.deliver()
		l.dictionary()
		l.wait(day)
		l.everyMinute(100*time.Minute, l.tryRecipient) // that would fail two ordinary trials

		b := l.replay(t, "block: {probation: "+setting+"}", 1)[0]
		if len(b.Trials) != wantTrials {
			t.Errorf("with probation %s, the pauses are %v minutes, want %d trials", setting, pauses(b), wantTrials)
		}
	}
}

func TestFirewalledClientGetsNoTrials(t *testing.T) {
	l := newProbationLog(established)
	l.deliver()
	l.dictionary()
	l.repeat(time.Hour, 60, func(int) {
		l.from("198.51.100.1", l.deliver)
		l.repeat(0, 3, func(int) { l.dictionary() })
	})

	for i, line := range l.lines {
		if !strings.Contains(line, "198.51.100.1]") {
			l.lines[i] = strings.ReplaceAll(line, "host.example.net[", "unknown[")
		}
	}

	row := clientRow(l.replay(t, "", 2))
	if row.blockCount() != 1 || !strings.Contains(row.reason(nil), "later firewalled") {
		t.Errorf("the report has %d blocks for %q, want one that is later firewalled",
			row.blockCount(), row.reason(nil))
	}

	last := row[1]
	if !strings.Contains(last.Evidence, "firewalled") || len(last.Trials) > 0 {
		t.Errorf("the last block is for %q and has %d trials, want it firewalled", last.Evidence, len(last.Trials))
	}
}

func TestReportNamesLaterFirewall(t *testing.T) {
	for name, tt := range map[string]struct {
		row  clientRow
		want bool
	}{
		"firewall after a lift":     {clientRow{{Lifted: time.Unix(1, 0)}, {isFirewalled: true}}, true},
		"firewall during a block":   {clientRow{{}, {isFirewalled: true, isContinuation: true}}, true},
		"end of the first firewall": {clientRow{{isFirewalled: true}, {isContinuation: true}}, false},
		"two plain blocks":          {clientRow{{}, {}}, false},
	} {
		if got := strings.Contains(tt.row.reason(nil), "later firewalled"); got != tt.want {
			t.Errorf("%s: the reason is %q, want a later firewall: %t", name, tt.row.reason(nil), tt.want)
		}
	}
}

// A guesser fails its first trial, and then returns at an interval, after the next one has lapsed.
func TestGuesserMustClaimItsTrial(t *testing.T) {
	for interval, wantDropped := range map[time.Duration]int{time.Minute: 3, time.Hour: 1, 6 * time.Hour: 4} {
		l := newProbationLog(established)
		l.bruteForce()
		l.wait(15 * time.Minute)
		l.guess()
		l.wait(day / 2)
		l.repeat(interval, 5, func(int) { l.guess() })

		want := day/2 + time.Duration(wantDropped)*interval
		if got := pauses(l.replay(t, "", 1)[0]); len(got) < 2 || got[1] != int(want.Minutes()) {
			t.Errorf("with an attempt every %s, the pauses are %v minutes, want a second one of %s", interval, got, want)
		}
	}
}

// After a lift, the client keeps 50 points. Each login name adds 15, so the fourth exceeds the threshold of 100.
func TestUnknownClientKeepsHalfItsPoints(t *testing.T) {
	for _, tt := range []struct{ names, wantBlocks int }{
		{names: 3, wantBlocks: 1},
		{names: 4, wantBlocks: 2},
	} {
		t.Run(fmt.Sprint(tt.names, " names"), func(t *testing.T) {
			l := newProbationLog(established)
			l.bruteForce()
			l.wait(15 * time.Minute)
			l.login()
			for range tt.names {
				l.guess()
			}

			l.replay(t, "", tt.wantBlocks)
		})
	}
}

// If the client were known, it would get ordinary trials after a later block for a spamtrap.
func TestMailInATrialDoesNotMakeAClientKnown(t *testing.T) {
	l := newProbationLog(established)
	l.bruteForce()
	l.wait(15 * time.Minute)
	l.deliver()
	l.wait(4 * day) // the first block expires
	l.hitSpamtrap()
	l.everyMinute(2*time.Hour, l.tryRecipient)

	second := l.replay(t, "", 2)[1]
	if got := pauses(second); !slices.Equal(got, []int{60}) {
		t.Errorf("pauses of %v minutes, want only the daily trial after 60", got)
	}
}

func TestTrialFreesOneClientOfANetwork(t *testing.T) {
	const bot, user = "198.51.100.100", "198.51.100.7"
	l := newProbationLog(established)
	l.bruteForceFromNetwork() // blocks 198.51.100.0/24
	l.wait(15 * time.Minute)

	// The bot fails its trial. The user passes one, and keeps logging in. Only the bot's login is still blocked.
	for range 4 {
		l.from(bot, l.guess)
	}
	l.everyMinute(10*time.Minute, func() { l.from(user, l.login) })
	l.from(bot, l.login)

	b := l.replay(t, "", 1)[0]
	if len(b.Trials) != 2 {
		t.Fatalf("got %d trials, want 2", len(b.Trials))
	}
	if b.Trials[0].Passed || !b.Trials[1].Passed {
		t.Errorf("got the trials %+v and %+v, want a failed and a passed one", b.Trials[0], b.Trials[1])
	}
	if !b.Lifted.IsZero() {
		t.Errorf("the block of the network is lifted at %v, want no lift", b.Lifted)
	}
	if b.LoginsWhileBlocked != 1 {
		t.Errorf("LoginsWhileBlocked = %d, want 1", b.LoginsWhileBlocked)
	}
}

// Eighty clients of a blocked network each try one name. After 15 names, they share one pause.
func TestClientsOfANetworkShareFifteenNames(t *testing.T) {
	l := newProbationLog(established)
	l.bruteForceFromNetwork()
	l.wait(15 * time.Minute)
	l.repeat(time.Second, 80, func(i int) { l.from(fmt.Sprint("198.51.100.", i+1), l.guess) })

	if b := l.replay(t, "", 1)[0]; len(b.Trials) != 15 {
		t.Errorf("%d trials, want 15", len(b.Trials))
	}
}

func TestJSONHasTrialsAndLift(t *testing.T) {
	l := newProbationLog(established)
	l.dictionary()
	l.wait(20 * time.Minute)
	start := l.at
	l.smtp(func() { l.wait(3 * time.Second) }, l.message) // the message is accepted three seconds into the session

	b := l.replay(t, "", 1)[0]
	var got struct {
		Trials []struct{ From, Until time.Time }
		Lifted time.Time
	}
	text, err := json.Marshal(b)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &got); err != nil {
		t.Fatal(err)
	}

	if len(got.Trials) != 1 {
		t.Fatalf("got %s, want one trial", text)
	}
	end := l.at
	if trial := got.Trials[0]; !trial.From.Equal(start) || !trial.Until.Equal(end) {
		t.Errorf("the trial lasts from %v to %v, want from %v to %v", trial.From, trial.Until, start, end)
	}
	if !got.Lifted.Equal(end) {
		t.Errorf("the block is lifted at %v, want %v", got.Lifted, end)
	}
}
