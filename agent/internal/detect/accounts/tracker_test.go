package accounts

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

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
		tracker: New(30 * 24 * time.Hour),
		now:     time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC),
		blocked: map[netip.Addr]int{},
	}
}

func (s *scenario) observe(kind maillog.Kind, login, from string) (stopped bool) {
	return s.observeAddr(kind, login, netip.MustParseAddr(from))
}

func (s *scenario) observeAddr(kind maillog.Kind, login string, from netip.Addr) (stopped bool) {
	event := maillog.Event{Kind: kind, Login: []byte(login), Source: from, Time: s.now, Count: 1}
	result := s.tracker.Observe(&event, s.now)

	for _, a := range result.SourcesToBlock {
		s.blocked[a]++
	}
	s.cases = append(s.cases, result.Cases...)
	return slices.Contains(result.SourcesToBlock, sourceOf(from).addr())
}

func (s *scenario) logIn(login, from string) { s.observe(maillog.AuthSuccess, login, from) }

func (s *scenario) failLogin(login, from string) bool {
	return s.observe(maillog.AuthFailure, login, from)
}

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
	tracker := New(30 * 24 * time.Hour)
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

func (s *scenario) lookupAccount(login string) (a control.Account) {
	s.Helper()
	list := s.tracker.QueryAccounts(login, s.now).Accounts
	if len(list) != 1 {
		s.Fatalf("QueryAccounts(%q) = %+v, want one account", login, list)
	}
	return list[0]
}

// attacker returns the address of the i-th attacker.
func attacker(i int) netip.Addr {
	return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, 198<<24|18<<16+uint32(i))))
}

