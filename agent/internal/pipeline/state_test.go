package pipeline_test

import (
	"compress/gzip"
	"io"
	"math"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/daemon/wiring"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// openFixture starts an agent on a copy of a compressed state file. No record may be rejected.
func openFixture(t *testing.T, path string, options ...agenttest.Option) *agenttest.Agent {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(z)
	if err != nil {
		t.Fatal(err)
	}
	d := agenttest.Open(t, b, append(options, agenttest.WithSpamtrap)...)
	if w := d.Warnings.All()["state"]; w != "" {
		t.Errorf("%s", w)
	}
	return d
}

// TestLoadsStateOfRelease050 opens a state file that commit 180733ad wrote after blocking five clients and giving each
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
		for _, c := range []struct {
			name, addr string
			want       state
		}{
			{"failed trial", "198.18.1.1", state{Rule: block.RuleBlock, Next: at(11, 25, 22), Trials: 1}},
			{"lifted", "198.18.2.2", state{Rule: block.RuleCleared, HasLift: true}},
			{"blocked after a lift", "198.18.4.4", state{Rule: block.RuleBlock, HasLift: true, Next: at(10, 40, 33), IsKnown: true}},
			{"office with logins", "198.18.5.5", state{Rule: block.RuleBlock, Next: at(10, 40, 35), Trials: 1, IsKnown: true}},
			{"lifted after a manual block and unblock", "198.18.6.6", state{Rule: block.RuleCleared, HasLift: true}},
		} {
			client := netip.MustParsePrefix(c.addr + "/32")
			got := state{Rule: agent.Table.Decide(client, now).Rule}
			for _, e := range agent.Table.CoveringEntries(client) {
				got.HasLift = got.HasLift || e.IsDelisting()
			}
			if p, ok := agent.Engine.ProbationOf(client.Addr(), now); ok {
				got.Next = p.Next.UTC().Truncate(time.Second)
				got.Trials = p.Trials
				got.IsKnown = p.IsKnown
			}

			if got != c.want {
				t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
			}
		}
	})
}

// TestLoadsStateOfRelease040 opens a state file that commit 78334caf wrote after reading five days of a synthetic log,
// running an account hook, and running block, unblock and allow.
func TestLoadsStateOfRelease040(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The agent discards expired records when it loads them, so set the clock to just after the file was written.
		then := time.Date(2026, 12, 26, 20, 52, 30, 0, time.UTC)
		time.Sleep(time.Until(then))
		d := openFixture(t, "testdata/state-0.4.0.db.gz")

		checkBlocksOfRelease040(t, d, then)
		checkScoresOfRelease040(t, d, then)
		checkAccountsOfRelease040(t, d, then)

		for _, a := range []string{"192.0.2.10", "2001:db8:6::25"} {
			got := d.History.Senders.Lookup(netip.MustParseAddr(a), then).String()
			if want := "mail accepted on 4 days"; got != want {
				t.Errorf("known sender %s: %q, want %q", a, got, want)
			}
		}

		// This message was not yet in the queue when the agent stopped.
		const line = "2026-12-26T20:52:29+00:00 mx1 postfix/qmgr[8]: 4F00000001: from=<s@example.net>, size=900, nrcpt=1 (queue active)"
		var e maillog.Event
		parsed := d.Pipeline.Parse("file:/srv/mail.log", line, then, &e)
		client := netip.MustParseAddr("192.0.2.10")
		if !parsed || e.Kind != maillog.Delivered || e.Source != client {
			t.Errorf("pending message: parsed %v as %v from %v, want %v from %v", parsed, e.Kind, e.Source, maillog.Delivered, client)
		}
	})
}

