package main

import (
	"io"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestDifferenceSignRequiresTwoStandardErrors(t *testing.T) {
	for _, tt := range []struct {
		old, new []float64
		sign     int
	}{
		{[]float64{5, 5, 5}, []float64{5, 5, 5}, 0},
		{[]float64{5, 5, 5}, []float64{6, 6, 6}, 1},
		{[]float64{5, 9, 2}, []float64{1, 4, 0}, -1},
		{[]float64{0, 0, 0, 0}, []float64{1, 0, 0, 0}, 0},     // one of four logs differs: one standard error
		{[]float64{10, 0, 10, 0}, []float64{0, 10, 0, 12}, 0}, // high variance
		{[]float64{1}, []float64{100}, 0},                     // a single log is never significant
	} {
		if d := pairedDifference(tt.old, tt.new); d.sign() != tt.sign {
			t.Errorf("pairedDifference(%v, %v) = %+v, want sign %d", tt.old, tt.new, d, tt.sign)
		}
	}
}

// newBlock returns a block whose times are given in seconds since the start of the log.
func newBlock(prefix, scope string, from, until int) replayBlock {
	return replayBlock{Prefix: netip.MustParsePrefix(prefix), Scope: scope, At: logTime(from), Until: logTime(until)}
}

// Each case has one host and one block. All times are in seconds since the start of the log.
func TestMeasureCountsFalsePositivesAndMissedAttackers(t *testing.T) {
	host := netip.MustParsePrefix("198.18.0.1/32")
	server := traffic.Host{Prefix: host, Role: "k", Messages: []int{10, 20, 30, 40}}
	mailClient := traffic.Host{Prefix: host, Role: "k", Logins: []int{10, 20, 30}}
	attacker := traffic.Host{
		Prefix:   host,
		Role:     "k",
		Attacker: true,
		UsesMX:   true,
		Offences: []traffic.Offence{{At: 5, What: "trap"}, {At: 25, What: "trap"}, {At: 35, What: "trap"}},
	}
	guesser := traffic.Host{
		Prefix:   host,
		Role:     "k",
		Attacker: true,
		Offences: []traffic.Offence{{At: 5, What: "auth_failure"}, {At: 25, What: "auth_failure"}},
	}

	for _, tt := range []struct {
		name   string
		before traffic.Host
		after  traffic.Host // the host's activity with the block in force
		block  replayBlock
		want   stats
	}{
		{
			name:   "delayed mail",
			before: server,
			after: traffic.Host{
				Prefix: host,
				Late:   []traffic.Delay{{By: 300}, {By: 4 * hour}, {By: 5 * secondsPerDay}},
			},
			block: newBlock("198.18.0.1/32", "mx", 15, 35),
			// A message counts for each of the three thresholds in delayHours that its delay reaches.
			want: stats{legitimateHosts: 1, falsePositives: 1, delayedMessages: [3]int{3, 2, 1}},
		},
		{
			name:   "a network block applies to its hosts",
			before: server,
			after:  server,
			block:  newBlock("198.18.0.0/24", "mx", 35, 99),
			want:   stats{legitimateHosts: 1, falsePositives: 1},
		},
		{
			name:   "a block of another network does not apply",
			before: server,
			after:  server,
			block:  newBlock("198.18.1.0/24", "mx", 0, 99),
			want:   stats{legitimateHosts: 1},
		},
		{
			name:   "a port 25 block does not affect logins",
			before: mailClient,
			after:  mailClient,
			block:  newBlock("198.18.0.1/32", "mx", 0, 99),
			want:   stats{legitimateHosts: 1},
		},
		{
			name:   "a block of all ports affects logins",
			before: mailClient,
			after:  traffic.Host{Prefix: host, Logins: []int{10, 30}},
			block:  newBlock("198.18.0.1/32", "all", 15, 25),
			want:   stats{legitimateHosts: 1, falsePositives: 1, lostLogins: 1},
		},
		{
			name:   "blocked at the second event",
			before: attacker,
			after:  traffic.Host{Prefix: host, Offences: attacker.Offences[:2]},
			block:  newBlock("198.18.0.1/32", "mx", 25, 99),
			want:   stats{attackers: 1, offences: 2, offencesBeforeBlock: []int{2}},
		},
		{
			name:   "never blocked",
			before: attacker,
			after:  attacker,
			block:  newBlock("198.18.0.4/32", "mx", 0, 99),
			want:   stats{attackers: 1, missedAttackers: 1, offences: 3, offencesBeforeBlock: []int{3}},
		},
		{
			name:   "a port 25 block does not stop brute force",
			before: guesser,
			after:  guesser,
			block:  newBlock("198.18.0.1/32", "mx", 0, 99),
			want:   stats{attackers: 1, missedAttackers: 1, offences: 2, offencesBeforeBlock: []int{2}},
		},
	} {
		outcome := &replayOutcome{
			blocks: []replayBlock{tt.block},
			log:    &traffic.Log{Truth: traffic.Truth{Hosts: []traffic.Host{tt.after}}},
		}

		got := measureByRole([]traffic.Host{tt.before}, outcome, 0, 0)["k"]
		if diff := cmp.Diff(tt.want, got, cmp.AllowUnexported(stats{})); diff != "" {
			t.Errorf("%s: measureByRole() mismatch (-want +got):\n%s", tt.name, diff)
		}
	}
}

// A build fails if it blocks one more legitimate host in each log or misses more attackers. A build that only takes
// longer to block attackers passes.
func TestReportFlagsOnlyHarmfulRegressions(t *testing.T) {
	old := stats{
		legitimateHosts:     10,
		attackers:           10,
		falsePositives:      1,
		missedAttackers:     1,
		offencesBeforeBlock: []int{5},
	}

	for _, tt := range []struct {
		name      string
		new       stats
		wantWorse bool
	}{
		{"the same", old, false},
		{"blocks more", stats{falsePositives: 2, missedAttackers: 1, offencesBeforeBlock: []int{5}}, true},
		{"misses more", stats{falsePositives: 1, missedAttackers: 2, offencesBeforeBlock: []int{5}}, true},
		{"loses mail", stats{
			falsePositives:      1,
			missedAttackers:     1,
			delayedMessages:     [3]int{1, 1},
			offencesBeforeBlock: []int{5},
		}, true},
		{"is slower", stats{falsePositives: 1, missedAttackers: 1, offencesBeforeBlock: []int{9}}, false},
		{"is better", stats{offencesBeforeBlock: []int{5}}, false},
	} {
		// Both builds have the same results on each of three logs, so that any difference is significant.
		var comp comparison
		for range 3 {
			comp.statsByLog[oldBuild] = append(comp.statsByLog[oldBuild], map[string]stats{"k": old})
			comp.statsByLog[newBuild] = append(comp.statsByLog[newBuild], map[string]stats{"k": tt.new})
		}

		regressions := comp.report(io.Discard, false)
		if isWorse := len(regressions) > 0; isWorse != tt.wantWorse {
			t.Errorf("%s: report() = %q, want regressions: %t", tt.name, regressions, tt.wantWorse)
		}
	}
}

func TestParseReplayOutputSkipsTotalsAndRejectsTruncatedJSON(t *testing.T) {
	const output = `{"prefix":"198.18.0.1/32","cause":"trap","scope":"mx",` +
		`"at":"2026-03-02T00:00:09Z","until":"2026-03-05T00:00:09Z","evidence":"e"}` + "\n" +
		`{"lines":6,"blocks":1}`
	got, err := parseReplayOutput(strings.NewReader(output))
	if err != nil {
		t.Fatalf("parseReplayOutput: %v", err)
	}
	if len(got) != 1 {
		t.Fatalf("parseReplayOutput returned %v, want one block", got)
	}
	if want := logTime(9); got[0].At != want {
		t.Errorf("the block begins at %v, want %v", got[0].At, want)
	}
	if duration := got[0].Until.Sub(got[0].At); duration != 72*time.Hour {
		t.Errorf("the block lasts %v, want 72h", duration)
	}

	if _, err := parseReplayOutput(strings.NewReader("{")); err == nil {
		t.Error("truncated JSON was parsed without an error")
	}
}

// This test builds the agent of the working tree. The agent must parse every offence that loggen records, and must
// score worse with a very low block threshold than with the default.
func TestAgentParsesAllOffencesAndLowThresholdFailsComparison(t *testing.T) {
	testenv.Require(t, testenv.Long)
	testenv.Require(t, testenv.Program("go"))

	ctx := t.Context()
	dir := t.TempDir()
	o := options{
		oldBuild:    filepath.Join("..", "..", ".."),
		newBuild:    filepath.Join(dir, "old", "agent"),
		extraConfig: "block: {threshold: 20, probation: off}",
		days:        1,
	}
	b, err := prepareBuilds(ctx, dir, o)
	if err != nil {
		t.Fatal(err)
	}

	// The site of this seed rejects unknown recipients during the SMTP session. The log of a site that bounces them
	// later does not show every offence.
	o.seed = 1
	b.checkEventsMatchTruth(t, o)
	b.checkProbes(t)
	b.checkClosedLoop(t, o)

	// Scripted hosts need one replay for each log, instead of one for each round.
	o.useScriptedHosts = true
	o.seedCount = 2
	c, err := b.compare(ctx, o, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	if len(c.report(io.Discard, false)) == 0 {
		t.Error("a block threshold of 20 was not reported as worse than a threshold of 100")
	}

	_, _, err = resolveAgent(ctx, dir, "no-such-revision")
	if err == nil || !strings.Contains(err.Error(), "git revision") {
		t.Errorf("resolveAgent of an unknown revision: error = %v, want one that mentions a git revision", err)
	}
}

// checkClosedLoop checks that the blocks of a simulation keep lines out of the log.
func (b *buildPair) checkClosedLoop(t *testing.T, o options) {
	t.Helper()
	log, err := b.generateLogAndConfigs(o, o.seed)
	if err != nil {
		t.Fatal(err)
	}
	outcome, err := b.simulate(t.Context(), oldBuild, log, false)
	if err != nil {
		t.Fatal(err)
	}

	if got, unblocked := len(outcome.log.Lines), len(log.Lines); got >= unblocked {
		t.Errorf("with %d blocks, the log has %d lines, want fewer than %d", len(outcome.blocks), got, unblocked)
	}
}

func TestDescribeHostUsesSingular(t *testing.T) {
	h := traffic.Host{Messages: []int{1, 2}, Logins: []int{3}}
	if got, want := describeHost(h), "legitimate, 2 messages, 1 login"; got != want {
		t.Errorf("describeHost(%+v) = %q, want %q", h, got, want)
	}
}
