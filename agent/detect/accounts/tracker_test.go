package accounts

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// retention is how long the Tracker of a scenario keeps its records.
const retention = 30 * 24 * time.Hour

// A scenario is a Tracker with a fake clock. It collects the blocks and cases that events cause.
type scenario struct {
	*testing.T
	tracker *Tracker
	now     time.Time
	blocked map[netip.Addr]int
	cases   []control.AccountCase
}

func newScenario(t *testing.T) *scenario {
	return &scenario{
		T:       t,
		tracker: New(retention),
		now:     time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC),
		blocked: map[netip.Addr]int{},
	}
}

// observe passes a login event to the Tracker, and reports whether it caused a block of its source.
func (s *scenario) observe(kind maillog.Kind, login string, from netip.Addr) (blocked bool) {
	event := maillog.Event{Kind: kind, Login: []byte(login), Source: from, Time: s.now, Count: 1}
	result := s.tracker.Observe(&event, s.now)

	for _, a := range result.SourcesToBlock {
		s.blocked[a]++
	}
	s.cases = append(s.cases, result.Cases...)
	return slices.Contains(result.SourcesToBlock, sourceOf(from).addr())
}

func (s *scenario) logIn(login, from string) {
	s.observe(maillog.AuthSuccess, login, netip.MustParseAddr(from))
}

// failLogin logs a failed login, and reports whether it caused a block of its source.
func (s *scenario) failLogin(login, from string) (blocked bool) {
	return s.observe(maillog.AuthFailure, login, netip.MustParseAddr(from))
}

// attemptsUntilBlock fails to log in until the source is blocked, and returns the number of attempts. It gives up
// after 100.
func (s *scenario) attemptsUntilBlock(login, from string) (attempts int) {
	for blocked := false; !blocked && attempts < 100; attempts++ {
		blocked = s.failLogin(login, from)
	}
	return attempts
}

// ticksPerSweep is the number of calls of advance in which the Tracker checks all accounts for expiry.
const ticksPerSweep = 16

func (s *scenario) advance(d time.Duration) {
	s.now = s.now.Add(d)
	s.tracker.Tick(s.now)
}

// A fakeStore holds the records that a Tracker has saved.
type fakeStore map[string][]byte

func (f fakeStore) get(name string) []byte { return f[name] }

func (f fakeStore) put(name string, record []byte) {
	f[name] = record
	if record == nil {
		delete(f, name)
	}
}

// restore returns a new Tracker with the stored records.
func (s *scenario) restore(stored fakeStore) *Tracker {
	s.Helper()
	tracker := New(retention)
	if err := tracker.Restore(stored.get, s.now); err != nil {
		s.Fatalf("Restore: %v", err)
	}
	return tracker
}

// restart replaces the Tracker by one that is restored from its records, and returns the records.
func (s *scenario) restart() fakeStore {
	s.Helper()
	stored := fakeStore{}
	s.tracker.ForceSave()
	s.tracker.Save(stored.put, s.now)
	s.tracker = s.restore(stored)
	return stored
}

// checkNoAccounts checks that the Tracker knows no account and has nothing to report.
func (s *scenario) checkNoAccounts() {
	s.Helper()
	if got := s.tracker.QueryAccounts("", s.now); got.Known != 0 || len(got.Accounts) != 0 {
		s.Errorf("QueryAccounts() = %+v, want no accounts", got)
	}
}

// checkNoAttackReported checks that no event has opened a case or caused a block.
func (s *scenario) checkNoAttackReported() {
	s.Helper()
	if len(s.cases) > 0 {
		s.Fatalf("cases without an attack = %+v, want none", s.cases)
	}
	if len(s.blocked) > 0 {
		s.Fatalf("blocks without an attack = %v, want none", s.blocked)
	}
}