func checkBlocksOfRelease040(t *testing.T, d *agenttest.Agent, now time.Time) {
	decide := func(a string) block.Decision {
		return d.Table.Decide(block.SourceOf(netip.MustParseAddr(a), 128), now)
	}
	for a, want := range map[string]bool{
		"203.0.113.8":    true,  // blocked manually
		"203.0.113.9":    false, // blocked and then unblocked
		"198.18.7.200":   true,  // in a manually blocked network
		"198.18.7.7":     false, // allowlisted in that network
		"198.19.9.200":   true,  // in a network that was blocked for password spraying
		"198.18.4.4":     false, // below the threshold
		"2001:db8:5::1":  true,  // in a blocked /64
		"2001:db8:6::25": false, // a known sender in the /64 of an individually blocked address
	} {
		if got := decide(a).Drop; got != want {
			t.Errorf("%s: dropped %v, want %v", a, got, want)
		}
	}

	for _, want := range []struct{ prefix, reason, evidence string }{
		{
			prefix:   "198.18.2.2/32",
			reason:   "protocol violations, 105 points: 7 relay attempts [relay] +105, 1 repeated relay attempt [relay-same-domain]",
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
			prefix:   "2001:db8:6::bad/128",
			reason:   "dictionary attack, 104 points: earlier credit -16, 12 unknown recipients [unknown-recipient] +120",
			evidence: "12 unknown recipients, 3 messages accepted, in 0 s",
		},
	} {
		prefix := netip.MustParsePrefix(want.prefix)
		decision := decide(prefix.Addr().String())
		if !decision.Drop {
			t.Errorf("%s is not blocked", prefix)
			continue
		}
		if got := decision.By.Prefix; got != prefix {
			t.Errorf("%s is blocked as %s, want the same prefix", prefix, got)
		}
		summary, err := score.DecodeSummary(decision.By.Grounds)
		if err != nil || summary.Describe() != want.reason {
			t.Errorf("%s: reason %q (%v), want %q", prefix, summary.Describe(), err, want.reason)
		}
		evidence := d.Evidence.Stored(prefix)
		if evidence == nil || evidence.Words != want.evidence {
			t.Errorf("%s: stored evidence %+v, want %q", prefix, evidence, want.evidence)
		}
	}
}

// checkScoresOfRelease040 checks the decay floors in score records of version 3. Without its floor, each of these
// scores would decay to zero within a day.
func checkScoresOfRelease040(t *testing.T, d *agenttest.Agent, now time.Time) {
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
		current, _ := d.LookupScore(addr, now)
		if got := current.Evidence.Counts[maillog.AuthFailure]; got != want.failures {
			t.Errorf("%s: %d failed logins, want %d", addr, got, want.failures)
		}
		if got := current.Evidence.LoginNames; got != want.names {
			t.Errorf("%s: %d login names, want %d", addr, got, want.names)
		}
		if got := math.Round(current.Evidence.Score); got != want.score {
			t.Errorf("%s: score %v, want %v", addr, got, want.score)
		}
		later, _ := d.LookupScore(addr, now.AddDate(0, 0, 7))
		if got := math.Round(later.Evidence.Score); got != want.weekLater {
			t.Errorf("%s: score %v a week later, want %v", addr, got, want.weekLater)
		}
	}

	// A block for brute force leaves 80 points, which decay by 2 a day.
	blocked, _ := d.LookupScore(netip.MustParseAddr("198.18.3.3"), now.AddDate(0, 0, 14))
	if got := math.Round(blocked.Evidence.Score); got != 52 {
		t.Errorf("198.18.3.3: score %v two weeks after its block, want 52", got)
	}
}

func checkAccountsOfRelease040(t *testing.T, d *agenttest.Agent, now time.Time) {
	office, _ := d.LookupScore(netip.MustParseAddr("192.0.2.99"), now)
	if got := office.Evidence.Logins; got != 4 {
		t.Errorf("192.0.2.99: %d logins after decay, want 4", got)
	}

	anna := d.Logins.QueryAccounts("anna", now).Accounts
	if len(anna) != 1 || len(anna[0].Networks) != 1 {
		t.Fatalf("accounts named anna: %+v, want one with one network", anna)
	}
	network := anna[0].Networks[0]
	if network.Network.String() != "192.0.2.0/24" || network.Days != 5 {
		t.Errorf("anna logged in from %s on %d days, want 192.0.2.0/24 on 5 days", network.Network, network.Days)
	}

	bob := d.Logins.QueryAccounts("bob", now).Accounts
	if len(bob) != 1 || len(bob[0].Cases) != 1 {
		t.Fatalf("accounts named bob: %+v, want one with one incident", bob)
	}
	incident := bob[0].Cases[0]
	if incident.Kind != control.CaseHacked || incident.LockState() != control.LockConfirmed {
		t.Errorf("bob's incident: kind %q and lock %q, want %q and %q",
			incident.Kind, incident.LockState(), control.CaseHacked, control.LockConfirmed)
	}
}

