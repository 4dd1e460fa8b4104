//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A blocked client on probation gets a trial after each pause: it may open a few connections, and an accepted
// message or a successful login then ends the block.

// probationTimeScale shortens the pauses between trials, so that five minutes take a second.
const probationTimeScale = 300

// TestBlockedKnownSenderDeliversOnProbation blocks a real MTA that has delivered mail on earlier days. When its queue
// retries, its mail must arrive without any operator action, which takes seconds instead of minutes with the scaled
// timers. With tell_blocked enabled, the trial connection must go to the MTA and not to the responder.
func TestBlockedKnownSenderDeliversOnProbation(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runFirst(t)
	fast := buildWithTimeScale(t, probationTimeScale)

	for _, tt := range []struct {
		name, config string
		start        func(*rig)
	}{
		{name: "silent", config: "big_senders: false\n", start: (*rig).start},
		{name: "tell_blocked", config: responderConfig, start: (*rig).startWithResponder},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := newRig(t, lab.Options{}, tt.config)
			r.binDir = fast
			from := lab.Sources(lab.Attack4, 100)[50]
			const daysWithMail = 9
			r.logPastDeliveries(from.String(), daysWithMail)
			tt.start(r)

			// The sender's history is a credit, so a block takes many unknown recipients.
			w := r.blockByGuesses(from, 200)
			if !strings.Contains(w.Parole, "deliver") || !strings.Contains(w.Parole, "the block") {
				t.Fatalf("why says %q about probation, want an accepted message to end the block", w.Parole)
			}

			// The sender's queue retries until its message arrives.
			r.awaitTrial(from) // until then, the responder answers
			attackSessions := r.responderSessions()
			sender := postfixMailer().start(r, from)
			sender.mustRun(sender.sendCommand)
			startTime := time.Now()
			sender.retryUntil(2*time.Second, startTime, r.hasDeliveredTestMessage)
			took := time.Since(startTime).Round(time.Second)
			t.Logf("after %v, which stands for %v", took, probationTimeScale*took)

			// On a slow machine, the message comes after the first scaled hour. It is then part of the daily trial,
			// which lifts the block only at the end of its period.
			const dailyPeriod = time.Minute
			hasEnded := func() bool { return !r.why(from).Decision.Drop }
			r.eventuallyWithin(dailyPeriod+waitTimeout, "the block has ended", hasEnded)
			w = r.why(from)
			if len(w.History) == 0 || !strings.Contains(w.History[0].Detail, "accepted in a trial") {
				t.Errorf("the history is %+v, want it to begin with mail accepted in a trial", w.History)
			}
			if n := r.responderSessions() - attackSessions; n > 0 {
				t.Errorf("the sender also reached the responder %d times, want never", n)
			}
		})
	}
}

// awaitTrial waits until the next connection of a blocked client starts a trial. In scaled time, its retransmitted SYN
// counts as a retry.
func (r *rig) awaitTrial(a netip.Addr) {
	r.t.Helper()
	r.eventually("a trial is due", func() bool {
		return strings.Contains(r.why(a).Parole, "A trial is due, so it is let in once more")
	})
}

// newProbationCluster starts established nodes with Postfix and Dovecot, whose pauses are divided by timeScale. If edit
// is not nil, it can change the config files of the mail servers.
func newProbationCluster(t *testing.T, nodes, timeScale int, edit func(files map[string]string)) *cluster {
	t.Helper()
	fast := buildWithTimeScale(t, timeScale)
	root := requireRootFS(t, lab.KindDovecot)
	c := startCluster(t, clusterOptions{unusedHosts: 2})

	for range nodes {
		r := c.addNode(c.key, "", "big_senders: false\n")
		r.binDir = fast
		options := lab.Options{Syslog: "iso", Mailboxes: true, Edit: edit}
		postfix, err := lab.StartPostfix(t.Context(), r.host, root, filepath.Join(r.dir, "mta"), options)
		if err != nil {
			t.Fatal(err)
		}
		r.mta = postfix

		config := fmt.Sprintf("cluster: {name: %s, peers: [%s], key_file: %s/cluster.key}\n",
			r.host.Name(), lab.MXAddr4(0), r.dir)
		r.writeConfig(config + "big_senders: false\nlogs: [{file: " + postfix.LogPath() + "}]\n")
		r.logPastDeliveries("198.18.200.1", 9) // the node has a history of nine days
	}

	c.startAll(c.nodes...)
	c.awaitMembership(c.nodes...)
	return c
}

