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
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// openFixture starts an agent on a copy of a compressed state file. No record may be rejected.
func openFixture(t *testing.T, path string) *agenttest.Agent {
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
	d := agenttest.Open(t, b, agenttest.WithSpamtrap)
	if w := d.Warnings.All()["state"]; w != "" {
		t.Errorf("%s", w)
	}
	return d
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
		"198.18.0.1":    "dictionary attack, 100 points: unknown-recipient 10x +100",
		"2001:db8:5::9": "dictionary attack, 100 points: unknown-recipient 10x +100",
		"198.18.2.2":    "protocol violations, 100 points: relay 4x +100",
		"198.18.3.3":    "brute force, 105 points: wrong-login 7x +105",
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
		x, _ := d.Pipeline.LookupScore(netip.MustParseAddr(a), then)
		return x.Evidence
	}
	if e := evidence("198.18.4.4"); e.Counts[maillog.AuthFailure] != 3 || math.Round(e.Score) != 45 {
		t.Errorf("source with three failed logins: %s, score %v", e.Describe(), e.Score)
	}
	if e := evidence("192.0.2.99"); e.Logins == 0 {
		t.Errorf("address with users: %s", e.Describe())
	}
	if got, want := d.KnownSenders.Lookup(netip.MustParseAddr("192.0.2.10"), then).String(), "mail accepted on 4 days"; got != want {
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
	if at := d.Pipeline.InstallTime(); !at.IsZero() {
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
		x, ok := d.Pipeline.LookupScore(netip.MustParseAddr(a), then)
		if !ok {
			t.Errorf("%s is not known", a)
		}
		acc.accepted, acc.unknown, acc.exemption = x.Evidence.Accepted, x.Evidence.Counts[maillog.UnknownRecipient], x.ExemptReason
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
		if got := d.KnownSenders.Lookup(netip.MustParseAddr(a), then).String(); got != why {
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
	start := d.Pipeline.InstallTime()
	if age := time.Since(start); age < 0 || age > time.Minute {
		t.Fatalf("installed %v ago", age)
	}
	d.Pipeline.Process(&tail.Batch{Input: "file:/log", Lines: agenttest.AttackLines(0, 10), Checkpoint: []byte("1")})
	d.Commit(t)
	if again := d.Restart(t).Pipeline.InstallTime(); !again.Equal(start) {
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
		d.KnownSenders.Observe(&e, e.Time)
		d.Pipeline.Process(batchAt(e.Time,
			"submission/smtpd[7]: 4F00000A01: client=home[198.18.0.1], sasl_method=PLAIN, sasl_username=anna",
			"qmgr[8]: 4F00000A01: from=<anna@example.org>, size=2000, nrcpt=1 (queue active)",
			"smtp[9]: 4F00000A01: to=<friend@example.net>, relay=mx.example.net[198.51.100.3]:25, delay=0.1, delays=0/0/0/0.1, dsn=2.0.0, status=sent (250 2.0.0 ok)",
			"qmgr[8]: 4F00000A01: removed"))
		inspect := func(d *agenttest.Agent) (accounts int, known, mail bool) {
			now := d.Table.TrustedNow(time.Now())
			anna := control.Accounts{Accounts: []control.Account{{Login: "anna"}}}
			d.Accounts.AddMailStats(&anna, now)
			return len(d.Logins.QueryAccounts("anna", now).Accounts), d.KnownSenders.Lookup(client, now).Login, anna.Accounts[0].Mail != nil
		}
		save := func(d *agenttest.Agent) {
			d.KnownSenders.ForceSave()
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
			}
			if accounts, known, mail := inspect(d); accounts != 1 || !known || !mail {
				t.Errorf("while the clock is wrong: %d accounts, known %v, sending profile %v", accounts, known, mail)
			}
			save(d)
		}
		time.Sleep(time.Hour)
		for range 20 {
			now := d.Table.TrustedNow(time.Now())
			d.Accounts.Tick(now)
		}
		if accounts, known, mail := inspect(d); accounts != 0 || known || mail {
			t.Errorf("a year later: %d accounts, known %v, sending profile %v", accounts, known, mail)
		}
	})
}
