package pipeline_test

import (
	"compress/gzip"
	"fmt"
	"io"
	"math"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The expected values in this file are what each release had recorded when it wrote its state file in testdata.

// openFixture starts an agent on a copy of a compressed state file. No record may be rejected. The agent discards
// expired records when it loads them, so the caller must use synctest and sleep until the time of the file.
func openFixture(t *testing.T, path string, options ...agenttest.Option) *agenttest.Agent {
	t.Helper()
	synctest.Wait() // panics with the real clock

	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	unzipped, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	state, err := io.ReadAll(unzipped)
	if err != nil {
		t.Fatal(err)
	}

	agent := agenttest.Open(t, state, append(options, agenttest.WithSpamtrap)...)
	if warning := agent.Warnings.All()["state"]; warning != "" {
		t.Errorf("loading %s caused the warning %q, want none", path, warning)
	}
	return agent
}

// decideAddr returns the decision of the block table for one address.
func decideAddr(agent *agenttest.Agent, addr string, now time.Time) block.Decision {
	return agent.Table.Decide(block.SourceOf(netip.MustParseAddr(addr), 128), now)
}

// checkDrops checks which of the addresses are blocked.
func checkDrops(t *testing.T, agent *agenttest.Agent, now time.Time, want map[string]bool) {
	t.Helper()
	for addr, wantDrop := range want {
		if got := decideAddr(agent, addr, now).Drop; got != wantDrop {
			t.Errorf("Decide(%s).Drop = %t, want %t", addr, got, wantDrop)
		}
	}
}

// checkKnownSender checks why an address is a known sender. An empty reason stands for an unknown client.
func checkKnownSender(t *testing.T, agent *agenttest.Agent, addr string, now time.Time, want string) {
	t.Helper()
	if got := agent.History.Senders.Lookup(netip.MustParseAddr(addr), now).String(); got != want {
		t.Errorf("Senders.Lookup(%s) = %q, want %q", addr, got, want)
	}
}

// checkPendingMessage checks that the parser remembers the client of a message that was not yet in the queue when the
// agent stopped.
func checkPendingMessage(t *testing.T, agent *agenttest.Agent, timestamp string, now time.Time) {
	t.Helper()
	line := timestamp + " mx1 postfix/qmgr[8]: 4F00000001: from=<s@example.net>, size=900, nrcpt=1 (queue active)"

	var e maillog.Event
	if !agent.Pipeline.Parse("file:/srv/mail.log", line, now, &e) {
		t.Fatalf("Parse(%q) found no event, want one", line)
	}
	if client := netip.MustParseAddr("192.0.2.10"); e.Kind != maillog.Delivered || e.Source != client {
		t.Errorf("Parse(%q) = %v from %v, want %v from %v", line, e.Kind, e.Source, maillog.Delivered, client)
	}
}

// These are formats of messages for parseLine. They take a client's address and the local part of a name.
const (
	failedLoginFormat = "submission/smtpd[7]: warning: unknown[%s]: SASL LOGIN authentication failed: " +
		"(reason unavailable), sasl_username=%s@example.org"

	unknownRecipientFormat = "smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <%s@example.org>: " +
		"Recipient address rejected: User unknown in virtual mailbox table; " +
		"from=<sender@example.net> to=<%[2]s@example.org> proto=ESMTP helo=<client.example.net>"
)

// parseLine returns the event of a Postfix log message, with the name hashes of the agent's state file.
func parseLine(t *testing.T, agent *agenttest.Agent, message string, now time.Time) *maillog.Event {
	t.Helper()
	line := now.Format(time.RFC3339) + " mx1 postfix/" + message

	var e maillog.Event
	if !agent.Pipeline.Parse("file:/srv/mail.log", line, now, &e) {
		t.Fatalf("Parse(%q) found no event, want one", line)
	}
	return &e
}

// A scoreRecord is a client's rounded score and the counts behind it.
type scoreRecord struct {
	Score            float64
	Counts           map[string]uint32
	Accepted, Logins uint32
	LoginNames       int
}

// checkScores checks the score record of each address.
func checkScores(t *testing.T, agent *agenttest.Agent, now time.Time, byAddr map[string]scoreRecord) {
	t.Helper()
	for addr, want := range byAddr {
		status, _ := agent.LookupScore(netip.MustParseAddr(addr), now)
		evidence := status.Evidence
		got := scoreRecord{
			Score:      math.Round(evidence.Score),
			Counts:     evidence.Counts.ByName(),
			Accepted:   evidence.Accepted,
			Logins:     evidence.Logins,
			LoginNames: evidence.LoginNames,
		}
		if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("score of %s mismatch (-want +got):\n%s", addr, diff)
		}
	}
}

