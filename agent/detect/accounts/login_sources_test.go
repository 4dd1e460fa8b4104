package accounts

import (
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// checkLoginSources checks the addresses of an account's login sources, which want separates by spaces.
func (s *scenario) checkLoginSources(login, want string) {
	s.Helper()
	sources, hasAccount := s.tracker.LoginSources(func(key string) bool { return key == login })

	var addresses []string
	for _, source := range sources {
		addresses = append(addresses, control.ShortPrefix(source.Address))
	}
	if got := strings.Join(addresses, " "); got != want || !hasAccount {
		s.Errorf("LoginSources(%s) = %q, %t; want %q, true", login, got, hasAccount, want)
	}
}

// An account has one source for each network: the address of its last successful login there. Failed logins do not
// count, and the sources survive a restart.
func TestLoginSourcesAreLastSuccessfulLogins(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.9")
	s.logIn("anna", "2001:db8:1:1::6")
	s.logIn("anna", "2001:db8:1:1::7")
	s.failLogin("anna", "203.0.113.66")
	s.failLogin("anna", "2001:db8:1:1::66")

	s.restart()

	s.checkLoginSources("anna", "203.0.113.9 2001:db8:1:1::7")
}

// A login from a new network during an attack opens a case. The source is omitted until an operator closes it.
func TestLoginSourcesOmitGuesserWhoFoundPassword(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.9")
	s.bruteForce("anna", 100)
	s.logIn("anna", "192.0.2.200")
	s.checkLoginSources("anna", "203.0.113.9")

	s.tracker.CloseCase("anna", control.CaseNewNetwork)
	s.checkLoginSources("anna", "192.0.2.200 203.0.113.9")
}

// A network that was first used within a day before an account is reported as compromised may be the attacker's.
func TestLoginSourcesOmitNewNetworksOfCompromisedAccount(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.9")
	s.advance(48 * time.Hour)
	s.logIn("anna", "192.0.2.200")
	s.advance(time.Hour)

	s.tracker.OpenCase(control.AccountCase{Login: "anna", Kind: control.CaseHacked, Since: s.now})

	s.checkLoginSources("anna", "203.0.113.9")
}