// bruteForce makes n addresses fail once each within a minute.
func (s *scenario) bruteForce(login string, first, n int) {
	for i := range n {
		s.now = s.now.Add(time.Minute / time.Duration(n))
		s.observeAddr(maillog.AuthFailure, login, attacker(first+i))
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

	s.bruteForce("Anna@example.org", 0, 2000)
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
	home := "203.0.113.7"
	office := "192.0.2.%d"
	tests := map[string]func(s *scenario, minute int){
		"a family with five telephones and an old password, on mobile networks": func(s *scenario, minute int) {
			if minute%5 == 0 {
				for phone := range 5 {
					s.failLogin("anna", fmt.Sprintf("100.%d.%d.%d", 64+phone, minute/5%16, minute%250))
				}
			}
		},
		"the same with a new IPv6 network twenty times a day": func(s *scenario, minute int) {
			if minute%5 == 0 {
				for phone := range 5 {
					s.failLogin("anna", fmt.Sprintf("2001:db8:%x:%d::1", minute/72*5+phone, phone))
				}
			}
		},
		"the same at home": func(s *scenario, minute int) {
			if minute%5 == 0 {
				for range 5 {
					s.failLogin("anna", home)
				}
			}
		},
		"a company behind changing addresses after a change of the shared password": func(s *scenario, minute int) {
			for i := range 3 {
				s.failLogin("anna", fmt.Sprintf(office, (minute*3+i)%250))
			}
		},
		"a monitor": func(s *scenario, minute int) { s.logIn("anna", "198.51.100.3") },
	}
	for name, live := range tests {
		t.Run(name, func(t *testing.T) {
			s := newScenario(t)
			for d := range 10 {
				s.logIn("anna", home)
				s.logIn("berta", home)
				s.logIn("anna", fmt.Sprintf(office, d))
				s.advance(24 * time.Hour)
			}

			for minute := range 3 * 24 * 60 {
				live(s, minute)
				s.advance(time.Minute)
			}
			if len(s.cases) > 0 || len(s.blocked) > 0 {
				t.Fatalf("without an attack: got cases %+v and blocks %v, want none", s.cases, s.blocked)
			}

			for hour := range 12 {
				s.bruteForce("anna", 5000*hour, 2000)
				for minute := range 59 {
					if minute%5 == 0 { // a phone with an outdated password, at the same address as another account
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
		s.observeAddr(maillog.AuthFailure, "", attacker(i))
		s.observeAddr(maillog.Other, "anna", attacker(i))
	}

	if a := s.lookupAccount("anna"); a.Guessed == nil {
		t.Errorf("%d addresses failed, but no attack was detected: %+v", sources, a)
	}
}

// An attack with about one address a minute is detected on the same day.
func TestSlowBruteForceIsDetected(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.7")

	for i := range 300 {
		s.observeAddr(maillog.AuthFailure, "anna", attacker(i<<8))
		s.advance(90 * time.Second)
	}

	if a := s.lookupAccount("anna"); a.Guessed == nil {
		t.Errorf("account = %+v, want it to be under attack", a)
	}
	if got, want := len(s.blocked), 300-attackNetworkThreshold-10; got < want {
		t.Errorf("%d addresses are blocked, want at least %d", got, want)
	}
}

// During an attack, a source gets five attempts if other accounts log in from its network, and one if none does.
func TestAttemptLimitDependsOnNetworkTrust(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.7")
	s.logIn("berta", "192.0.2.7")
	s.logIn("berta", "2001:db8:1:2::7")
	s.bruteForce("anna", 0, 500)

	wantAttempts := map[string]int{
		"192.0.2.99":         5,
		"2001:db8:1:ffff::1": 5,
		"2001:db8:2::1":      1,
		"192.0.3.99":         1,
		"203.0.113.99":       20,
	}
	for from, want := range wantAttempts {
		n := 1
		for n <= 100 && !s.failLogin("anna", from) {
			n++
		}
		if n != want {
			t.Errorf("%s got %d attempts, want %d", from, n, want)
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
		s.bruteForce(login, 0, 200)
		s.tracker.OpenCase(control.AccountCase{Login: login, Kind: control.CaseComplaint, Since: s.now})
	}

	s.checkNoAccounts()
	if len(s.cases) != 0 || len(s.tracker.cases) != 0 {
		t.Errorf("reported cases %+v and stored cases %+v, want none", s.cases, s.tracker.cases)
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
		s.observeAddr(maillog.AuthFailure, "anna", attacker(i))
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

	for i := range 40_000 {
		for j := range 3 {
			s.observeAddr(maillog.AuthFailure, fmt.Sprintf("made%dup", i), attacker(3*i+j))
		}
		if i%400 == 0 {
			s.observeAddr(maillog.AuthFailure, "anna", attacker(1<<17+i))
		}
	}

	if a := s.lookupAccount("anna"); a.Guessed == nil || len(a.Networks) != 1 {
		t.Errorf("account = %+v, want it to be under attack and to have one network", a)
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
	s.bruteForce("anna", 0, 200)

	twice := 0
	for i := range 200 {
		a := attacker(1<<16 + 256*i)
		s.observeAddr(maillog.AuthSuccess, "mallory", a)
		if !s.observeAddr(maillog.AuthFailure, "anna", a) {
			twice++
		}
	}

	if twice > maxNewNetworksPerDay {
		t.Errorf("%d of 200 addresses got more than one attempt, want at most %d", twice, maxNewNetworksPerDay)
	}
}

// During an attack, the owner's login from a widely shared network opens no case. An attacker's logins open a case for
// each account, even if all come from one network.
func TestLoginFromSharedNetworkOpensNoCase(t *testing.T) {
	s := newScenario(t)
	for i := range 5 {
		s.logIn(fmt.Sprint("user", i), fmt.Sprintf("192.0.2.%d", i))
		s.logIn(fmt.Sprint("owner", i), "203.0.113.7")
	}
	s.advance(time.Hour)
	for i := range 5 {
		s.bruteForce(fmt.Sprint("owner", i), 0, 200)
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
		s.observeAddr(maillog.AuthFailure, "anna@example.org", attacker(i<<8))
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

// A mail client reads mail as anna@example.org and sends it as anna.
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
	s.bruteForce("anna", 0, 500)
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
	s.now = s.now.Add(31 * 24 * time.Hour)
	for range 32 {
		s.advance(time.Minute)
	}
	s.checkNoAccounts()
	if n := len(s.tracker.accounts.accountsPerSource) + len(s.tracker.accounts.usersPerNetwork); n != 0 {
		t.Errorf("the indexes have %d entries after a month, want 0", n)
	}
}

// A damaged record loses only its own content, and only the first start reports it.
func TestDamagedRecordIsSkippedAndReportedOnce(t *testing.T) {
	s := newScenario(t)
	for i := range 100 {
		s.logIn(fmt.Sprintf("user%d", i), "203.0.113.7")
	}
	stored := s.restart()

	i := slices.IndexFunc(s.tracker.accounts.shards[:], func(sh shard) bool { return len(sh.accounts) > 0 })
	record := stored[shardKey(i)]
	stored[shardKey(i)] = record[:len(record)/2]
	stored[metadataKey] = []byte("{")

	for start, wantErr := range []bool{true, false} {
		s.tracker = New(30 * 24 * time.Hour)
		if err := s.tracker.Restore(stored.get, s.now); (err != nil) != wantErr {
			t.Errorf("start %d: Restore() = %v, want an error: %t", start, err, wantErr)
		}
		if n := s.tracker.QueryAccounts("", s.now).Known; n < 50 || n == 100 {
			t.Errorf("start %d: %d accounts are known, want 50 to 99", start, n)
		}

		s.tracker.ForceSave()
		s.tracker.Save(stored.put, s.now)
	}
}

// Attacks and deletions are saved at once, so they survive a crash even if most other changes do not.
func TestAttacksAndDeletionsSurviveCrash(t *testing.T) {
	s := newScenario(t)
	for i := range 3000 {
		for j := range 3 {
			s.observeAddr(maillog.AuthSuccess, fmt.Sprintf("user%d@example.org", i), attacker(j<<9))
		}
	}
	stored := fakeStore{}
	save := func() { s.tracker.Save(stored.put, s.now) }

	s.bruteForce("user7@example.org", 1<<15, 200)
	save()
	if len(s.restore(stored).AccountsUnderAttack(s.now)) != 1 {
		t.Error("the attack was not saved immediately")
	}

	for range 3 * 60 {
		s.bruteForce("user7@example.org", 1<<15, 30)
		save()
	}
	if len(s.restore(stored).AccountsUnderAttack(s.now)) != 1 {
		t.Error("the saved attack has expired after three hours")
	}

	s.tracker.Forget("user7@example.org")
	save()
	if len(s.restore(stored).QueryAccounts("user7@example.org", s.now).Accounts) != 0 {
		t.Error("the deleted account reappeared")
	}
}

// Three nodes that each see a third of an attack detect it together. A lying peer cannot trigger detection without
// enough local failures.
func TestPeersDetectAttackTogether(t *testing.T) {
	var nodes [3]*scenario
	for i := range nodes {
		nodes[i] = newScenario(t)
		nodes[i].tracker.hashLogin = func(login string) (hash LoginHash) {
			copy(hash[:], login)
			return hash
		}
		nodes[i].logIn("anna", "203.0.113.7")
	}

	for i := range 3 * (attackSourceThreshold/3 + 8) {
		s := nodes[i%3]
		s.observeAddr(maillog.AuthFailure, "anna", attacker(i))
		for j, peer := range nodes {
			if j != i%3 {
				peer.tracker.MergeLoginFailures(fmt.Sprint(i%3), s.tracker.LoginFailures(s.now), peer.now)
			}
		}
	}

	for i, s := range nodes {
		if a := s.lookupAccount("anna"); a.Guessed == nil || a.Guessed.Members != 2 {
			t.Errorf("node %d: attack = %+v, want one that 2 peers report", i, a.Guessed)
		}
	}

	// A peer reports a huge count.
	s := newScenario(t)
	s.tracker.hashLogin = nodes[0].tracker.hashLogin
	s.logIn("anna", "203.0.113.7")
	s.tracker.MergeLoginFailures("liar", []LoginFailures{{s.tracker.hashLogin("anna"), 1 << 30}}, s.now)
	for i := range attackSourceThreshold/2 - 2 {
		s.observeAddr(maillog.AuthFailure, "anna", attacker(i))
	}
	if a := s.lookupAccount("anna"); a.Guessed != nil {
		t.Errorf("attack after a false report = %+v, want none", a.Guessed)
	}
}

// After a password change, hundreds of tills that share a login fail, each from its own network. None is blocked, even
// during an attack or after a restart. A real attack is still detected.
func TestLoginSharedByManyNetworksIsNotBlocked(t *testing.T) {
	s := newScenario(t)
	shop := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 7}) }
	for range 10 {
		for i := range 300 {
			s.observeAddr(maillog.AuthSuccess, "tills@example.org", shop(i))
		}
		s.advance(24 * time.Hour)
	}
	failInAllShops := func() {
		for range 3 {
			for i := range 300 {
				s.observeAddr(maillog.AuthFailure, "tills@example.org", shop(i))
			}
			s.advance(5 * time.Minute)
		}
	}

	failInAllShops()
	if len(s.cases) > 0 || len(s.blocked) > 0 {
		t.Fatalf("without an attack: got cases %+v and %d blocks, want none", s.cases, len(s.blocked))
	}

	// An attack begins after a restart.
	s.restart()
	for i := range 1000 {
		s.observeAddr(maillog.AuthFailure, "tills@example.org", attacker(i<<8))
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
	s.now = s.now.Add(29 * 24 * time.Hour)
	s.logIn("tills@example.org", "203.0.113.7")
	for range 2 * numShards / 16 {
		s.advance(time.Hour)
	}
	if a := s.tracker.accounts.find("tills@example.org"); len(a.Networks) > 1 || a.EvictedNetworks != nil {
		t.Errorf("after a month: got %d networks and evicted networks %v, want 1 and nil",
			len(a.Networks), a.EvictedNetworks)
	}
}

// Attacks on a thousand accounts do not evict a case that needs an operator.
func TestBruteForceCasesDoNotEvictOtherCases(t *testing.T) {
	s := newScenario(t)
	s.tracker.OpenCase(control.AccountCase{Login: "anna", Kind: control.CaseHacked, Since: s.now, Text: "x"})

	for i := range maxCases + 10 {
		login := fmt.Sprint("user", i)
		s.logIn(login, "203.0.113.7")
		for j := range attackSourceThreshold + 4 {
			s.observeAddr(maillog.AuthFailure, login, attacker(j))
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
	s.bruteForce("info", 0, 500)

	for range 3 {
		if s.failLogin("info", "192.0.2.7") {
			t.Fatal("the user was blocked before being able to correct the name")
		}
	}
	if !s.failLogin("info", "192.0.2.7") {
		t.Error("the fourth failure caused no block, want one")
	}
}

// The write rate of a busy site does not grow with its size.
func TestSaveRateIsBoundedOnLargeSite(t *testing.T) {
	s := newScenario(t)
	for i := range 20_000 {
		for j := range 8 {
			s.observeAddr(maillog.AuthSuccess, fmt.Sprintf("user%d@example.org", i), attacker(i%500+j<<10))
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
	for sec := range 3600 {
		for i := range 10 {
			s.observeAddr(maillog.AuthSuccess, fmt.Sprintf("user%d@example.org", (sec*10+i)%20_000), attacker(i))
		}
		save()
		s.now = s.now.Add(time.Second)
	}

	limit := 3600*numShards*saveBytesPerSecond + stateSize
	if written == 0 || written > limit {
		t.Errorf("wrote %d bytes in an hour for a state of %d bytes, want 1 to %d", written, stateSize, limit)
	}
}