// A firstTrial describes a client's first trial and the start of its next one, in whole seconds.
type firstTrial struct {
	Outcome   trials.Outcome
	Points    float64
	Offence   maillog.Kind
	End, Next time.Time
}

// checkFirstTrials checks that each address has had the given trial and no other.
func checkFirstTrials(t *testing.T, agent *agenttest.Agent, now time.Time, byAddr map[string]firstTrial) {
	t.Helper()
	for addr, want := range byAddr {
		p, _ := agent.Engine.ProbationOf(netip.MustParseAddr(addr), now)
		if p.Trials != 1 {
			t.Errorf("%s has had %d trials, want 1", addr, p.Trials)
		}

		got := firstTrial{
			Outcome: p.Last.Outcome,
			Points:  p.Last.Points,
			Offence: p.Last.Offence,
			End:     p.Last.End.Truncate(time.Second),
			Next:    p.Next.Truncate(time.Second),
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("trial of %s mismatch (-want +got):\n%s", addr, diff)
		}
	}
}

// TestLoadsStateOfRelease060 opens a state file that the release wrote beside a real Postfix, after blocking five
// clients, giving four of them a trial, and running block and allow.
func TestLoadsStateOfRelease060(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		then := time.Date(2026, 12, 29, 20, 56, 10, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.6.0.db.gz", func(o *wiring.Options) { o.Node = "vm" })

		checkBlocksOfRelease060(t, agent, then)
		checkScoresOfRelease060(t, agent, then)
		checkLoginNamesOfRelease060(t, agent, then)
		checkTrialsOfRelease060(t, agent, then)
		checkChargedRecipientsOfRelease060(t, agent, then)

		checkKnownSender(t, agent, "203.0.113.10", then, "mail accepted on 5 days")
		checkKnownSender(t, agent, "203.0.113.20", then, "local users log in from it")
		checkKnownSender(t, agent, "203.0.113.30", then, "")
	})
}

func checkBlocksOfRelease060(t *testing.T, agent *agenttest.Agent, now time.Time) {
	for addr, want := range map[string]block.Rule{
		"203.0.113.9":  block.RuleManualAllow,
		"203.0.113.50": block.RuleCleared, // it has passed its trial
	} {
		if got := decideAddr(agent, addr, now).Rule; got != want {
			t.Errorf("Decide(%s).Rule = %v, want %v", addr, got, want)
		}
	}

	const reason = "reported by a user"
	if manual := decideAddr(agent, "203.0.113.8", now); !manual.Drop || manual.By.Reason != reason {
		t.Errorf("Decide(203.0.113.8) = %+v, want a block with the reason %q", manual, reason)
	}

	for addr, want := range map[string]string{
		"198.51.100.1":      "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100",
		"198.51.100.2":      "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100",
		"2001:db8:bad:3::1": "brute force, 105 points: 7 failed logins with new names [wrong-login] +105",
		"2001:db8:bad:4::1": "protocol violations, 100 points: 1 storm of sessions or rejections [storm] +100",
	} {
		decision := decideAddr(agent, addr, now)
		if !decision.Drop {
			t.Errorf("%s is not blocked, want a block", addr)
			continue
		}
		checkReason(t, &decision, want)
	}
}

