//go:build linux

package main

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// Each defense gets a row. For each group of senders, it shows the share of messages that were delivered, and two
// quantiles of their delay in seconds.
func TestTableSummarizesResults(t *testing.T) {
	cells, _, err := selection{floods: "idle", defenses: "none,fail2ban,mxshield", duration: time.Minute}.cells()
	if err != nil {
		t.Fatal(err)
	}

	deliveries := []delivery{
		{Known: true, Named: true, Delay: 500 * time.Millisecond},
		{Named: true, Delay: 9 * time.Second},
		{Named: true, Delay: time.Second},
		{Error: "no connection"},
	}
	got := formatTable([]row{
		{{Cell: cells[0], Deliveries: []delivery{{Known: true, Error: "no greeting"}}}},
		{{Cell: cells[1], Error: "fail2ban did not start"}},
		{{
			Cell:           cells[2],
			Deliveries:     deliveries,
			Guesses:        2500,
			BlockedBots:    1200,
			KeptOut:        30,
			BlockedSenders: 1,
			FloodMode:      []period{{time.Second, 40 * time.Second}, {50 * time.Second, 0}}, // 0: has not ended
			MTAQueries:     queryCounts{Total: 70},
			AgentQueries:   queryCounts{Total: 4000, Peak: 200},
		}},
	})

	want := "| Flood | Defense | Known | First-time | With a name | Without a name | Guesses | Bots blocked | " +
		"Legitimate blocked | Flood mode | DNS, MTA | DNS, agent (peak/s) |\n" +
		"|---|---|---|---|---|---|---|---|---|---|---|---|\n" +
		"| idle, 4,000 sources, 300 concurrent | none | 0% | - | - | - | 0 | 0 | 0 | - | 0 | - |\n" +
		"| | fail2ban | error | | | | | | | | | |\n" +
		"| | mxshield | 100% (0.5 / 0.5) | 66% (1.0 / 9.0) | 100% (1.0 / 9.0) | 0% | 2,500 | 1,200 (30 kept out) | " +
		"1 | 1 to over 105 s, in 2 periods | 70 | 4,000 (200) |\n"
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("formatTable() mismatch (-want +got):\n%s", diff)
	}
}

func TestTableShowsMedianAndRangeOfRuns(t *testing.T) {
	s := selection{floods: "idle/queues=2x5", defenses: "mxshield", duration: time.Minute, skip: 15 * time.Second}
	cells, _, err := s.cells()
	if err != nil {
		t.Fatal(err)
	}

	// One run has failed. In each of the others, the failed delivery began in the skipped time and does not count.
	runs := row{{Cell: cells[0], Error: "the agent did not start"}}
	for _, run := range []struct {
		allBlocked               time.Duration // 0 means never
		firstAttempt, duplicated int           // of 2x5 messages
	}{
		{allBlocked: 0, firstAttempt: 10},
		{allBlocked: 20 * time.Second, firstAttempt: 9},
		{allBlocked: 40 * time.Second, firstAttempt: 8, duplicated: 1},
	} {
		r := result{Cell: cells[0], AllBlocked: run.allBlocked}
		r.Deliveries = []delivery{{Error: "no greeting"}, {Start: s.skip, Delay: time.Second}}
		r.Queues.FirstAttempt = run.firstAttempt
		r.Drained.Duplicated = run.duplicated
		runs = append(runs, r)
	}

	got := formatTable([]row{runs})
	for _, want := range []string{
		"| mxshield, 3 of 4 runs | - | 100% (1.0 / 1.0) |",
		"| 40 [20 to never] | 90% [80% to 100%] | 0 [0 to 1] | 0 |",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got table\n%s\nwant it to contain %q", got, want)
		}
	}
}