func (s *scenario) lookupAccount(login string) (a control.Account) {
	s.Helper()
	list := s.tracker.QueryAccounts(login, s.now).Accounts
	if len(list) != 1 {
		s.Fatalf("QueryAccounts(%q) = %+v, want one account", login, list)
	}
	return list[0]
}

// attacker returns the address of the i-th attacker. The attackers have consecutive addresses from 198.18.0.0 on.
func attacker(i int) string {
	return fmt.Sprintf("198.%d.%d.%d", 18+i/65536, i/256%256, i%256)
}

// attackerInNetwork returns the address of an attacker in the n-th /24 from 198.18.0.0 on.
func attackerInNetwork(n int) string { return attacker(256 * n) }

// bruteForce makes n attackers fail once each, spread over a minute.
func (s *scenario) bruteForce(login string, n int) { s.bruteForceFrom(login, 0, n) }

// bruteForceFrom is like bruteForce, but begins with the given attacker, so that a test can use new addresses.
func (s *scenario) bruteForceFrom(login string, firstAttacker, n int) {
	for i := range n {
		s.now = s.now.Add(time.Minute / time.Duration(n))
		s.failLogin(login, attacker(firstAttacker+i))
	}
}

// From the second minute on, none of 2,000 attacking addresses gets a second guess, and the account's owner is never
// locked out.
func TestDistributedBruteForceIsBlocked(t *testing.T) {
	s := newScenario(t)
	for range 20 {
		s.logIn("anna@example.org", "203.0.113.7")
		s.advance(24 * time.Hour)
	}

	// An attack begins. The number of its sources is an estimate.
	s.bruteForce("Anna@example.org", 2000)
	if len(s.blocked) != 2000 {
		t.Errorf("%d addresses are blocked after a minute, want all 2000", len(s.blocked))
	}
	got := s.lookupAccount("anna@example.org")
	if got.Guessed == nil || got.Guessed.Sources < 1800 || got.Guessed.Sources > 2200 {
		t.Errorf("attack = %+v, want one with 1800 to 2200 sources", got.Guessed)
	}
	if len(got.Cases) != 1 || got.Cases[0].Kind != control.CaseGuessed {
		t.Errorf("cases = %+v, want one of kind %s", got.Cases, control.CaseGuessed)
	}
	if list := s.tracker.AccountsUnderAttack(s.now); len(list) != 1 || list[0].Login != "anna@example.org" {
		t.Errorf("AccountsUnderAttack() = %+v, want only anna@example.org", list)
	}

	// The owner mistypes at home.
	if s.failLogin("anna@example.org", "203.0.113.9") {
		t.Error("one typo from the home network caused a block")
	}
	for range 4 {
		s.failLogin("anna@example.org", "203.0.113.9")
	}

	// The owner logs in from a hotel.
	s.logIn("anna@example.org", "192.0.2.200")
	if len(s.cases) != 2 || s.cases[1].Kind != control.CaseNewNetwork {
		t.Errorf("cases = %+v, want a second one of kind %s", s.cases, control.CaseNewNetwork)
	}
	if s.failLogin("anna@example.org", "192.0.2.200") {
		t.Error("one typo after a successful login from the same address caused a block")
	}

	// The attack ends.
	s.advance(3 * time.Hour)
	got = s.lookupAccount("anna@example.org")
	if got.Guessed != nil {
		t.Errorf("attack after three hours = %+v, want none", got.Guessed)
	}
	if !got.Cases[1].Done {
		t.Errorf("case after three hours = %+v, want it closed", got.Cases[1])
	}
	if s.failLogin("anna@example.org", "192.0.0.1") {
		t.Error("a failure after the end of the attack caused a block")
	}
}