func checkScoresOfRelease060(t *testing.T, agent *agenttest.Agent, now time.Time) {
	type counts = map[string]uint32

	checkScores(t, agent, now, map[string]scoreRecord{
		"203.0.113.10":      {Accepted: 5},
		"203.0.113.20":      {Score: 5, Counts: counts{"auth_failure": 3}, LoginNames: 3, Accepted: 1, Logins: 3},
		"203.0.113.30":      {Score: 60, Counts: counts{"auth_failure": 4}, LoginNames: 4},
		"203.0.113.40":      {Score: 11, Counts: counts{"rate_limit": 95}, Accepted: 5},
		"198.51.100.1":      {Score: 285, Counts: counts{"unknown_recipient": 30}},
		"2001:db8:bad:3::1": {Score: 107, Counts: counts{"auth_failure": 8}, LoginNames: 8},
	})
}

// checkLoginNamesOfRelease060 checks that the scorer still recognizes the names that have failed or logged in.
func checkLoginNamesOfRelease060(t *testing.T, agent *agenttest.Agent, now time.Time) {
	for _, tt := range []struct {
		addr, name string
		wantNew    bool
	}{
		{addr: "203.0.113.30", name: "guess1"}, // it has failed
		{addr: "203.0.113.30", name: "guess5", wantNew: true},
		{addr: "203.0.113.20", name: "user1"}, // it has logged in
		{addr: "203.0.113.20", name: "user3", wantNew: true},
	} {
		failure := parseLine(t, agent, fmt.Sprintf(failedLoginFormat, tt.addr, tt.name), now)
		result, _ := agent.History.Observe(failure, now, now, new(score.Verdict))
		if got := result.Login.IsNew(); got != tt.wantNew {
			t.Errorf("the name %s from %s is new: %t, want %t", tt.name, tt.addr, got, tt.wantNew)
		}
	}
}

func checkTrialsOfRelease060(t *testing.T, agent *agenttest.Agent, now time.Time) {
	at := func(hour, minute, second int) time.Time {
		return time.Date(2026, 12, 29, hour, minute, second, 0, time.UTC)
	}

	checkFirstTrials(t, agent, now, map[string]firstTrial{
		"198.51.100.1":      {trials.Failed, 50, maillog.UnknownRecipient, at(20, 54, 34), at(21, 24, 34)},
		"198.51.100.2":      {trials.Running, 10, maillog.UnknownRecipient, at(21, 24, 36), now},
		"2001:db8:bad:3::1": {trials.Failed, 50, maillog.AuthFailure, at(20, 54, 37), at(21, 24, 37)},
	})
}

// checkChargedRecipientsOfRelease060 checks the recipients of the trials. The failed one has been charged for stale1 to
// stale20, and the running one for stale1 to stale4.
func checkChargedRecipientsOfRelease060(t *testing.T, agent *agenttest.Agent, now time.Time) {
	for _, tt := range []struct {
		addr, recipient string
		want            bool
	}{
		{addr: "198.51.100.1", recipient: "stale20", want: true},
		{addr: "198.51.100.2", recipient: "stale4", want: true},
		{addr: "198.51.100.2", recipient: "stale5"},
	} {
		rejection := parseLine(t, agent, fmt.Sprintf(unknownRecipientFormat, tt.addr, tt.recipient), now)
		client := netip.MustParsePrefix(tt.addr + "/32")
		if got := agent.Trials.IsCharged(client, rejection, now); got != tt.want {
			t.Errorf("IsCharged(%s, %s) = %t, want %t", client, tt.recipient, got, tt.want)
		}
	}
}

