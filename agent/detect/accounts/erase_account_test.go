package accounts

import (
	"crypto/sha256"
	"fmt"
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

// wantRedacted checks the erasure of a login on the node that knows it, and on a peer that has only its hash.
func wantRedacted(t *testing.T, text, login, want string) {
	t.Helper()
	if got := RedactLogins(text, []string{login}); got != want {
		t.Errorf("RedactLogins(%q, %q) = %q, want %q", text, login, got, want)
	}

	tracker := NewShared(time.Hour, func(name string) (hash LoginHash) {
		sum := sha256.Sum256([]byte(name))
		copy(hash[:], sum[:])
		return hash
	})
	found := tracker.FindInText([]HashedLogin{tracker.HashLogin(login)}, text)
	if got := RedactLogins(text, found); got != want {
		t.Errorf("given the hash of %q, %q became %q, want %q", login, text, got, want)
	}
}

func TestRedactLoginsBesidePunctuation(t *testing.T) {
	forms := []string{
		"called...%s", "%s...called", "%s->bob", "bob<-%s", "bob->%s", "bob--%s--eve", "asked.\n%s.", "+-%s-+", "%s's",
		"请联系%s处理", "\u27a1\ufe0f%s", "İ and \u212a: %s, İ", "\xff%s\xff",
	}
	for _, r := range " \t!\"#$&'()*+,-./:;<=>?@[\\]^_`{|}~\u00a0«»“”‘’…–—→。" {
		forms = append(forms, "from "+string(r)+"%s"+string(r)+" today", string(r)+"%s"+string(r))
	}

	for _, login := range []string{"anna", "anna@example.org", "jürgen@example.org"} {
		for _, form := range forms {
			for _, name := range []string{login, strings.ToUpper(login)} {
				wantRedacted(t, fmt.Sprintf(form, name), login, fmt.Sprintf(form, redactedLogin))
			}
		}
	}
}

func TestRedactLoginsKeepsLongerNames(t *testing.T) {
	for _, name := range []string{
		"joanna", "annabel", "anna2", "annaanna", "anna.anna", "jo.anna", "jo-anna", "jo_anna", "anna+news", "anna__b",
		"anna@example.org", "anna_@example.org", "info@anna", "annaé", "éanna", "anna\u0301", "İ joanna",
	} {
		wantRedacted(t, name+" and Anna", "anna", name+" and "+redactedLogin)
	}
}
