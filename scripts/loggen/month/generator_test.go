package month

import (
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// The same seed must give the same log, sorted by time, and the log must contain the spam listed in the ground truth.
func TestMonthIsDeterministicAndContainsCompromisedAccounts(t *testing.T) {
	testenv.Require(t, testenv.Slow)

	for _, o := range []Options{{Seed: 1}, {Seed: 1, Exim: true}} {
		month := New(o)
		again := New(o)
		if !slices.Equal(month.Lines, again.Lines) {
			t.Errorf("%+v: the same seed produced a different log", o)
		}
		other := New(Options{Seed: 2, Exim: o.Exim})
		if slices.Equal(month.Lines, other.Lines) {
			t.Errorf("%+v: a different seed produced the same log", o)
		}

		const timestampLen = len("2006-01-02 15:04:05.000") // the part that the formats of both servers have
		byTimestamp := func(a, b string) int { return strings.Compare(a[:timestampLen], b[:timestampLen]) }
		if !slices.IsSortedFunc(month.Lines, byTimestamp) {
			t.Errorf("%+v: lines are not sorted by time", o)
		}

		if len(month.Hacked) != 3 {
			t.Fatalf("%+v: got %d compromised accounts, want 3", o, len(month.Hacked))
		}
		for _, account := range month.Hacked {
			if len(account.Bad) < 100 {
				t.Errorf("%+v: %s has %d spam messages, want at least 100", o, account.Login, len(account.Bad))
				continue
			}

			firstSpam := account.Bad[0]
			i := slices.IndexFunc(month.Lines, func(line string) bool { return strings.Contains(line, firstSpam) })
			if i < 0 {
				t.Errorf("%+v: the first spam message of %s, %s, is not in the log", o, account.Login, firstSpam)
			} else if !strings.Contains(month.Lines[i], account.Login) {
				t.Errorf("%+v: the first spam line is %q, want it to contain %s", o, month.Lines[i], account.Login)
			}
		}
		t.Logf("%+v: %d lines", o, len(month.Lines))
	}
}