// TestLoadsStateOfRelease030 opens a state file that commit 3087e3ec wrote after reading four days of a synthetic log
// and running block, unblock and allow.
func TestLoadsStateOfRelease030(t *testing.T) {
	t.Parallel()
	d := openFixture(t, "testdata/state-0.3.0.db.gz")
	then := time.Date(2026, 12, 25, 20, 47, 30, 0, time.UTC)
	decide := func(a string) block.Decision {
		return d.Table.Decide(block.SourceOf(netip.MustParseAddr(a), 128), then)
	}
	for a, drop := range map[string]bool{
		"203.0.113.8": true, "203.0.113.9": false, "198.18.7.200": true, "198.18.7.7": false, "198.18.1.1": false,
	} {
		if got := decide(a).Drop; got != drop {
			t.Errorf("%s: dropped %v, want %v", a, got, drop)
		}
	}

	// A block keeps its original points, even if the points of its rule have changed since.
	for a, want := range map[string]string{
		"198.18.0.1":    "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100",
		"2001:db8:5::9": "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100",
		"198.18.2.2":    "protocol violations, 100 points: 4 relay attempts [relay] +100",
		"198.18.3.3":    "brute force, 105 points: 7 failed logins with new names [wrong-login] +105",
	} {
		x := decide(a)
		if !x.Drop {
			t.Errorf("%s is not blocked", a)
			continue
		}
		if g, err := score.DecodeSummary(x.By.Grounds); err != nil || g.Describe() != want {
			t.Errorf("%s: reason %q (%v), want %q", a, g.Describe(), err, want)
		}
	}

	evidence := func(a string) score.Evidence {
		x, _ := d.LookupScore(netip.MustParseAddr(a), then)
		return x.Evidence
	}
	if e := evidence("198.18.4.4"); e.Counts[maillog.AuthFailure] != 3 || math.Round(e.Score) != 45 {
		t.Errorf("source with three failed logins: %s, score %v", e.Describe(), e.Score)
	}
	if e := evidence("192.0.2.99"); e.Logins == 0 {
		t.Errorf("address with users: %s", e.Describe())
	}
	if got, want := d.History.Senders.Lookup(netip.MustParseAddr("192.0.2.10"), then).String(), "mail accepted on 4 days"; got != want {
		t.Errorf("known sender: %q, want %q", got, want)
	}

	// This message was not yet in the queue when the agent stopped.
	var e maillog.Event
	const line = "2026-12-25T20:47:29+00:00 mx1 postfix/qmgr[8]: 4F00000001: from=<s@example.net>, size=900, nrcpt=1 (queue active)"
	if !d.Pipeline.Parse("file:/srv/mail.log", line, then, &e) || e.Kind != maillog.Delivered || e.Source != netip.MustParseAddr("192.0.2.10") {
		t.Errorf("the parser's state is lost: %+v", e)
	}
}

// TestLoadsStateOfRelease010 checks that the agent accepts and uses every record in a state file of release 0.1.0. An
// agent of that release wrote the file after reading a synthetic log and running one command of each kind.
func TestLoadsStateOfRelease010(t *testing.T) {
	t.Parallel()
	d := openFixture(t, "testdata/state-0.1.0.db.gz")
	if at := d.History.InstallTime(); !at.IsZero() {
		t.Errorf("an upgraded installation counts as new: %v", at)
	}
	then := time.Date(2026, 12, 18, 6, 10, 26, 0, time.UTC)

	for a, drop := range map[string]bool{"203.0.113.8": true, "203.0.113.9": false, "198.18.0.1": true, "198.18.0.2": false, "198.18.2.2": true, "198.18.7.200": true, "2001:db8:5::9": true, "192.0.2.10": false} {
		if got := d.Table.Decide(netip.PrefixFrom(netip.MustParseAddr(a), netip.MustParseAddr(a).BitLen()), then).Drop; got != drop {
			t.Errorf("%s: dropped %v, want %v", a, got, drop)
		}
	}

	account := func(a string) (acc struct {
		accepted, unknown uint32
		exemption         string
	}) {
		x, ok := d.LookupScore(netip.MustParseAddr(a), then)
		if !ok {
			t.Errorf("%s is not known", a)
		}
		acc.accepted = x.Evidence.Accepted
		acc.unknown = x.Evidence.Counts[maillog.UnknownRecipient]
		acc.exemption = x.ExemptReason
		return acc
	}
	if a := account("192.0.2.10"); a.accepted != 4 {
		t.Errorf("a known sender: %+v", a)
	}
	if a := account("198.18.1.1"); a.unknown != 4 {
		t.Errorf("source with offences: %+v", a)
	}
	if a := account("192.0.2.99"); a.exemption == "" {
		t.Errorf("shared address: %+v", a)
	}

	// Release 0.1.0 did not store the number of days with accepted mail.
	for a, why := range map[string]string{"192.0.2.10": "mail accepted on 2 days", "198.18.1.1": ""} {
		if got := d.History.Senders.Lookup(netip.MustParseAddr(a), then).String(); got != why {
			t.Errorf("%s is known: %q, want %q", a, got, why)
		}
	}

	// This message was not delivered yet when the agent stopped.
	var e maillog.Event
	const line = "2026-12-18T06:10:27+00:00 mx1 postfix/qmgr[8]: 4F00000001: from=<s@example.net>, size=900, nrcpt=1 (queue active)"
	if !d.Pipeline.Parse("file:/srv/mail.log", line, then, &e) || e.Kind != maillog.Delivered || e.Source != netip.MustParseAddr("192.0.2.10") {
		t.Errorf("the parser's state is lost: %+v", e)
	}
}

