package main

import (
	"io"
	"net/netip"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
	"github.com/mxshield/mxshield/scripts/testenv"
)

func TestDifferenceSignRequiresTwoStandardErrors(t *testing.T) {
	for _, c := range []struct {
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
		if d := pairedDifference(c.old, c.new); d.sign() != c.sign {
			t.Errorf("pairedDifference(%v, %v) = %+v, want sign %d", c.old, c.new, d, c.sign)
		}
	}
}

func newBlock(prefix, scope string, from, until int) replayBlock {
	return replayBlock{Prefix: netip.MustParsePrefix(prefix), Scope: scope, At: logTime(from), Until: logTime(until)}
}

func TestMeasureCountsFalsePositivesAndMissedAttackers(t *testing.T) {
	a := netip.MustParsePrefix("198.18.0.1/32")
	server := traffic.Host{Prefix: a, Role: "k", Messages: []int{10, 20, 30, 40}}
	mailClient := traffic.Host{Prefix: a, Role: "k", Logins: []int{10, 20, 30}}
	attacker := traffic.Host{
		Prefix:   a,
		Role:     "k",
		Attacker: true,
		UsesMX:   true,
		Offences: []traffic.Offence{{At: 5, What: "trap"}, {At: 25, What: "trap"}, {At: 35, What: "trap"}},
	}
	login := traffic.Host{
		Prefix:   a,
		Role:     "k",
		Attacker: true,
		Offences: []traffic.Offence{{At: 5, What: "auth_failure"}, {At: 25, What: "auth_failure"}},
	}
	for _, c := range []struct {
		spec   string
		before traffic.Host
		after  traffic.Host // the host's activity with the block in force
		block  replayBlock
		want   stats
	}{
		{"delayed mail", server, traffic.Host{Prefix: a, Late: []traffic.Delay{{By: 300}, {By: 4 * 3600}, {By: 5 * 86400}}}, newBlock("198.18.0.1/32", "mx", 15, 35), stats{legitimateHosts: 1, falsePositives: 1, delayedMessages: [3]int{3, 2, 1}}},
		{"a network block applies to its hosts", server, server, newBlock("198.18.0.0/24", "mx", 35, 99), stats{legitimateHosts: 1, falsePositives: 1}},
		{"a block of another network does not apply", server, server, newBlock("198.18.1.0/24", "mx", 0, 99), stats{legitimateHosts: 1}},
		{"a port 25 block does not affect logins", mailClient, mailClient, newBlock("198.18.0.1/32", "mx", 0, 99), stats{legitimateHosts: 1}},
		{"a block of all ports affects logins", mailClient, traffic.Host{Prefix: a, Logins: []int{10, 30}}, newBlock("198.18.0.1/32", "all", 15, 25), stats{legitimateHosts: 1, falsePositives: 1, lostLogins: 1}},
		{"blocked at the second event", attacker, traffic.Host{Prefix: a, Offences: attacker.Offences[:2]}, newBlock("198.18.0.1/32", "mx", 25, 99), stats{attackers: 1, offences: 2, offencesBeforeBlock: []int{2}}},
		{"never blocked", attacker, attacker, newBlock("198.18.0.4/32", "mx", 0, 99), stats{attackers: 1, missedAttackers: 1, offences: 3, offencesBeforeBlock: []int{3}}},
		{"a port 25 block does not stop brute force", login, login, newBlock("198.18.0.1/32", "mx", 0, 99), stats{attackers: 1, missedAttackers: 1, offences: 2, offencesBeforeBlock: []int{2}}},
	} {
		var l traffic.Log
		l.Truth.Hosts = []traffic.Host{c.after}
		got := measureByRole([]traffic.Host{c.before}, &replayOutcome{blocks: []replayBlock{c.block}, log: &l}, 0, 0)["k"]
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", c.spec, got, c.want)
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
	for _, c := range []struct {
		spec  string
		new   stats
		worse bool
	}{
		{"the same", old, false},
		{"blocks more", stats{falsePositives: 2, missedAttackers: 1, offencesBeforeBlock: []int{5}}, true},
		{"misses more", stats{falsePositives: 1, missedAttackers: 2, offencesBeforeBlock: []int{5}}, true},
		{"loses mail", stats{falsePositives: 1, missedAttackers: 1, delayedMessages: [3]int{1, 1}, offencesBeforeBlock: []int{5}}, true},
		{"is slower", stats{falsePositives: 1, missedAttackers: 1, offencesBeforeBlock: []int{9}}, false},
		{"is better", stats{offencesBeforeBlock: []int{5}}, false},
	} {
		var k comparison
		for range 3 {
			k.statsByLog[0] = append(k.statsByLog[0], map[string]stats{"k": old})
			k.statsByLog[1] = append(k.statsByLog[1], map[string]stats{"k": c.new})
		}
		if got := k.report(io.Discard, false); len(got) > 0 != c.worse {
			t.Errorf("%s: unexpected list of regressions %q", c.spec, got)
		}
	}
}

func TestParseReplayOutputSkipsTotalsAndRejectsTruncatedJSON(t *testing.T) {
	got, err := parseReplayOutput(strings.NewReader(`{"prefix":"198.18.0.1/32","cause":"trap","scope":"mx","at":"2026-03-02T00:00:09Z","until":"2026-03-05T00:00:09Z","evidence":"e"}
{"lines":6,"blocks":1}`))
	if err != nil || len(got) != 1 || got[0].At != logTime(9) || got[0].Until.Sub(got[0].At) != 72*time.Hour {
		t.Errorf("%+v, %v", got, err)
	}
	if _, err := parseReplayOutput(strings.NewReader("{")); err == nil {
		t.Error("truncated JSON was parsed without an error")
	}
}

// This test builds the agent of the working tree. The agent must parse every offence that loggen records, and must
// score worse with a very low block threshold than with the default.
func TestAgentParsesAllOffencesAndLowThresholdFailsComparison(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	testenv.Require(t, testenv.Program("go"))
	ctx := t.Context()
	dir := t.TempDir()
	o := options{
		oldBuild:    filepath.Join("..", "..", ".."),
		newBuild:    filepath.Join(dir, "agent"),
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
	o.seedCount = 2
	c, err := b.compare(ctx, o, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	if len(c.report(io.Discard, false)) == 0 {
		t.Error("a block threshold of 20 was not reported as worse than a threshold of 100")
	}
	if _, err := resolveAgent(ctx, dir, "no-such-revision"); err == nil || !strings.Contains(err.Error(), "git revision") {
		t.Errorf("unknown revision: got error %v", err)
	}
}

func TestDescribeHostUsesSingular(t *testing.T) {
	h := traffic.Host{Messages: []int{1, 2}, Logins: []int{3}}
	if got, want := describeHost(h), "legitimate, 2 messages, 1 login"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
