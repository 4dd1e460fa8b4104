//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

const (
	stolenLogin     = "user1@example.org" // the agent detects its theft
	reportedLogin   = "user2@example.org" // the operator locks it after a complaint
	unaffectedLogin = "user3@example.org"

	oldPassword = "secret" // of all accounts
	newPassword = "changed"

	// maxLockDelay is the time from the start of the first hook after which no node may accept the thief's login.
	maxLockDelay = 5 * time.Second

	// The agents look for new alerts every 30 seconds, on a clock that runs alertTimeScale times as fast.
	alertTimeScale    = 10
	alertPollInterval = 30 * time.Second / alertTimeScale

	// deferredRecipients is how much of the spam stays in the queue. Its bounces would suffice for another alarm.
	deferredRecipients = 30
)

var (
	ownerAddr = lab.Legitimate4
	thiefAddr = netip.MustParseAddr("198.18.5.7")

	loginPorts = []uint16{143, 587} // IMAP and SMTP submission
)

// theftSite is a cluster of three mail hosts, each with its own user database, and the MX host of all other domains.
type theftSite struct {
	*cluster
	mx1, mx2, mx3 submissionNode
	remoteMX      *lab.Postfix
}

// TestStolenAccountIsLockedAndClearedOnAllNodes has a thief send spam through one of three nodes. All of them must lock
// the account, one must send an alert, and one command must unlock the account everywhere.
func TestStolenAccountIsLockedAndClearedOnAllNodes(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t) // maxLockDelay does not hold while other tests load all processors
	s := startTheftSite(t)

	steps := []struct {
		name string
		run  func()
	}{
		{"the owners log in", s.testOwnersLogIn},
		{"all nodes lock out the thief", s.testAutomaticLock},
		{"another node lists the incident", s.testListing},
		{"one command locks an account on all nodes", s.testManualLock},
		{"the cluster sends one alert", s.testOneAlert},
		{"one command unlocks an account on all nodes", s.testClear},
		{"queued spam does not lock the account again", s.testQueuedSpam},
	}
	for _, step := range steps {
		s.runSubtest(step.name, step.run)
		if t.Failed() { // each step depends on the previous ones
			return
		}
	}
}

// remoteRestrictionsFormat is the remote MX host's smtpd_recipient_restrictions. It rejects the recipients whose names
// begin with "unknown". The argument is the reply for those that begin with "deferred".
const remoteRestrictionsFormat = "check_recipient_access " +
	"regexp:{ {/^unknown/ " + userUnknownReply + "}, {/^deferred/ %s} }"

const (
	userUnknownReply = "550 5.1.1 User unknown"
	tryLaterReply    = "450 4.2.0 Try again later"
)

// startTheftSite starts Postfix with Dovecot 2.3 on mx1, Postfix with Dovecot 2.4 on mx2, and Exim with Dovecot 2.3 on
// mx3. A fourth host, which has no agent, is the remote MX host.
func startTheftSite(t *testing.T) *theftSite {
	programs := buildWithTimeScale(t, alertTimeScale)
	c := startCluster(t, clusterOptions{unusedHosts: 4})
	s := &theftSite{cluster: c}

	const remoteIndex = 3
	mainCf := map[string]string{"default_transport": fmt.Sprintf("smtp:[%s]", lab.MXAddr4(remoteIndex))}
	s.mx1 = c.addSubmissionNode(programs, lab.KindDovecot, mainCf)
	s.mx2 = c.addSubmissionNode(programs, lab.KindDovecot24, mainCf)
	s.mx3 = c.addSubmissionNode(programs, lab.KindEximDovecot, nil)
	c.startAll(c.nodes...)

	options := lab.Options{
		Hostname: "mx.example.net",
		Main: map[string]string{
			"relay_domains":                "example.net",
			"smtpd_recipient_restrictions": fmt.Sprintf(remoteRestrictionsFormat, tryLaterReply),
			"smtpd_error_sleep_time":       "0",
		},
	}
	root := requireRootFS(t, lab.KindPostfix)
	remoteMX, err := lab.StartPostfix(t.Context(), c.topology.MX[remoteIndex], root, c.dir+"/remote", options)
	mustSucceed(t, err)
	s.remoteMX = remoteMX

	c.awaitMembership(c.nodes...)
	return s
}

