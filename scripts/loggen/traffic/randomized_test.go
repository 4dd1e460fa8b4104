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

	first := oneDayLog(t, 7)
	again := oneDayLog(t, 7)
	other := oneDayLog(t, 8)

	if !slices.Equal(first.Lines, again.Lines) || len(first.Truth.Hosts) != len(again.Truth.Hosts) {
		t.Error("the same seed produced different logs")
	}
	if slices.Equal(first.Lines, other.Lines) {
		t.Error("different seeds produced the same log")
	}

	for _, days := range []int{0, -1, 29} { // the valid range is 1 to 28
		if _, err := NewRandomized(RandomizedOptions{Days: days}); err == nil {
			t.Errorf("NewRandomized with %d days succeeded, want an error", days)
		}
	}
}

// Every profile must occur, all events must lie within the log's time range, and legitimate hosts must commit no
// offences.
func TestRandomizedGroundTruthIsConsistent(t *testing.T) {
	log := oneDayLog(t, 7)

	seen := map[string]int{}
	for _, h := range log.Truth.Hosts {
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
		if legitimate := len(h.Messages) + len(h.Logins); h.Attacker && legitimate > 0 {
			t.Errorf("attacker %s, %s has %d legitimate messages and logins, want 0", h.Prefix, h.Role, legitimate)
		}
		if !h.Attacker && len(h.Offences) > 0 {
			t.Errorf("legitimate host %s, %s has %d offences, want 0", h.Prefix, h.Role, len(h.Offences))
		}
	}

	for _, p := range allProfiles() {
		if seen[p.role] == 0 {
			t.Errorf("no host has the role %s", p.role)
		}
	}

	const timestampLen = len("2006-01-02T15:04:05.000000")
	compareTimestamps := func(a, b string) int { return strings.Compare(a[:timestampLen], b[:timestampLen]) }
	if !slices.IsSortedFunc(log.Lines, compareTimestamps) {
		t.Error("the lines are not sorted by time")
	}
	for _, line := range []string{log.Lines[0], log.Lines[len(log.Lines)-1]} {
		if !strings.HasPrefix(line, "2026-03-02T") {
			t.Errorf("the log has the line %q, want only lines of 2026-03-02", line)
		}
	}
}