// TestInstallTimeSurvivesRestart checks that a new state file sets the install time, and that a restart does not change
// it.
func TestInstallTimeSurvivesRestart(t *testing.T) {
	t.Parallel()
	d := agenttest.New(t, agenttest.WithSpamtrap)
	start := d.History.InstallTime()
	if age := time.Since(start); age < 0 || age > time.Minute {
		t.Fatalf("installed %v ago", age)
	}
	d.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: agenttest.AttackLines(0, 10), Checkpoint: []byte("1")})
	d.Commit(t)
	if again := d.Restart(t).History.InstallTime(); !again.Equal(start) {
		t.Errorf("installed %v, after the restart %v", start, again)
	}
}

// TestWrongClockExpiresNothing checks that starting with the clock a year ahead deletes no account and no known sender,
// in memory or in the state file. Once the new time has held for an hour, it is trusted and they expire.
func TestWrongClockExpiresNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := netip.MustParseAddr("198.18.0.1")
		d := agenttest.New(t, agenttest.WithSpamtrap)
		e := maillog.Event{Kind: maillog.AuthSuccess, Source: client, Login: []byte("anna"), User: 7, Time: time.Now()}
		d.Logins.Observe(&e, e.Time)
		d.History.Senders.Observe(&e, e.Time)
		d.Pipeline.Process(batchAt(e.Time,
			"submission/smtpd[7]: 4F00000A01: client=home[198.18.0.1], sasl_method=PLAIN, sasl_username=anna",
			"qmgr[8]: 4F00000A01: from=<anna@example.org>, size=2000, nrcpt=1 (queue active)",
			"smtp[9]: 4F00000A01: to=<friend@example.net>, relay=mx.example.net[198.51.100.3]:25, delay=0.1, delays=0/0/0/0.1, dsn=2.0.0, status=sent (250 2.0.0 ok)",
			"qmgr[8]: 4F00000A01: removed"))
		inspect := func(d *agenttest.Agent) (accounts int, known, mail bool) {
			now := d.Table.TrustedNow(time.Now())
			anna := control.Accounts{Accounts: []control.Account{{Login: "anna"}}}
			d.Accounts.AddMailStats(&anna, now)
			return len(d.Logins.QueryAccounts("anna", now).Accounts), d.History.Senders.Lookup(client, now).Login, anna.Accounts[0].Mail != nil
		}
		save := func(d *agenttest.Agent) {
			d.History.Senders.ForceSave()
			d.Accounts.ForceSave()
			d.Commit(t)
		}
		save(d)
		time.Sleep(365 * 24 * time.Hour)
		for range 2 { // the second run checks what the first one has saved
			d = d.Restart(t)
			for range 30 {
				time.Sleep(time.Minute / 2)
				now := d.Table.TrustedNow(time.Now())
				d.Accounts.Tick(now)
				d.Driver.Submit(engine.Tick{})
			}
			if accounts, known, mail := inspect(d); accounts != 1 || !known || !mail {
				t.Errorf("while the clock is wrong: %d accounts, known %v, sending profile %v", accounts, known, mail)
			}
			save(d)
		}
		time.Sleep(time.Hour)
		for range 20 {
			time.Sleep(time.Minute)
			now := d.Table.TrustedNow(time.Now())
			d.Accounts.Tick(now)
			d.Driver.Submit(engine.Tick{})
		}
		if accounts, known, mail := inspect(d); accounts != 0 || known || mail {
			t.Errorf("a year later: %d accounts, known %v, sending profile %v", accounts, known, mail)
		}
	})
}