// Legitimate failures never count as an attack, and these users are not blocked during a real one.
func TestLegitimateFailuresAreNotBlocked(t *testing.T) {
	const home = "203.0.113.7"
	office := func(i int) string { return fmt.Sprintf("192.0.2.%d", i%250) }

	for _, tt := range []struct {
		name  string
		every int // minutes between two rounds of logins
		round func(s *scenario, minute int)
	}{
		{
			name:  "five phones with an old password on mobile networks",
			every: 5,
			round: func(s *scenario, minute int) {
				network := minute / 5 % 16 // each carrier rotates through 16 networks
				host := minute % 250
				for phone := range 5 {
					s.failLogin("anna", fmt.Sprintf("100.%d.%d.%d", 64+phone, network, host))
				}
			},
		},
		{
			name:  "five phones that get a new IPv6 network twenty times a day",
			every: 5,
			round: func(s *scenario, minute int) {
				const minutesPerNetwork = 24 * 60 / 20
				changes := minute / minutesPerNetwork
				for phone := range 5 {
					network := 5*changes + phone
					s.failLogin("anna", fmt.Sprintf("2001:db8:%x:%d::1", network, phone))
				}
			},
		},
		{
			name:  "five phones with an old password at home",
			every: 5,
			round: func(s *scenario, _ int) {
				for range 5 {
					s.failLogin("anna", home)
				}
			},
		},
		{
			name:  "a company behind changing addresses after a change of the shared password",
			every: 1,
			round: func(s *scenario, minute int) {
				for i := range 3 {
					s.failLogin("anna", office(3*minute+i))
				}
			},
		},
		{
			name:  "a monitor",
			every: 1,
			round: func(s *scenario, _ int) { s.logIn("anna", "198.51.100.3") },
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			// Ten days of successful logins make the home and the office known.
			s := newScenario(t)
			for d := range 10 {
				s.logIn("anna", home)
				s.logIn("berta", home)
				s.logIn("anna", office(d))
				s.advance(24 * time.Hour)
			}

			// The legitimate logins continue for three days.
			for minute := range 3 * 24 * 60 {
				if minute%tt.every == 0 {
					tt.round(s, minute)
				}
				s.advance(time.Minute)
			}
			s.checkNoAttackReported()

			// For twelve hours, new attackers arrive each hour, while a phone at home retries an old password.
			for h := range 12 {
				s.bruteForceFrom("anna", 5000*h, 2000)
				for minute := range 59 {
					if minute%5 == 0 {
						s.failLogin("anna", home)
						s.failLogin("anna", home)
					}
					s.advance(time.Minute)
				}
			}
			if n := s.blocked[netip.MustParseAddr(home)]; n > 0 {
				t.Errorf("the home address was blocked %d times during the attack, want 0", n)
			}
		})
	}
}

// Postfix before 3.10 logs a failed login without the name, and Dovecot logs the name in a later line.
func TestAttackIsDetectedWhenNameIsLoggedSeparately(t *testing.T) {
	s := newScenario(t)
	const sources = attackSourceThreshold * 5 / 4 // the sketch may undercount slightly

	for i := range sources {
		s.failLogin("", attacker(i))
		s.observe(maillog.Other, "anna", netip.MustParseAddr(attacker(i)))
	}

	if a := s.lookupAccount("anna"); a.Guessed == nil {
		t.Errorf("%d addresses failed, but no attack was detected: %+v", sources, a)
	}
}

// An attack with about one address a minute is detected on the same day.
func TestSlowBruteForceIsDetected(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.7")

	// Forty sources an hour stay below attackSourceThreshold, so only the number of networks reveals the attack.
	const attackers = 300
	for i := range attackers {
		s.failLogin("anna", attackerInNetwork(i))
		s.advance(90 * time.Second)
	}

	if a := s.lookupAccount("anna"); a.Guessed == nil {
		t.Errorf("account = %+v, want it to be under attack", a)
	}
	const estimateError = 10 // the networks are counted approximately
	if got, want := len(s.blocked), attackers-attackNetworkThreshold-estimateError; got < want {
		t.Errorf("%d addresses are blocked, want at least %d", got, want)
	}
}

