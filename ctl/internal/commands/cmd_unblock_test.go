package commands

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

func TestParseSinceAcceptsDurationsAndTimes(t *testing.T) {
	now := time.Date(2026, 11, 22, 12, 0, 0, 0, time.FixedZone("CET", 3600))

	for text, want := range map[string]string{
		"2h":                   "2026-11-22T10:00:00+01:00",
		"3d":                   "2026-11-19T12:00:00+01:00",
		"11:30":                "2026-11-22T11:30:00+01:00",
		"13:30":                "2026-11-21T13:30:00+01:00",
		"2026-11-20":           "2026-11-20T00:00:00+01:00",
		"2026-11-20 08:15":     "2026-11-20T08:15:00+01:00",
		"2026-11-20T08:15:00Z": "2026-11-20T08:15:00Z",
	} {
		since, err := parseSince(text, now)
		if err != nil {
			t.Errorf("parseSince(%q): %v", text, err)
		} else if got := since.Format(time.RFC3339); got != want {
			t.Errorf("parseSince(%q) = %s, want %s", text, got, want)
		}
	}

	for _, text := range []string{"yesterday", "", "-2h", "25:00"} {
		if got, err := parseSince(text, now); err == nil {
			t.Errorf("parseSince(%q) = %v, want an error", text, got)
		}
	}
}

func TestUnblockRejectsFileWithFilter(t *testing.T) {
	for _, filter := range []string{"--cause dictionary", "--since 2h", "--all"} {
		got := runCommandLine(t, serveAgent(t, newFakeAgent()), "unblock --yes --file list.txt "+filter)
		if got.code != exitUsage {
			t.Errorf("%s with --file: exit %d, want %d", filter, got.code, exitUsage)
		}
		wantContains(t, "error", got.stderr, "cannot be combined with PREFIX, --file")
	}
}

func TestParseSinceAcceptsPrintedTimes(t *testing.T) {
	for _, zone := range []*time.Location{time.FixedZone("CET", 3600), time.FixedZone("+0545", 20700)} {
		now := time.Date(2026, 11, 22, 14, 30, 5, 0, zone)
		for _, text := range []string{hint.Time(now), hint.Time(now.UTC())} {
			if got, err := parseSince(text, now); !got.Equal(now) {
				t.Errorf("parseSince(%q) = %v, %v, want %v", text, got, err, now)
			}
		}

		const otherZone = "2026-11-22 14:30:05 PST"
		if got, err := parseSince(otherZone, now); err == nil {
			t.Errorf("parseSince(%q) in %v = %v, want an error", otherZone, zone, got)
		}
	}
}
