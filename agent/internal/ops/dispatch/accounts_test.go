package dispatch

import (
	"testing"
)

// The command in a warning can be pasted into a shell, whatever login name an attacker has tried.
func TestAccountsCommandIsShellSafe(t *testing.T) {
	t.Parallel()
	if got := accountsCommand([]string{"carol+x@example.org"}); got != "mxshieldctl accounts carol+x@example.org" {
		t.Error(got)
	}
	for _, logins := range [][]string{nil, {"a", "b"}, {"a b"}, {"--all"}, {"$(reboot)"}} {
		if got := accountsCommand(logins); got != "mxshieldctl accounts" {
			t.Errorf("%q: %s", logins, got)
		}
	}
}

// Postfix logs the numeric user ID of a program, but messages use the user name.
func TestLocalUsersResolvesUID(t *testing.T) {
	t.Parallel()
	var u LocalUsers
	for logged, want := range map[string]string{"0": "root", "4294967290": "4294967290", "www-data": "www-data"} {
		if got := string(u.Name([]byte(logged))); got != want {
			t.Errorf("%s: %s, want %s", logged, got, want)
		}
	}
}