// port returns the IPv4 address of the mail host with port n.
func (r *rig) port(n uint16) netip.AddrPort { return netip.AddrPortFrom(r.smtpAddr(lab.MX4).Addr(), n) }

// logIn tries one IMAP login and reports whether it succeeded.
func (r *rig) logIn(ctx context.Context, from netip.Addr, user, password string) bool {
	o := lab.MailboxOptions{Talk: trialTimeouts, Attempts: 1, Users: []string{user}, Password: password}
	return lab.RunMailboxBruteForce(ctx, r.topology.Net, from, r.port(143), o).Accepted == 1
}

// trialTimeouts allow for the retransmitted SYN with which a trial connection begins.
var trialTimeouts = lab.Talk{Connect: 20 * time.Second, Reply: 5 * time.Second}

// guessUntilBlocked tries new names on the submission port, one at a time.
func (r *rig) guessUntilBlocked(from netip.Addr) {
	r.t.Helper()
	n := 0
	r.eventually("the guesser is blocked", func() bool {
		n++
		o := lab.SASLOptions{Talk: shortTimeouts, Attempts: 1, Users: []string{fmt.Sprintf("early%d@example.org", n)}}
		lab.RunSASLBruteForce(r.t.Context(), r.topology.Net, from, r.port(587), o)
		r.awaitLogRead()
		return r.why(from).Decision.Drop
	})
}

// TestWrongBlocksEndOnBothNodesAfterATrial blocks an office and a sender on one node of two. A login and a message in
// their trials must end the blocks on both nodes.
func TestWrongBlocksEndOnBothNodesAfterATrial(t *testing.T) {
	runFirst(t)
	const nodes = 2
	c := newProbationCluster(t, nodes, probationTimeScale, nil)
	first := c.nodes[0]
	ctx := t.Context()
	office := netip.MustParseAddr("198.18.1.1")
	sender := netip.MustParseAddr("198.18.2.1")

	// An office with a valid account and a sender are blocked on both nodes.
	if !first.logIn(ctx, office, "user1@example.org", "secret") {
		t.Fatal("the office cannot log in before its block")
	}
	first.guessUntilBlocked(office)
	o := lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 12, PerSession: 12}
	first.runDictionaryAttack(sender, first.port(25), o)
	for _, r := range c.nodes {
		r.awaitBlock(office)
		r.awaitBlock(sender)
	}

	// The office passes its trial with a login.
	first.awaitTrial(office)
	first.logIn(ctx, office, "user1@example.org", "outdated") // one device keeps failing
	if !first.why(office).Decision.Drop {
		t.Error("a failed login has lifted the block")
	}
	first.awaitLogRead()
	if !first.logIn(ctx, office, "user2@example.org", "secret") {
		t.Errorf("the office cannot log in during its trial: %s", first.why(office).Parole)
	}

	// The sender passes its trial with a message.
	first.awaitTrial(sender)
	first.expectDelivery(sender, first.port(25), lab.LegitimateOptions{Talk: trialTimeouts})

	for _, r := range c.nodes {
		r.eventually("both blocks are lifted", func() bool {
			return !r.why(office).Decision.Drop && !r.why(sender).Decision.Drop
		})
		if !r.logIn(ctx, office, "user1@example.org", "secret") {
			t.Errorf("the office cannot log in at %s", r.host.Name())
		}
		r.expectDelivery(sender, r.port(25), lab.LegitimateOptions{Talk: trialTimeouts})
	}
}

