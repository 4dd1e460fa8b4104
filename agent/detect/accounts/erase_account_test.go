package accounts

import (
	"strings"
	"testing"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestForgettingInvalidLoginRedactsNothing(t *testing.T) {
	const text = "failed login for anna"

	for _, login := range []string{"an\tna", strings.Repeat("a", maxNameLen+1)} {
		names := New(time.Hour).Forget(login)
		if got := RedactLogins(text, names); got != text {
			t.Errorf("RedactLogins(%q, Forget(%q)) = %q, want the text unchanged", text, login, got)
		}
	}
}