// During an attack, a source gets twenty attempts if the account logs in from its network, five if other accounts do,
// and one if none does. A network is a /24 or a /48.
func TestAttemptLimitDependsOnNetworkTrust(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.7")
	s.logIn("berta", "192.0.2.7")
	s.logIn("berta", "2001:db8:1:2::7")
	s.bruteForce("anna", 500)

	wantAttempts := map[string]int{
		"203.0.113.99":       20, // anna's network
		"192.0.2.99":         5,  // berta's networks
		"2001:db8:1:ffff::1": 5,
		"192.0.3.99":         1, // unknown networks
		"2001:db8:2::1":      1,
	}
	for from, want := range wantAttempts {
		if got := s.attemptsUntilBlock("anna", from); got != want {
			t.Errorf("%s got %d attempts, want %d", from, got, want)
		}
	}

	if s.failLogin("berta", "192.0.3.98") {
		t.Error("a failure on an account that is not under attack caused a block")
	}
}

// A name with control characters neither becomes an account nor gets a case.
func TestNamesWithControlCharactersAreIgnored(t *testing.T) {
	s := newScenario(t)
	for _, login := range []string{"anna\x1b[2J", "anna\nberta", "anna\u202eatreb"} {
		s.logIn(login, "203.0.113.7")
		s.bruteForce(login, 200)
		s.tracker.OpenCase(control.AccountCase{Login: login, Kind: control.CaseComplaint, Since: s.now})
	}

	s.checkNoAccounts()
	if len(s.cases) != 0 {
		t.Errorf("reported cases = %+v, want none", s.cases)
	}
	if len(s.tracker.cases) != 0 {
		t.Errorf("stored cases = %+v, want none", s.tracker.cases)
	}
}

// A server from which several users log in is never blocked.
func TestWebmailServerIsNeverBlocked(t *testing.T) {
	s := newScenario(t)
	for _, login := range []string{"anna", "berta", "carl"} {
		s.logIn(login, "192.0.2.80")
	}

	for i := range 3000 {
		s.failLogin("anna", "192.0.2.80")
		s.failLogin("dora", "192.0.2.80")
		s.failLogin("anna", attacker(i))
	}

	if n := s.blocked[netip.MustParseAddr("192.0.2.80")]; n > 0 {
		t.Errorf("the webmail server was blocked %d times, want 0", n)
	}
	if len(s.blocked) == 0 {
		t.Error("no source was blocked, want the attackers to be blocked")
	}
}

// An unlimited number of nonexistent names evicts neither an account nor its failure count.
func TestNonexistentNamesDoNotEvictAccounts(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.7")

	// Each nonexistent name fails from three addresses. In between, 100 other addresses attack anna, which is just
	// above attackSourceThreshold.
	const names = 40_000
	const firstAttackerOfAnna = 1 << 17 // above the 3*names addresses of the others
	for i := range names {
		login := fmt.Sprintf("made%dup", i)
		for j := range 3 {
			s.failLogin(login, attacker(3*i+j))
		}
		if i%(names/100) == 0 {
			s.failLogin("anna", attacker(firstAttackerOfAnna+i))
		}
	}

	anna := s.lookupAccount("anna")
	if anna.Guessed == nil {
		t.Errorf("account = %+v, want it to be under attack", anna)
	}
	if len(anna.Networks) != 1 {
		t.Errorf("networks of the account = %+v, want 1", anna.Networks)
	}
	if n := len(s.tracker.failures.otherNames.Counters()); n > maxCountedOtherNames {
		t.Errorf("%d nonexistent names are counted, want at most %d", n, maxCountedOtherNames)
	}
	if n := s.tracker.accounts.count; n != 1 {
		t.Errorf("the tracker has %d accounts, want 1", n)
	}
}

