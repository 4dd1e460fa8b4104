package dispatch

import "testing"

// The command in a warning can be pasted into a shell, whatever login name an attacker has tried.
func TestAccountsCommandIsShellSafe(t *testing.T) {
	t.Parallel()
	const want = "mxshieldctl accounts carol+x@example.org"
	if got := accountsCommand([]string{"carol+x@example.org"}); got != want {
		t.Errorf("accountsCommand of a plain login = %q, want %q", got, want)
	}

	for _, logins := range [][]string{nil, {"a", "b"}, {"a b"}, {"--all"}, {"$(reboot)"}} {
		if got := accountsCommand(logins); got != "mxshieldctl accounts" {
			t.Errorf("accountsCommand(%q) = %q, want the command without a login", logins, got)
		}
	}
}

// Postfix logs the numeric user ID of a program, but messages use the user name.
func TestLocalUsersResolvesUID(t *testing.T) {
	t.Parallel()
	var users LocalUsers
	for logged, want := range map[string]string{"0": "root", "4294967290": "4294967290", "www-data": "www-data"} {
		if got := string(users.Name([]byte(logged))); got != want {
			t.Errorf("Name(%q) = %q, want %q", logged, got, want)
		}
	}
}