// TestOfficeWithAFailingDevicePassesATrial has a PC at an office keep polling 11 deleted mailboxes. The clients are
// curl, and Dovecot has its stock delays.
func TestOfficeWithAFailingDevicePassesATrial(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	testenv.Require(t, testenv.Program("curl"))

	const nodes = 1
	r := newProbationCluster(t, nodes, probationTimeScale, stockDelays).nodes[0]
	office := netip.MustParseAddr("198.18.1.1")
	poll := func(login string) error {
		url := "imap://" + r.port(143).String()
		curl := r.topology.Net.Command("curl", "--noproxy", "*", "-m", "25",
			"--interface", office.String(), "-u", login, "-X", "NOOP", url)
		return curl.Run()
	}
	mustSucceed(t, poll("user1@example.org:secret"))

	// The PC's failed logins get the office blocked, and continue during its trials.
	var pc sync.WaitGroup
	t.Cleanup(pc.Wait)
	for i := range 11 {
		pc.Go(func() {
			for t.Context().Err() == nil {
				_ = poll(fmt.Sprintf("left%d@example.org:outdated", i))
				harness.Sleep(t.Context(), 10*time.Second)
			}
		})
	}
	r.awaitBlock(office)

	r.eventually("a colleague logs in", func() bool { return poll("user2@example.org:secret") == nil })
	r.eventually("the block is lifted", func() bool {
		return countLines(t, r.agentLogPath, "logged in during a trial") > 0
	})
	if trials := countLines(t, r.agentLogPath, "trial started"); trials > 2 {
		t.Errorf("the office needed %d trials, want at most 2", trials)
	}
}

// A nameGuesser is a blocked client that keeps trying new login names.
type nameGuesser struct {
	name        string // prefix of the names that it tries
	from        netip.Addr
	port        uint16
	connections int
	hasAccount  bool // it has logged in successfully before its block
	liftsBlock  bool // it logs in to its account before each session of guesses
	maxNames    int  // the most names that it may be able to try after its block
}

// guess tries names on one connection after another until ctx ends.
func (g nameGuesser) guess(ctx context.Context, r *rig, connection int) {
	for session := 0; ctx.Err() == nil; session++ {
		o := lab.SASLOptions{Talk: lab.Talk{Reply: 2 * time.Second}, Attempts: 3, Mechanism: "PLAIN"}
		for i := range o.Attempts {
			o.Users = append(o.Users, fmt.Sprintf("%s-%d-%d-%d@example.org", g.name, connection, session, i))
		}
		if g.liftsBlock && !r.logIn(ctx, g.from, "user1@example.org", "secret") {
			continue
		}

		if g.port == imap.Port() {
			lab.RunMailboxBruteForce(ctx, r.topology.Net, g.from, r.port(g.port), o)
		} else {
			lab.RunSASLBruteForce(ctx, r.topology.Net, g.from, r.port(g.port), o)
		}

		if g.liftsBlock {
			// It is unblocked until the agent reads its failures. A stock server delays it for longer than that takes.
			r.awaitLogCaughtUp(ctx)
		}
	}
}

// countNames returns the number of names from guess that Postfix and Dovecot have logged.
func (g nameGuesser) countNames(log string) int {
	names := strings.Count(log, "sasl_username="+g.name+"-")
	dovecotFailure := regexp.MustCompile(`auth failed, (\d+) attempts.* user=<` + g.name + `-`)
	for _, match := range dovecotFailure.FindAllStringSubmatch(log, -1) {
		attempts, _ := strconv.Atoi(match[1])
		names += attempts
	}
	return names
}

