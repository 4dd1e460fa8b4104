package replay

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
)

// These tests check the numbers and promises of the manual's page on probation.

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
	l.acceptMessage(l.names, "mx1[private/lmtp]", deliveredStatus)
}

func (l *probationLog) failedLogin(name string) {
	l.logf("dovecot", "imap-login: Disconnected: Connection closed (auth failed, 1 attempts in 2 secs): "+
		"user=<%s>, method=PLAIN"+dovecotPlain, name)
}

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

func (l *probationLog) hitSpamtrap() {
	l.smtp(func() { l.rejectRecipient(0, "550 5.1.1", "User unknown", "") })
}

func (l *probationLog) everyMinute(d time.Duration, f func()) {
	l.repeat(time.Minute, int(d/time.Minute)+1, func(int) { f() })
}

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

func TestPausesBetweenTrials(t *testing.T) {
	type step = func(*probationLog)
	var (
		nothing      step = func(*probationLog) {}
		mail              = (*probationLog).deliver
		login             = (*probationLog).login
		dictionary        = (*probationLog).dictionary
		bruteForce        = (*probationLog).bruteForce
		recipient         = (*probationLog).tryRecipient
		guess             = (*probationLog).guess
		oldPassword       = (*probationLog).oldPassword
		emptySession      = func(l *probationLog) { l.smtp() }
		spamtrap          = (*probationLog).hitSpamtrap
		doubling          = []int{15, 30, 60, 120, 240, 480, 960, 960}
	)

	for _, tt := range []struct {
		name, config   string
		before         step
		age            time.Duration // time from before to the block
		offence, retry step
		period         time.Duration
		want           []int
	}{
		{"unknown sender", "", nothing, 4 * day, dictionary, recipient, 51 * time.Hour, doubling},
		{"known sender", "", mail, 4 * day, dictionary, recipient, 51 * time.Hour, doubling},
		{"unknown guesser", "", nothing, 4 * day, bruteForce, guess, 51 * time.Hour, doubling},
		{"new installation", "", nothing, 0, bruteForce, guess, 10 * time.Hour, []int{15, 30, 60, 120, 180, 180}},
		{"mail, but brute force", "", mail, 4 * day, bruteForce, guess, 2 * time.Hour, doubling[:3]},
		{"login 31 days ago", "", login, 31 * day, bruteForce, guess, 2 * time.Hour, doubling[:3]},
		{"login 30 days ago, so four names in each trial", "",
			login, 30 * day, bruteForce, guess, 6 * time.Hour, []int{15, 35, 80, 182}},
		{"login, and an old password", "", login, 4 * day, bruteForce, oldPassword, 90 * time.Minute, []int{15, 1, 1}},
		{"sessions without an offence", "",
			nothing, 4 * day, dictionary, emptySession, 90 * time.Minute, []int{15, 1, 1}},
		{"spamtrap", "", nothing, 4 * day, spamtrap, recipient, 2 * time.Hour, nil},
		{"spamtrap while mail credit is left", "", mail, 70 * day, spamtrap, recipient, 2 * time.Hour, doubling[:2]},
		{"spamtrap after mail credit has decayed", "", mail, 84 * day, spamtrap, recipient, 2 * time.Hour, nil},
		{"only known clients, unknown", "block: {probation: known}",
			nothing, 4 * day, dictionary, recipient, time.Hour, nil},
		{"only known clients, known", "block: {probation: known}",
			mail, 4 * day, dictionary, recipient, 20 * time.Minute, []int{15}},
		{"off", "block: {probation: off}", mail, 4 * day, dictionary, recipient, time.Hour, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := newProbationLog(0)
			tt.before(l)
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

	for _, tt := range []struct {
		name                   string
		before, offence, trial step
		want                   bool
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
			l := newProbationLog(4 * day)
			tt.before(l)
			tt.offence(l)
			l.wait(15 * time.Minute)
			tt.trial(l)

			b := l.replay(t, "", 1)[0]
			if got := !b.Lifted.IsZero(); got != tt.want {
				t.Errorf("the block is lifted: %t, want %t", got, tt.want)
			}
		})
	}
}

func TestPausesAfterLifts(t *testing.T) {
	l := newProbationLog(4 * day)
	l.deliver()
	want := []int{15, 30, 60, 120, 240, 480, 960, 960}
	for _, minutes := range want {
		l.dictionary()
		l.wait(time.Duration(minutes-1) * time.Minute)
		l.everyMinute(time.Minute, l.deliver)
	}

	for i, b := range l.replay(t, "", len(want)) {
		if got := pauses(b); !slices.Equal(got, want[i:i+1]) || b.Lifted.IsZero() {
			t.Errorf("block %d: pauses of %v minutes and lifted at %v, want %d and a lift", i+1, got, b.Lifted, want[i])
		}
	}
}

func TestUnknownClientKeepsHalfItsPoints(t *testing.T) {
	for _, tt := range []struct{ names, blocks int }{{3, 1}, {4, 2}} {
		l := newProbationLog(4 * day)
		l.bruteForce()
		l.wait(15 * time.Minute)
		l.login()
		l.repeat(0, tt.names, func(int) { l.guess() }) // 50 points, and 15 for each name
		l.replay(t, "", tt.blocks)
	}
}

func TestMailInATrialDoesNotMakeAClientKnown(t *testing.T) {
	l := newProbationLog(4 * day)
	l.bruteForce()
	l.wait(15 * time.Minute)
	l.deliver()
	l.wait(4 * day)
	l.hitSpamtrap()
	l.everyMinute(2*time.Hour, l.tryRecipient)

	if got := pauses(l.replay(t, "", 2)[1]); len(got) > 0 {
		t.Errorf("pauses of %v minutes, want no trials after a spamtrap", got)
	}
}

func TestTrialFreesOneClientOfANetwork(t *testing.T) {
	l := newProbationLog(4 * day)
	l.bruteForceFromNetwork()
	l.wait(15 * time.Minute)
	l.from("198.51.100.100", l.guess)
	l.everyMinute(10*time.Minute, func() { l.from("198.51.100.7", l.login) })
	l.from("198.51.100.100", l.login)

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

func TestClientsOfANetworkShareFifteenNames(t *testing.T) {
	l := newProbationLog(4 * day)
	l.bruteForceFromNetwork()
	l.wait(15 * time.Minute)
	l.repeat(time.Second, 80, func(i int) { l.from(fmt.Sprint("198.51.100.", i+1), l.guess) })

	if b := l.replay(t, "", 1)[0]; len(b.Trials) != 15 {
		t.Errorf("%d trials, want 15", len(b.Trials))
	}
}

func TestJSONHasTrialsAndLift(t *testing.T) {
	l := newProbationLog(4 * day)
	l.dictionary()
	l.wait(20 * time.Minute)
	start := l.at
	l.smtp(func() { l.wait(3 * time.Second) }, l.message)

	b := l.replay(t, "", 1)[0]
	var got struct {
		Trials []struct{ From, Until time.Time }
		Lifted time.Time
	}
	text, err := json.Marshal(b)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &got); err != nil || len(got.Trials) != 1 {
		t.Fatalf("got %s (%v), want one trial", text, err)
	}
	if trial := got.Trials[0]; !trial.From.Equal(start) || !trial.Until.Equal(l.at) || !got.Lifted.Equal(l.at) {
		t.Errorf("got %s, want a trial from %v that lifts the block at %v", text, start, l.at)
	}
}