// An attacker with a valid account cannot make all of its addresses trusted by logging in from them.
func TestValidAccountCannotMakeAllNetworksTrusted(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.7")
	s.bruteForce("anna", 200)

	// From each of 200 new networks, mallory first logs in and then guesses anna's password.
	const firstNewNetwork = 256
	notBlocked := 0
	for i := range 200 {
		from := attackerInNetwork(firstNewNetwork + i)
		s.logIn("mallory", from)
		blocked := s.failLogin("anna", from)
		if !blocked {
			notBlocked++
		}
	}

	if notBlocked > maxNewNetworksPerDay {
		t.Errorf("%d of 200 addresses got more than one attempt, want at most %d", notBlocked, maxNewNetworksPerDay)
	}
}

// During an attack, the owner's login from a widely shared network opens no case. An attacker's logins open a case for
// each account, even if all come from one network.
func TestLoginFromSharedNetworkOpensNoCase(t *testing.T) {
	// Five users share 192.0.2.0/24, and five other accounts come under attack.
	s := newScenario(t)
	for i := range 5 {
		s.logIn(fmt.Sprint("user", i), fmt.Sprintf("192.0.2.%d", i))
		s.logIn(fmt.Sprint("owner", i), "203.0.113.7")
	}
	s.advance(time.Hour)
	for i := range 5 {
		s.bruteForce(fmt.Sprint("owner", i), 200)
	}

	s.cases = nil
	for i := range 5 {
		s.logIn(fmt.Sprint("owner", i), "192.0.2.77")
	}
	if len(s.cases) > 0 {
		t.Errorf("cases after logins from a shared network = %+v, want none", s.cases)
	}

	for i := range 5 {
		s.logIn(fmt.Sprint("owner", i), "198.51.100.7")
	}
	if len(s.cases) != 5 {
		t.Errorf("cases after five logins from one unknown network = %+v, want 5", s.cases)
	}
}

// The helpdesk can see since when a saved password has been failing, and how many other accounts use that network.
// Failures from unknown networks do not evict the record.
func TestFailingSavedPasswordIsReported(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna@example.org", "203.0.113.7")
	s.logIn("berta@example.org", "203.0.113.8")
	s.advance(time.Hour)

	since := s.now
	for i := range 300 {
		s.failLogin("anna@example.org", "203.0.113.7")
		s.failLogin("anna@example.org", attackerInNetwork(i))
		s.advance(5 * time.Minute)
	}

	failures := s.lookupAccount("anna").Failures
	i := slices.IndexFunc(failures, func(f control.AccountFailure) bool { return f.Known })
	if i < 0 {
		t.Fatalf("failures = %+v, want one from a known network", failures)
	}
	if got := failures[i]; !got.Since.Equal(since) || got.Times != 300 || got.Others != 1 {
		t.Errorf("failure = %+v, want 300 times since %v, with 1 other account", got, since)
	}
	if list := s.tracker.QueryAccounts("", s.now).Accounts; len(list) != 1 || list[0].Login != "anna@example.org" {
		t.Errorf("accounts that need attention = %+v, want only anna@example.org", list)
	}
}

// A mail client reads mail as anna@example.org and sends it as anna at the same moment, so the names are one account.
// The logins of info and info@example.org are a minute apart, so they stay separate.
func TestLoginAliasesAreMerged(t *testing.T) {
	s := newScenario(t)
	for range 2 {
		s.logIn("anna", "203.0.113.7")
		s.logIn("anna@example.org", "203.0.113.7")
		s.logIn("info", "203.0.113.8")
		s.advance(time.Minute)
		s.logIn("info@example.org", "203.0.113.8")
		s.advance(24 * time.Hour)
	}

	if a := s.lookupAccount("anna"); a.Login != "anna@example.org" || !slices.Equal(a.Also, []string{"anna"}) {
		t.Errorf("account = %+v, want anna@example.org with the alias anna", a)
	}
	if list := s.tracker.QueryAccounts("info", s.now).Accounts; len(list) != 2 {
		t.Errorf("QueryAccounts(info) = %+v, want two separate accounts", list)
	}
}