// TestLoadsStateOfRelease050 opens a state file that the release wrote after blocking five clients and giving each
// a trial.
func TestLoadsStateOfRelease050(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		at := func(hour, minute, second int) time.Time {
			return time.Date(2026, 12, 28, hour, minute, second, 0, time.UTC)
		}
		now := at(10, 26, 0)
		time.Sleep(time.Until(now))
		agent := openFixture(t, "testdata/state-0.5.0.db.gz", func(o *wiring.Options) { o.Node = "mx1" })

		type state struct {
			Rule    block.Rule
			HasLift bool
			Next    time.Time
			Trials  int
			IsKnown bool
		}
		for _, tt := range []struct {
			name, addr string
			want       state
		}{
			{
				name: "failed trial",
				addr: "198.18.1.1",
				want: state{Rule: block.RuleBlock, Next: at(11, 25, 22), Trials: 1},
			},
			{
				name: "lifted",
				addr: "198.18.2.2",
				want: state{Rule: block.RuleCleared, HasLift: true},
			},
			{
				name: "blocked after a lift",
				addr: "198.18.4.4",
				want: state{Rule: block.RuleBlock, HasLift: true, Next: at(10, 40, 33), IsKnown: true},
			},
			{
				name: "office with logins",
				addr: "198.18.5.5",
				want: state{Rule: block.RuleBlock, Next: at(10, 40, 35), Trials: 1, IsKnown: true},
			},
			{
				name: "lifted after a manual block and unblock",
				addr: "198.18.6.6",
				want: state{Rule: block.RuleCleared, HasLift: true},
			},
		} {
			client := netip.MustParsePrefix(tt.addr + "/32")
			got := state{Rule: agent.Table.Decide(client, now).Rule}
			for _, e := range agent.Table.CoveringEntries(client) {
				got.HasLift = got.HasLift || e.IsLift()
			}
			if p, ok := agent.Engine.ProbationOf(client.Addr(), now); ok {
				got.Next = p.Next.UTC().Truncate(time.Second)
				got.Trials = p.Trials
				got.IsKnown = p.IsKnown
			}

			if diff := cmp.Diff(tt.want, got); diff != "" {
				t.Errorf("%s: state of %s mismatch (-want +got):\n%s", tt.name, tt.addr, diff)
			}
		}
	})
}

// TestLoadsStateOfRelease040 opens a state file that the release wrote after reading five days of a synthetic log,
// running an account hook, and running block, unblock and allow.
func TestLoadsStateOfRelease040(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The agent discards expired records when it loads them, so set the clock to just after the file was written.
		then := time.Date(2026, 12, 26, 20, 52, 30, 0, time.UTC)
		time.Sleep(time.Until(then))
		agent := openFixture(t, "testdata/state-0.4.0.db.gz")

		checkBlocksOfRelease040(t, agent, then)
		checkScoresOfRelease040(t, agent, then)
		checkAccountsOfRelease040(t, agent, then)

		checkKnownSender(t, agent, "192.0.2.10", then, "mail accepted on 4 days")
		checkKnownSender(t, agent, "2001:db8:6::25", then, "mail accepted on 4 days")
		checkPendingMessage(t, agent, "2026-12-26T20:52:29+00:00", then)
	})
}

func checkBlocksOfRelease040(t *testing.T, agent *agenttest.Agent, now time.Time) {
	checkDrops(t, agent, now, map[string]bool{
		"203.0.113.8":    true,  // blocked manually
		"203.0.113.9":    false, // blocked and then unblocked
		"198.18.7.200":   true,  // in a manually blocked network
		"198.18.7.7":     false, // allowlisted in that network
		"198.19.9.200":   true,  // in a network that was blocked for password spraying
		"198.18.4.4":     false, // below the threshold
		"2001:db8:5::1":  true,  // in a blocked /64
		"2001:db8:6::25": false, // a known sender in the /64 of an individually blocked address
	})

	for _, want := range []struct{ prefix, reason, evidence string }{
		{
			prefix: "198.18.2.2/32",
			reason: "protocol violations, 105 points: 7 relay attempts [relay] +105, " +
				"1 repeated relay attempt [relay-same-domain]",
			evidence: "8 relay attempts, 0 messages accepted, in 0 s",
		},
		{
			prefix:   "198.18.3.3/32",
			reason:   "brute force, 105 points: 7 failed logins with new names [wrong-login] +105",
			evidence: "7 failed logins (7 names), 0 messages accepted, in 0 s",
		},
		{
			prefix:   "2001:db8:5::/64",
			reason:   "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100",
			evidence: "10 unknown recipients, 0 messages accepted, in 0 s",
		},
		{
			prefix: "2001:db8:6::bad/128",
			reason: "dictionary attack, 104 points: earlier credit -16, " +
				"12 unknown recipients [unknown-recipient] +120",
			evidence: "12 unknown recipients, 3 messages accepted, in 0 s",
		},
	} {
		prefix := netip.MustParsePrefix(want.prefix)
		decision := decideAddr(agent, prefix.Addr().String(), now)
		if !decision.Drop {
			t.Errorf("%s is not blocked, want a block", prefix)
			continue
		}
		if got := decision.By.Prefix; got != prefix {
			t.Errorf("%s is blocked as %s, want the same prefix", prefix, got)
		}

		checkReason(t, &decision, want.reason)

		evidence := agent.Evidence.Stored(prefix)
		if evidence == nil || evidence.Words != want.evidence {
			t.Errorf("%s: stored evidence %+v, want %q", prefix, evidence, want.evidence)
		}
	}
}