func (s *theftSite) allNodes() []submissionNode { return []submissionNode{s.mx1, s.mx2, s.mx3} }

// A loginAttempt is a client's login to one service of a node.
type loginAttempt struct {
	from     netip.Addr
	login    string
	password string
}

// tryLogin makes one attempt on a port in loginPorts.
func (n submissionNode) tryLogin(port uint16, a loginAttempt) lab.Result {
	run := lab.RunMailboxBruteForce
	if port == submissionAddr.Port() {
		run = lab.RunSASLBruteForce
	}
	o := lab.SASLOptions{Talk: longTimeouts, Attempts: 1, Users: []string{a.login}, Password: a.password}
	return run(n.t.Context(), n.topology.Net, a.from, n.port(port), o)
}

// isLoginRejected reports whether the server has rejected the credentials. A dropped connection or a temporary SMTP
// error does not count.
func isLoginRejected(r lab.Result) bool { return r.Rejected == 1 && !strings.HasPrefix(r.Last, "4") }

// forEachService calls f concurrently for IMAP and SMTP submission on each node, and waits for the calls.
func (s *theftSite) forEachService(f func(n submissionNode, port uint16)) {
	var calls sync.WaitGroup
	for _, n := range s.allNodes() {
		for _, port := range loginPorts {
			calls.Go(func() { f(n, port) })
		}
	}
	calls.Wait()
}

// expectAccepted checks that all services accept the login.
func (s *theftSite) expectAccepted(a loginAttempt) {
	s.forEachService(func(n submissionNode, port uint16) {
		if got := n.tryLogin(port, a); got.Accepted != 1 {
			s.t.Errorf("login as %s from %s on %s port %d: %+v, want success", a.login, a.from, n.name, port, got)
		}
	})
}

// expectRejected checks that all services reject the login.
func (s *theftSite) expectRejected(a loginAttempt) {
	s.forEachService(func(n submissionNode, port uint16) {
		if got := n.tryLogin(port, a); !isLoginRejected(got) {
			s.t.Errorf("login as %s from %s on %s port %d: %+v, want a rejection", a.login, a.from, n.name, port, got)
		}
	})
}

// send submits one message, and reports whether the node has accepted it.
func (n submissionNode) send(a loginAttempt, recipients ...string) bool {
	talk := longTimeouts
	talk.From = "<" + a.login + ">"
	o := lab.LegitimateOptions{Talk: talk, User: a.login, Password: a.password, To: recipients}
	return n.sendMail(a.from, n.port(587), o).Accepted == 1
}

// expectHookCalls checks that each node has run exactly the given hooks for an account.
func (s *theftSite) expectHookCalls(login string, want ...string) {
	s.t.Helper()
	for _, n := range s.allNodes() {
		var got []string
		for _, call := range n.hookCalls(login) {
			got = append(got, call.hook)
		}
		if !slices.Equal(got, want) {
			s.t.Errorf("%s ran the hooks %q for %s, want %q", n.name, got, login, want)
		}
	}
}

// testOwnersLogIn uses the accounts on mx1 and mx2. mx3 does not see the names of the two that are locked later.
func (s *theftSite) testOwnersLogIn() {
	s.expectAccepted(loginAttempt{ownerAddr, unaffectedLogin, oldPassword})

	for _, n := range []submissionNode{s.mx1, s.mx2} {
		for _, login := range []string{stolenLogin, reportedLogin} {
			owner := loginAttempt{ownerAddr, login, oldPassword}
			if got := n.tryLogin(143, owner); got.Accepted != 1 {
				s.t.Errorf("IMAP login as %s on %s: %+v, want success", login, n.name, got)
			}
			if !n.send(owner, "friend@example.net") {
				s.t.Errorf("%s cannot send mail through %s", login, n.name)
			}
		}
	}
}