// Saved state survives a restart and still expires on time.
func TestStateSurvivesRestartAndExpires(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.7")
	s.failLogin("anna", "203.0.113.7")
	s.bruteForce("anna", 500)
	s.tracker.OpenCase(control.AccountCase{
		Login: "berta",
		Kind:  control.CaseComplaint,
		Since: s.now,
		Text:  "x",
		Queue: []string{"1"},
	})
	want := s.lookupAccount("anna")

	stored := s.restart()
	got := s.lookupAccount("anna")
	if got.Guessed == nil {
		t.Error("the attack was lost in the restart")
	}
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Prefix{})); diff != "" {
		t.Errorf("account after a restart mismatch (-want +got):\n%s", diff)
	}
	if cases := s.lookupAccount("berta").Cases; len(cases) != 1 {
		t.Errorf("cases of berta after a restart = %+v, want 1", cases)
	}

	// An erased account leaves the store with the next ordinary save.
	s.tracker.Forget("anna")
	s.tracker.Save(stored.put, s.now)
	for name, v := range stored {
		if bytes.Contains(v, []byte("anna")) {
			t.Errorf("%s still contains the name: %s", name, v)
		}
	}

	// All records expire after the retention period.
	s.logIn("carl", "203.0.113.7")
	s.now = s.now.Add(retention + 24*time.Hour)
	for range 2 * ticksPerSweep {
		s.advance(time.Minute)
	}
	s.checkNoAccounts()
	if index := s.tracker.accounts.accountsPerSource; len(index) != 0 {
		t.Errorf("index of sources after a month = %v, want it empty", index)
	}
	if index := s.tracker.accounts.usersPerNetwork; len(index) != 0 {
		t.Errorf("index of networks after a month = %v, want it empty", index)
	}
}

// A damaged record loses only its own content, and only the first start reports it.
func TestDamagedRecordIsSkippedAndReportedOnce(t *testing.T) {
	s := newScenario(t)
	for i := range 100 {
		s.logIn(fmt.Sprintf("user%d", i), "203.0.113.7")
	}
	stored := s.restart()

	// Truncate the record of one shard with accounts, and the metadata.
	i := slices.IndexFunc(s.tracker.accounts.shards[:], func(sh shard) bool { return len(sh.accounts) > 0 })
	record := stored[shardKey(i)]
	stored[shardKey(i)] = record[:len(record)/2]
	stored[metadataKey] = []byte("{")

	s.tracker = New(retention)
	if err := s.tracker.Restore(stored.get, s.now); err == nil {
		t.Error("Restore() at the first start = nil, want an error")
	}
	if n := s.tracker.QueryAccounts("", s.now).Known; n < 50 || n == 100 {
		t.Errorf("%d of 100 accounts are known after the first start, want 50 to 99", n)
	}
	s.tracker.ForceSave()
	s.tracker.Save(stored.put, s.now)

	s.tracker = New(retention)
	if err := s.tracker.Restore(stored.get, s.now); err != nil {
		t.Errorf("Restore() at the second start = %v, want nil", err)
	}
	if n := s.tracker.QueryAccounts("", s.now).Known; n < 50 || n == 100 {
		t.Errorf("%d of 100 accounts are known after the second start, want 50 to 99", n)
	}
}