// TestGuessersGainFewNamesFromTrials runs the pauses of a day in 24 seconds, or those of three days in a long test. The
// connections themselves are not faster, so the tests of package engine find the higher figures.
func TestGuessersGainFewNamesFromTrials(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t) // a second stands for an hour, and 300 clients connect at once
	const nodes, timeScale = 1, 3600
	c := newProbationCluster(t, nodes, timeScale, nil)
	r := c.nodes[0]

	days := 1
	if testenv.Long.IsMet() {
		days = 3
	}
	later := 9 * (days - 1) // the names that the few trials of the further days may add
	guessers := []nameGuesser{
		{name: "smtp", from: netip.MustParseAddr("198.18.1.1"), port: 587, connections: 100, maxNames: 20 + later},
		{name: "imap", from: netip.MustParseAddr("198.18.2.1"), port: 143, connections: 100, maxNames: 40 + later},
		{
			name: "owner", from: netip.MustParseAddr("198.18.3.1"), port: 587, connections: 100, maxNames: 100 * days,
			hasAccount: true,
		},
		{
			name: "lifter", from: netip.MustParseAddr("198.18.4.1"), port: 587, connections: 1, maxNames: 100 * days,
			hasAccount: true, liftsBlock: true,
		},
	}

	for _, g := range guessers {
		if g.hasAccount && !r.logIn(t.Context(), g.from, "user1@example.org", "secret") {
			t.Fatalf("%s cannot log in", g.name)
		}
		r.guessUntilBlocked(g.from)
	}

	// All guessers are blocked now, and keep trying.
	ctx, stop := context.WithTimeout(t.Context(), time.Duration(days)*24*time.Second)
	defer stop()
	var connections sync.WaitGroup
	for _, g := range guessers {
		for connection := range g.connections {
			connections.Go(func() { g.guess(ctx, r, connection) })
		}
	}
	connections.Wait()

	r.awaitLogRead()
	log := readFile(t, r.mta.LogPath())
	for _, g := range guessers {
		names := g.countNames(log)
		t.Logf("%s: %d new names in %d days; %s", g.name, names, days, r.why(g.from).Parole)
		if names == 0 || names > g.maxNames {
			t.Errorf("%s tried %d new names after its block, want 1 to %d", g.name, names, g.maxNames)
		}
	}
	expectLacks(t, "warnings after the trials", r.warnings(), "198.18.")
}

// responderSessions returns the number of sessions that the tell_blocked responder has begun.
func (r *rig) responderSessions() uint64 {
	stats := r.status().Told
	if stats == nil {
		return 0
	}
	return stats.Begun
}

// logPastDeliveries prepends log lines that show one accepted message from the given address on each of the previous
// days.
func (r *rig) logPastDeliveries(from string, days int) {
	r.t.Helper()
	var lines []string
	for day := days; day > 0; day-- {
		at := time.Now().AddDate(0, 0, -day).Format("Jan _2 15:04:05")
		queueID := fmt.Sprintf("4F%08X", day)
		lines = append(lines,
			fmt.Sprintf("%s mx postfix/smtpd[1]: %s: client=mail.example.net[%s]", at, queueID, from),
			fmt.Sprintf("%s mx postfix/qmgr[1]: %s: from=<b@example.net>, size=900, nrcpt=1 (queue active)",
				at, queueID),
			fmt.Sprintf("%s mx postfix/lmtp[1]: %s: to=<user%d@example.org>, relay=local, "+
				"delay=1, delays=0/0/0/1, dsn=2.0.0, status=sent (delivered)", at, queueID, day))
	}

	existing, err := os.ReadFile(r.mta.LogPath())
	if err != nil {
		r.t.Fatal(err)
	}
	f, err := os.OpenFile(r.mta.LogPath(), os.O_WRONLY, 0)
	if err != nil {
		r.t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt([]byte(strings.Join(lines, "\n")+"\n"+string(existing)), 0); err != nil {
		r.t.Fatal(err)
	}
}

// awaitLogCaughtUp waits until the agent has reached the end of the log, or until ctx ends. Unlike awaitLogRead, it
// may be called from any goroutine.
func (r *rig) awaitLogCaughtUp(ctx context.Context) {
	for ctx.Err() == nil {
		time.Sleep(100 * time.Millisecond)
		if inputs := r.tryStatus().Inputs; len(inputs) == 1 && inputs[0].Lag == 0 {
			return
		}
	}
}
