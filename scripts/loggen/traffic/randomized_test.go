package traffic

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

func oneDayLog(t *testing.T, seed uint64) *Log {
	t.Helper()
	l, err := NewRandomized(RandomizedOptions{Seed: seed, Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestNewRandomizedIsDeterministicAndValidatesDays(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	a := oneDayLog(t, 7)
	b := oneDayLog(t, 7)
	c := oneDayLog(t, 8)
	if !slices.Equal(a.Lines, b.Lines) || len(a.Truth.Hosts) != len(b.Truth.Hosts) {
		t.Error("the same seed produced different logs")
	}
	if slices.Equal(a.Lines, c.Lines) {
		t.Error("different seeds produced the same log")
	}
	for _, days := range []int{0, -1, 29} {
		if _, err := NewRandomized(RandomizedOptions{Days: days}); err == nil {
			t.Errorf("%d days: got no error", days)
		}
	}
}

// Every profile must occur, all events must lie within the log's time range, and legitimate hosts must commit no
// offences.
func TestRandomizedGroundTruthIsConsistent(t *testing.T) {
	l := oneDayLog(t, 7)
	seen := map[string]int{}
	for _, h := range l.Truth.Hosts {
		seen[h.Role]++
		times := slices.Concat(h.Messages, h.Logins)
		for _, o := range h.Offences {
			times = append(times, o.At)
		}
		for _, at := range times {
			if at < 0 || at >= int(day/time.Second) {
				t.Errorf("%s, %s has an event at second %d, outside the log", h.Prefix, h.Role, at)
			}
		}
		if h.Attacker && len(h.Messages)+len(h.Logins) > 0 || !h.Attacker && len(h.Offences) > 0 {
			t.Errorf("%s, %s has events that contradict its Attacker flag", h.Prefix, h.Role)
		}
	}
	for _, k := range allProfiles() {
		if seen[k.role] == 0 {
			t.Errorf("no host has the role %s", k.role)
		}
	}
	compareTimestamps := func(a, b string) int { return strings.Compare(a[:26], b[:26]) }
	if !slices.IsSortedFunc(l.Lines, compareTimestamps) || !strings.HasPrefix(l.Lines[0], "2026-03-02T") || !strings.HasPrefix(l.Lines[len(l.Lines)-1], "2026-03-02T") {
		t.Error("lines are not sorted by time or not all on the first day")
	}
}