// Attacks and deletions are saved at once, so they survive a crash even if most other changes do not.
func TestAttacksAndDeletionsSurviveCrash(t *testing.T) {
	// The site has so many accounts that an ordinary save writes only a part of them.
	s := newScenario(t)
	for i := range 3000 {
		for _, from := range []string{"198.18.0.0", "198.18.2.0", "198.18.4.0"} {
			s.logIn(fmt.Sprintf("user%d@example.org", i), from)
		}
	}
	const victim = "user7@example.org"
	const firstAttacker = 1 << 15 // 198.18.128.0, outside the users' networks
	stored := fakeStore{}

	s.bruteForceFrom(victim, firstAttacker, 200)
	s.tracker.Save(stored.put, s.now)
	afterCrash := s.restore(stored)
	if got := afterCrash.AccountsUnderAttack(s.now); len(got) != 1 {
		t.Errorf("AccountsUnderAttack() after a crash in the first minute = %+v, want one account", got)
	}

	// The attack continues for three hours with fewer sources.
	for range 3 * 60 {
		s.bruteForceFrom(victim, firstAttacker, 30)
		s.tracker.Save(stored.put, s.now)
	}
	afterCrash = s.restore(stored)
	if got := afterCrash.AccountsUnderAttack(s.now); len(got) != 1 {
		t.Errorf("AccountsUnderAttack() after a crash three hours later = %+v, want one account", got)
	}

	s.tracker.Forget(victim)
	s.tracker.Save(stored.put, s.now)
	afterCrash = s.restore(stored)
	if got := afterCrash.QueryAccounts(victim, s.now).Accounts; len(got) != 0 {
		t.Errorf("QueryAccounts(%s) after its deletion and a crash = %+v, want none", victim, got)
	}
}

// newClusterNode returns a scenario for a node of a cluster, on which anna has logged in.
func newClusterNode(t *testing.T) *scenario {
	s := newScenario(t)
	s.tracker.hashLogin = func(login string) (hash LoginHash) {
		copy(hash[:], login)
		return hash
	}
	s.logIn("anna", "203.0.113.7")
	return s
}

// Three nodes that each see a third of an attack detect it together.
func TestPeersDetectAttackTogether(t *testing.T) {
	nodes := []*scenario{newClusterNode(t), newClusterNode(t), newClusterNode(t)}

	// The attackers reach the nodes in turn. After each failure, the node sends its counts to its peers.
	const sourcesPerNode = attackSourceThreshold/3 + 8 // with a margin, because the counts are estimates
	for i := range 3 * sourcesPerNode {
		node := nodes[i%3]
		nodeName := fmt.Sprint(i % 3)
		node.failLogin("anna", attacker(i))

		counts := node.tracker.LoginFailures(node.now)
		for _, peer := range nodes {
			if peer != node {
				peer.tracker.MergeLoginFailures(nodeName, counts, peer.now)
			}
		}
	}

	for i, s := range nodes {
		if a := s.lookupAccount("anna"); a.Guessed == nil || a.Guessed.Members != 2 {
			t.Errorf("node %d: attack = %+v, want one that 2 peers report", i, a.Guessed)
		}
	}
}

// A peer contributes at most maxSourcesPerPeer, so a false count cannot trigger detection without local failures.
func TestFalsePeerCountDoesNotTriggerDetection(t *testing.T) {
	s := newClusterNode(t)
	const hugeCount = 1 << 30
	s.tracker.MergeLoginFailures("faulty", []LoginFailures{{s.tracker.hashLogin("anna"), hugeCount}}, s.now)

	const localSourcesNeeded = attackSourceThreshold - maxSourcesPerPeer
	for i := range localSourcesNeeded - 2 {
		s.failLogin("anna", attacker(i))
	}

	if a := s.lookupAccount("anna"); a.Guessed != nil {
		t.Errorf("attack after a false report = %+v, want none", a.Guessed)
	}
}