// sendSpamUntilDetected sends spam through mx1 until that node starts its hook, and returns the time of the start.
func (s *theftSite) sendSpamUntilDetected(thief loginAttempt) time.Time {
	var deferred []string
	for i := range deferredRecipients {
		deferred = append(deferred, fmt.Sprintf("deferred%d@example.net", i))
	}
	for recipients := range slices.Chunk(deferred, 3) {
		if !s.mx1.send(thief, recipients...) {
			s.t.Fatalf("mx1 did not accept the spam for %s", recipients)
		}
	}
	s.mx1.awaitDeliveries("deferred", deferredRecipients)

	// The remote MX host rejects two thirds of the remaining spam. The last message can already meet the lock.
	sent := 0
	s.mx1.eventually("mx1 runs account_hook", func() bool {
		sent++
		s.mx1.send(thief,
			fmt.Sprintf("victim%d@example.net", sent),
			fmt.Sprintf("unknown%da@example.net", sent),
			fmt.Sprintf("unknown%db@example.net", sent))
		return len(s.mx1.hookCalls(stolenLogin)) > 0
	})
	return s.mx1.hookCalls(stolenLogin)[0].start
}

// awaitDeliveries waits until Postfix has logged the status for the given number of the deferred spam's recipients.
func (n submissionNode) awaitDeliveries(status string, want int) {
	n.t.Helper()
	n.eventually(fmt.Sprintf("%d recipients have the status %s", want, status), func() bool {
		count := 0
		for line := range strings.Lines(readFile(n.t, n.mta.LogPath())) {
			if containsAll(line, "to=<deferred", "status="+status) {
				count++
			}
		}
		return count >= want
	})
}

// testAutomaticLock measures how long the thief can still log in after the first hook has started.
func (s *theftSite) testAutomaticLock() {
	thief := loginAttempt{thiefAddr, stolenLogin, oldPassword}
	firstHook := s.sendSpamUntilDetected(thief)

	// The thief tries each service until it is rejected. Dovecot can delay that reply by half a second.
	s.forEachService(func(n submissionNode, port uint16) {
		for {
			start := time.Since(firstHook)
			got := n.tryLogin(port, thief)
			end := time.Since(firstHook)

			switch {
			case isLoginRejected(got) && start <= maxLockDelay:
				s.t.Logf("%s port %d rejected the login that began %.2f s after the first hook, and replied at %.2f s",
					n.name, port, start.Seconds(), end.Seconds())
				return
			case got.Accepted == 0 || end > maxLockDelay:
				s.t.Errorf("login on %s port %d, %s after the first hook: %+v, want a rejection within %s",
					n.name, port, end, got, maxLockDelay)
				return
			}
			time.Sleep(100 * time.Millisecond)
		}
	})

	s.expectHookCalls(stolenLogin, "lock-account")
	s.expectAccepted(loginAttempt{ownerAddr, unaffectedLogin, oldPassword})
}

// expectStates checks that the reply to a command has the same state for all three nodes.
func (s *theftSite) expectStates(reply control.Done, want string) {
	s.t.Helper()
	var matching []string
	for _, n := range reply.Nodes {
		if n.State == want {
			matching = append(matching, n.Node)
		}
	}
	slices.Sort(matching)
	if !slices.Equal(matching, []string{"mx1", "mx2", "mx3"}) {
		s.t.Errorf("the nodes replied %+v, want the state %s for all three", reply.Nodes, want)
	}
}

// testListing checks the output of `accounts` on a node that has sent no spam.
func (s *theftSite) testListing() {
	s.eventually("mx2 lists a confirmed lock for each node", func() bool {
		locked := 0
		for _, n := range ctlJSON[control.Accounts](s.mx2.rig, "accounts").Nodes {
			if len(n.Incidents) == 1 && n.Incidents[0].LockState() == control.LockConfirmed {
				locked++
			}
		}
		return locked == len(s.nodes)
	})

	list := s.mx2.mustCtl("accounts")
	s.t.Logf("accounts on mx2:\n%s", list)
	expectContains(s.t, "accounts on mx2", list, stolenLogin, "locked on mx1, mx2, mx3")
	expectLacks(s.t, "accounts on mx2", list, "no problems found", "not locked", reportedLogin)
}