// checkReason checks the stored grounds of the block behind a decision.
func checkReason(t *testing.T, decision *block.Decision, want string) {
	t.Helper()
	summary, err := score.DecodeSummary(decision.By.Grounds)
	if err != nil {
		t.Errorf("DecodeSummary for %s: %v", decision.By.Prefix, err)
	} else if got := summary.Describe(); got != want {
		t.Errorf("%s is blocked for %q, want %q", decision.By.Prefix, got, want)
	}
}

// checkScoresOfRelease040 checks the decay floors in score records of version 3. Without its floor, each of these
// scores would decay to zero within a day.
func checkScoresOfRelease040(t *testing.T, agent *agenttest.Agent, now time.Time) {
	for _, want := range []struct {
		addr             string
		failures         uint32
		names            int
		score, weekLater float64
	}{
		{addr: "198.18.4.4", failures: 4, names: 4, score: 52, weekLater: 38}, // one new login name a day
		{addr: "198.18.5.5", failures: 4, score: 52, weekLater: 38},           // one AUTH a day where it is not offered
	} {
		addr := netip.MustParseAddr(want.addr)
		current, _ := agent.LookupScore(addr, now)
		if got := current.Evidence.Counts[maillog.AuthFailure]; got != want.failures {
			t.Errorf("%s: %d failed logins, want %d", addr, got, want.failures)
		}
		if got := current.Evidence.LoginNames; got != want.names {
			t.Errorf("%s: %d login names, want %d", addr, got, want.names)
		}
		if got := math.Round(current.Evidence.Score); got != want.score {
			t.Errorf("%s: score %v, want %v", addr, got, want.score)
		}

		later, _ := agent.LookupScore(addr, now.AddDate(0, 0, 7))
		if got := math.Round(later.Evidence.Score); got != want.weekLater {
			t.Errorf("%s: score %v a week later, want %v", addr, got, want.weekLater)
		}
	}

	// A block for brute force leaves 80 points, which decay by 2 a day.
	blocked, _ := agent.LookupScore(netip.MustParseAddr("198.18.3.3"), now.AddDate(0, 0, 14))
	if got := math.Round(blocked.Evidence.Score); got != 52 {
		t.Errorf("198.18.3.3: score %v two weeks after its block, want 52", got)
	}
}

func checkAccountsOfRelease040(t *testing.T, agent *agenttest.Agent, now time.Time) {
	office, _ := agent.LookupScore(netip.MustParseAddr("192.0.2.99"), now)
	if got := office.Evidence.Logins; got != 4 {
		t.Errorf("192.0.2.99: %d logins after decay, want 4", got)
	}

	anna := agent.Logins.QueryAccounts("anna", now).Accounts
	if len(anna) != 1 || len(anna[0].Networks) != 1 {
		t.Fatalf("accounts named anna: %+v, want one with one network", anna)
	}
	network := anna[0].Networks[0]
	if network.Network.String() != "192.0.2.0/24" || network.Days != 5 {
		t.Errorf("anna logged in from %s on %d days, want 192.0.2.0/24 on 5 days", network.Network, network.Days)
	}

	bob := agent.Logins.QueryAccounts("bob", now).Accounts
	if len(bob) != 1 || len(bob[0].Cases) != 1 {
		t.Fatalf("accounts named bob: %+v, want one with one incident", bob)
	}
	incident := bob[0].Cases[0]
	if incident.Kind != control.CaseHacked || incident.LockState() != control.LockConfirmed {
		t.Errorf("bob's incident: kind %q and lock %q, want %q and %q",
			incident.Kind, incident.LockState(), control.CaseHacked, control.LockConfirmed)
	}
}