// After a password change, hundreds of tills that share a login fail, each from its own network. None is blocked, even
// during an attack or after a restart. A real attack is still detected.
func TestLoginSharedByManyNetworksIsNotBlocked(t *testing.T) {
	s := newScenario(t)
	shop := func(i int) string { return fmt.Sprintf("10.%d.%d.7", i/256, i%256) }
	for range 10 {
		for i := range 300 {
			s.logIn("tills@example.org", shop(i))
		}
		s.advance(24 * time.Hour)
	}
	failInAllShops := func() {
		for range 3 {
			for i := range 300 {
				s.failLogin("tills@example.org", shop(i))
			}
			s.advance(5 * time.Minute)
		}
	}

	failInAllShops()
	s.checkNoAttackReported()

	// An attack begins after a restart.
	s.restart()
	for i := range 1000 {
		s.failLogin("tills@example.org", attackerInNetwork(i))
	}
	if s.lookupAccount("tills@example.org").Guessed == nil {
		t.Error("the attack was not detected")
	}
	if n := len(s.blocked); n < 800 {
		t.Errorf("%d of 1000 attacking addresses are blocked, want at least 800", n)
	}

	clear(s.blocked)
	failInAllShops()
	if len(s.blocked) > 0 {
		t.Errorf("%d shops were blocked during the attack, want 0", len(s.blocked))
	}

	// The networks of the shops expire.
	s.now = s.now.Add(retention - 24*time.Hour) // their last login was a day before the attack
	s.logIn("tills@example.org", "203.0.113.7")
	for range 2 * ticksPerSweep {
		s.advance(time.Hour)
	}
	account := s.tracker.accounts.find("tills@example.org")
	if n := len(account.Networks); n > 1 {
		t.Errorf("the account has %d networks after a month, want 1", n)
	}
	if account.EvictedNetworks != nil {
		t.Errorf("evicted networks after a month = %v, want nil", account.EvictedNetworks)
	}
}

// Attacks on a thousand accounts do not evict a case that needs an operator.
func TestBruteForceCasesDoNotEvictOtherCases(t *testing.T) {
	s := newScenario(t)
	s.tracker.OpenCase(control.AccountCase{Login: "anna", Kind: control.CaseHacked, Since: s.now, Text: "x"})

	for i := range maxCases + 10 {
		login := fmt.Sprint("user", i)
		s.logIn(login, "203.0.113.7")
		for j := range attackSourceThreshold + 4 { // with a margin, because the count is an estimate
			s.failLogin(login, attacker(j))
		}
	}

	if list := s.tracker.OpenCases(control.CaseHacked, time.Time{}); len(list) != 1 {
		t.Errorf("OpenCases(%s) = %v, want 1 case", control.CaseHacked, list)
	}
	if n := len(s.tracker.cases); n != maxCases {
		t.Errorf("the tracker has %d cases, want %d", n, maxCases)
	}
}

// "info" is under attack and has no successful login. A user who sets up a phone with this name by mistake still gets a
// few attempts.
func TestNonexistentLoginGetsSeveralAttemptsBeforeBlock(t *testing.T) {
	s := newScenario(t)
	s.logIn("info@example.org", "203.0.113.7")
	s.bruteForce("info", 500)

	if got := s.attemptsUntilBlock("info", "192.0.2.7"); got != 4 {
		t.Errorf("the user got %d attempts, want 4", got)
	}
}

// The write rate of a busy site does not grow with its size.
func TestSaveRateIsBoundedOnLargeSite(t *testing.T) {
	// Each user logs in from eight networks. Forty users share each address.
	const users = 20_000
	user := func(i int) string { return fmt.Sprintf("user%d@example.org", i%users) }
	s := newScenario(t)
	for i := range users {
		for network := range 8 {
			s.logIn(user(i), attacker(1024*network+i%500))
		}
	}

	written := 0
	save := func() { s.tracker.Save(func(_ string, v []byte) { written += len(v) }, s.now) }
	for range 300 { // save every shard once
		save()
		s.now = s.now.Add(time.Second)
	}

	stateSize := written
	written = 0
	// For an hour, ten users log in each second.
	for sec := range 3600 {
		for i := range 10 {
			s.logIn(user(10*sec+i), attacker(i))
		}
		save()
		s.now = s.now.Add(time.Second)
	}

	limit := 3600*numShards*saveBytesPerSecond + stateSize
	if written == 0 || written > limit {
		t.Errorf("wrote %d bytes in an hour for a state of %d bytes, want 1 to %d", written, stateSize, limit)
	}
}