// testManualLock locks another account from the node that has never seen its name.
func (s *theftSite) testManualLock() {
	reply := ctlJSON[control.Done](s.mx3.rig, "accounts", "lock", reportedLogin)
	s.expectStates(reply, control.LockConfirmed)
	s.expectRejected(loginAttempt{thiefAddr, reportedLogin, oldPassword})
	s.expectHookCalls(reportedLogin, "lock-account")
}

// testOneAlert checks the alerts while both accounts are locked. The manual lock must not cause one.
func (s *theftSite) testOneAlert() {
	alert := s.mx1.awaitAlert(stolenLogin)
	s.t.Logf("the alert:\n%s", alert)
	expectContains(s.t, "the alert", alert, "was locked by account_hook")
	expectLacks(s.t, "the alert", alert, "not locked", "can keep sending")

	// Give each node the time to look for alerts once more, and to send them.
	time.Sleep(alertPollInterval + time.Second)
	s.expectOneAlert()
}

// expectOneAlert checks that the nodes together have sent one alert about a compromised account.
func (s *theftSite) expectOneAlert() {
	s.t.Helper()
	var alerts []string
	for _, n := range s.allNodes() {
		for _, text := range n.alerts.all() {
			alerts = append(alerts, n.name+": "+text)
		}
	}
	if len(alerts) != 1 || strings.Contains(alerts[0], reportedLogin) {
		s.t.Errorf("the nodes sent the alerts %q, want one about %s only", alerts, stolenLogin)
	}
}

// changePasswordScript sets the password of the account $1 to $2.
const changePasswordScript = `sed -i "s/^$1:{PLAIN}[^:]*/$1:{PLAIN}$2/" /etc/dovecot/users`

// testClear changes the passwords, and clears each account on a node other than the one that opened its incident.
func (s *theftSite) testClear() {
	for login, node := range map[string]submissionNode{stolenLogin: s.mx3, reportedLogin: s.mx2} {
		for _, n := range s.allNodes() {
			n.sh(changePasswordScript, login, newPassword)
		}
		reply := ctlJSON[control.Done](node.rig, "accounts", "clear", login, "--fixed", "--exit-code")
		s.expectStates(reply, control.NodeCleared)
	}

	for _, login := range []string{stolenLogin, reportedLogin} {
		s.expectAccepted(loginAttempt{ownerAddr, login, newPassword})
		s.expectHookCalls(login, "lock-account", "unlock-account")
	}
	s.expectRejected(loginAttempt{thiefAddr, stolenLogin, oldPassword})
}

// testQueuedSpam flushes the spam that mx1 has deferred since before the lock. The remote MX host now rejects it.
func (s *theftSite) testQueuedSpam() {
	owner := loginAttempt{ownerAddr, stolenLogin, newPassword}
	if !s.mx1.send(owner, "friend@example.net") {
		s.t.Fatal("the owner cannot send mail through mx1")
	}

	restrictions := fmt.Sprintf(remoteRestrictionsFormat, userUnknownReply)
	_, err := s.remoteMX.Run("postconf", "smtpd_recipient_restrictions="+restrictions)
	mustSucceed(s.t, err)
	mustSucceed(s.t, s.remoteMX.Reload(s.t.Context()))

	s.mx1.sh("postqueue -f")
	s.mx1.awaitDeliveries("bounced", deferredRecipients)
	s.mx1.awaitLogRead()

	for _, n := range s.allNodes() {
		expectContains(s.t, "accounts on "+n.name, n.mustCtl("accounts"), "no problems found")
	}
	s.expectAccepted(owner)
	s.expectHookCalls(stolenLogin, "lock-account", "unlock-account")
	s.expectOneAlert()
}