// TestLoadsStateOfRelease030 opens a state file that the release wrote after reading four days of a synthetic log
// and running block, unblock and allow.
func TestLoadsStateOfRelease030(t *testing.T) {
	t.Parallel()
	synctest.Test(t, checkStateOfRelease030)
}

func checkStateOfRelease030(t *testing.T) {
	then := time.Date(2026, 12, 25, 20, 47, 30, 0, time.UTC)
	time.Sleep(time.Until(then))
	agent := openFixture(t, "testdata/state-0.3.0.db.gz")

	checkDrops(t, agent, then, map[string]bool{
		"203.0.113.8":  true,  // blocked manually
		"203.0.113.9":  false, // blocked and then unblocked
		"198.18.7.200": true,  // in a manually blocked network
		"198.18.7.7":   false, // allowlisted in that network
		"198.18.1.1":   false,
	})

	// A block keeps its original points, even if the points of its rule have changed since.
	for addr, want := range map[string]string{
		"198.18.0.1":    "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100",
		"2001:db8:5::9": "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100",
		"198.18.2.2":    "protocol violations, 100 points: 4 relay attempts [relay] +100",
		"198.18.3.3":    "brute force, 105 points: 7 failed logins with new names [wrong-login] +105",
	} {
		decision := decideAddr(agent, addr, then)
		if !decision.Drop {
			t.Errorf("%s is not blocked, want a block", addr)
			continue
		}
		checkReason(t, &decision, want)
	}

	guesser, _ := agent.LookupScore(netip.MustParseAddr("198.18.4.4"), then)
	if got := guesser.Evidence.Counts[maillog.AuthFailure]; got != 3 {
		t.Errorf("198.18.4.4: %d failed logins, want 3", got)
	}
	if got := math.Round(guesser.Evidence.Score); got != 45 {
		t.Errorf("198.18.4.4: score %v, want 45", got)
	}
	office, _ := agent.LookupScore(netip.MustParseAddr("192.0.2.99"), then)
	if office.Evidence.Logins == 0 {
		t.Errorf("192.0.2.99: the evidence is %q, want logins", office.Evidence.Describe())
	}

	checkKnownSender(t, agent, "192.0.2.10", then, "mail accepted on 4 days")
	checkPendingMessage(t, agent, "2026-12-25T20:47:29+00:00", then)
}

// TestLoadsStateOfRelease010 checks that the agent accepts and uses every record in a state file of release 0.1.0. An
// agent of that release wrote the file after reading a synthetic log and running one command of each kind.
func TestLoadsStateOfRelease010(t *testing.T) {
	t.Parallel()
	synctest.Test(t, checkStateOfRelease010)
}

func checkStateOfRelease010(t *testing.T) {
	then := time.Date(2026, 12, 18, 6, 10, 26, 0, time.UTC)
	time.Sleep(time.Until(then))
	agent := openFixture(t, "testdata/state-0.1.0.db.gz")
	if at := agent.History.InstallTime(); !at.IsZero() {
		t.Errorf("after an upgrade, InstallTime = %v, want the zero time", at)
	}

	checkDrops(t, agent, then, map[string]bool{
		"203.0.113.8":   true,
		"203.0.113.9":   false,
		"198.18.0.1":    true,
		"198.18.0.2":    false,
		"198.18.2.2":    true,
		"198.18.7.200":  true,
		"2001:db8:5::9": true,
		"192.0.2.10":    false,
	})

	lookUp := func(addr string) (evidence score.Evidence, exemption string) {
		status, ok := agent.LookupScore(netip.MustParseAddr(addr), then)
		if !ok {
			t.Errorf("LookupScore(%s) found nothing, want a record", addr)
		}
		return status.Evidence, status.ExemptReason
	}
	if evidence, _ := lookUp("192.0.2.10"); evidence.Accepted != 4 {
		t.Errorf("192.0.2.10: %d accepted messages, want 4", evidence.Accepted)
	}
	if evidence, _ := lookUp("198.18.1.1"); evidence.Counts[maillog.UnknownRecipient] != 4 {
		t.Errorf("198.18.1.1: %d unknown recipients, want 4", evidence.Counts[maillog.UnknownRecipient])
	}
	if _, exemption := lookUp("192.0.2.99"); exemption == "" {
		t.Error("192.0.2.99 has no exemption, want that of a shared address")
	}

	// Release 0.1.0 did not store the number of days with accepted mail.
	checkKnownSender(t, agent, "192.0.2.10", then, "mail accepted on 2 days")
	checkKnownSender(t, agent, "198.18.1.1", then, "")

	checkPendingMessage(t, agent, "2026-12-18T06:10:27+00:00", then)
}

