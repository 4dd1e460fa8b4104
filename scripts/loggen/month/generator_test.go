package month

import (
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// The same seed must give the same log, sorted by time, and the log must contain the spam listed in the ground truth.
func TestMonthIsDeterministicAndContainsCompromisedAccounts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	for _, o := range []Options{{Seed: 1}, {Seed: 1, Exim: true}} {
		m := New(o)
		if again := New(o); !slices.Equal(m.Lines, again.Lines) {
			t.Errorf("%+v: the same seed produced a different log", o)
		}
		if slices.Equal(m.Lines, New(Options{Seed: 2, Exim: o.Exim}).Lines) {
			t.Errorf("%+v: a different seed produced the same log", o)
		}
		if !slices.IsSortedFunc(m.Lines, func(a, b string) int { return strings.Compare(a[:23], b[:23]) }) {
			t.Errorf("%+v: lines are not sorted by time", o)
		}
		if len(m.Hacked) != 3 {
			t.Fatalf("%+v: got %d compromised accounts, want 3", o, len(m.Hacked))
		}
		for _, h := range m.Hacked {
			i := slices.IndexFunc(m.Lines, func(l string) bool { return strings.Contains(l, h.Bad[0]) })
			if i < 0 || !strings.Contains(m.Lines[i], h.Login) || len(h.Bad) < 100 {
				t.Errorf("%+v: %s has %d spam messages starting with %s; want at least 100, logged with its login", o, h.Login, len(h.Bad), h.Bad[0])
			}
		}
		t.Logf("%+v: %d lines", o, len(m.Lines))
	}
}