// TestInstallTimeSurvivesRestart checks that a new state file sets the install time, and that a restart does not change
// it.
func TestInstallTimeSurvivesRestart(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)
	start := agent.History.InstallTime()
	if age := time.Since(start); age < 0 || age > time.Minute {
		t.Fatalf("InstallTime of a new agent was %v ago, want at most a minute", age)
	}

	batch := &stream.Batch{Input: "file:/log", Lines: agenttest.AttackLines(0, 10), Checkpoint: []byte("1")}
	agent.Pipeline.Process(batch)
	agent.Commit(t)

	if again := agent.Restart(t).History.InstallTime(); !again.Equal(start) {
		t.Errorf("after a restart, InstallTime = %v, want %v", again, start)
	}
}

// TestWrongClockExpiresNothing checks that starting with the clock a year ahead deletes no account and no known sender,
// in memory or in the state file. Once the new time has held for an hour, it is trusted and they expire.
func TestWrongClockExpiresNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := netip.MustParseAddr("198.18.0.1")
		agent := agenttest.New(t, agenttest.WithSpamtrap)
		e := maillog.Event{Kind: maillog.AuthSuccess, Source: client, Login: []byte("anna"), User: 7, Time: time.Now()}
		agent.Logins.Observe(&e, e.Time)
		agent.History.Senders.Observe(&e, e.Time)
		agent.Pipeline.Process(batchAt(e.Time,
			"submission/smtpd[7]: 4F00000A01: client=home[198.18.0.1], sasl_method=PLAIN, sasl_username=anna",
			"qmgr[8]: 4F00000A01: from=<anna@example.org>, size=2000, nrcpt=1 (queue active)",
			"smtp[9]: 4F00000A01: to=<friend@example.net>, relay=mx.example.net[198.51.100.3]:25, "+sentStatus,
			"qmgr[8]: 4F00000A01: removed"))

		type remembered struct {
			Accounts                    int
			IsKnownSender, HasMailStats bool
		}
		inspect := func() remembered {
			now := agent.Table.TrustedNow(time.Now())
			anna := control.Accounts{Accounts: []control.Account{{Login: "anna"}}}
			agent.Accounts.AddMailStats(&anna, now)
			return remembered{
				Accounts:      len(agent.Logins.QueryAccounts("anna", now).Accounts),
				IsKnownSender: agent.History.Senders.Lookup(client, now).Login,
				HasMailStats:  anna.Accounts[0].Mail != nil,
			}
		}
		save := func() {
			agent.History.Senders.ForceSave()
			agent.Accounts.ForceSave()
			agent.Commit(t)
		}
		tick := func(times int, interval time.Duration) {
			for range times {
				time.Sleep(interval)
				agent.Accounts.Tick(agent.Table.TrustedNow(time.Now()))
				agent.Driver.Submit(engine.Tick{})
			}
		}

		// The clock jumps by a year. The second run checks what the first one has saved.
		save()
		time.Sleep(365 * 24 * time.Hour)
		for range 2 {
			agent = agent.Restart(t)
			tick(30, time.Minute/2)
			want := remembered{Accounts: 1, IsKnownSender: true, HasMailStats: true}
			if got := inspect(); got != want {
				t.Errorf("while the clock is not trusted, the agent remembers %+v, want %+v", got, want)
			}
			save()
		}

		// The new time becomes trusted.
		time.Sleep(time.Hour)
		tick(20, time.Minute)
		if got := inspect(); got != (remembered{}) {
			t.Errorf("once the clock is trusted, the agent remembers %+v, want nothing", got)
		}
	})
}
