package main

import (
	"io"
	"net/netip"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

func TestDifference(t *testing.T) {
	for _, c := range []struct {
		old, new []float64
		sign     int
	}{
		{[]float64{5, 5, 5}, []float64{5, 5, 5}, 0},
		{[]float64{5, 5, 5}, []float64{6, 6, 6}, 1},
		{[]float64{5, 9, 2}, []float64{1, 4, 0}, -1},
		{[]float64{0, 0, 0, 0}, []float64{1, 0, 0, 0}, 0},     // one log of four: one standard error
		{[]float64{10, 0, 10, 0}, []float64{0, 10, 0, 12}, 0}, // it sways
		{[]float64{1}, []float64{100}, 0},                     // one log says nothing about the next one
	} {
		if d := differenceOf(c.old, c.new); d.sign() != c.sign {
			t.Errorf("%v, %v: %+v, want sign %d", c.old, c.new, d, c.sign)
		}
	}
}

func block(prefix, scope string, from, until int) blocked {
	return blocked{Prefix: netip.MustParsePrefix(prefix), Scope: scope, At: moment(from), Until: moment(until)}
}

func TestMeasure(t *testing.T) {
	a := netip.MustParsePrefix("198.18.0.1/32")
	server := traffic.Host{Prefix: a, Role: "k", Messages: []int{10, 20, 30, 40}}
	people := traffic.Host{Prefix: a, Role: "k", Logins: []int{10, 20, 30}}
	guesser := traffic.Host{Prefix: a, Role: "k", Attacker: true, UsesMX: true, Offences: []traffic.Offence{{At: 5, What: "trap"}, {At: 25, What: "trap"}, {At: 35, What: "trap"}}}
	login := traffic.Host{Prefix: a, Role: "k", Attacker: true, Offences: []traffic.Offence{{At: 5, What: "auth_failure"}, {At: 25, What: "auth_failure"}}}
	for _, c := range []struct {
		what   string
		before traffic.Host
		after  traffic.Host // behind the block
		block  blocked
		want   figures
	}{
		{"late mail", server, traffic.Host{Prefix: a, Late: []traffic.Late{{By: 300}, {By: 4 * 3600}, {By: 5 * 86400}}}, block("198.18.0.1/32", "mx", 15, 35), figures{honest: 1, blocked: 1, late: [3]int{3, 2, 1}}},
		{"a network's block holds for its hosts", server, server, block("198.18.0.0/24", "mx", 35, 99), figures{honest: 1, blocked: 1}},
		{"somebody else's does not", server, server, block("198.18.1.0/24", "mx", 0, 99), figures{honest: 1}},
		{"port 25 is nothing to who logs in", people, people, block("198.18.0.1/32", "mx", 0, 99), figures{honest: 1}},
		{"all ports are", people, traffic.Host{Prefix: a, Logins: []int{10, 30}}, block("198.18.0.1/32", "all", 15, 25), figures{honest: 1, blocked: 1, logins: 1}},
		{"found at the second offence", guesser, traffic.Host{Prefix: a, Offences: guesser.Offences[:2]}, block("198.18.0.1/32", "mx", 25, 99), figures{attackers: 1, came: 2, let: []int{2}}},
		{"never found", guesser, guesser, block("198.18.0.4/32", "mx", 0, 99), figures{attackers: 1, missed: 1, came: 3, let: []int{3}}},
		{"port 25 does not stop a password guesser", login, login, block("198.18.0.1/32", "mx", 0, 99), figures{attackers: 1, missed: 1, came: 2, let: []int{2}}},
	} {
		var l traffic.Log
		l.Truth.Hosts = []traffic.Host{c.after}
		got := measure([]traffic.Host{c.before}, &outcome{[]blocked{c.block}, &l}, 0)["k"]
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %+v, want %+v", c.what, got, c.want)
		}
	}
}

// TestReport: a build fails that blocks one more honest host in each log, or misses more attackers; not one that is only slower.
func TestReport(t *testing.T) {
	old := figures{honest: 10, attackers: 10, blocked: 1, missed: 1, let: []int{5}}
	for _, c := range []struct {
		what  string
		new   figures
		worse bool
	}{
		{"the same", old, false},
		{"blocks more", figures{blocked: 2, missed: 1, let: []int{5}}, true},
		{"misses more", figures{blocked: 1, missed: 2, let: []int{5}}, true},
		{"loses mail", figures{blocked: 1, missed: 1, late: [3]int{1, 1}, let: []int{5}}, true},
		{"is slower", figures{blocked: 1, missed: 1, let: []int{9}}, false},
		{"is better", figures{let: []int{5}}, false},
	} {
		var k comparison
		for range 3 {
			k.logs[0] = append(k.logs[0], map[string]figures{"k": old})
			k.logs[1] = append(k.logs[1], map[string]figures{"k": c.new})
		}
		if got := k.report(io.Discard, false); len(got) > 0 != c.worse {
			t.Errorf("%s: worse in %q", c.what, got)
		}
	}
}

func TestParse(t *testing.T) {
	got, err := parse(strings.NewReader(`{"prefix":"198.18.0.1/32","cause":"trap","scope":"mx","at":"2026-03-02T00:00:09Z","until":"2026-03-05T00:00:09Z","evidence":"e"}
{"lines":6,"blocks":1}`))
	if err != nil || len(got) != 1 || got[0].At != moment(9) || got[0].Until.Sub(got[0].At) != 72*time.Hour {
		t.Errorf("%+v, %v", got, err)
	}
	if _, err := parse(strings.NewReader("{")); err == nil {
		t.Error("half an object is read")
	}
}

// TestAgents builds this tree's agent. It must read every offence that loggen says it has written, and lose against itself with a config
// that blocks at a few points.
func TestAgents(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped: builds the agent")
	}
	if _, err := exec.LookPath("go"); err != nil {
		t.Skip("skipped: ", err)
	}
	ctx, dir := t.Context(), t.TempDir()
	o := options{old: filepath.Join("..", "..", ".."), new: filepath.Join(dir, "agent"), with: "block: {threshold: 20}", days: 1}
	b, err := build(ctx, dir, o)
	if err != nil {
		t.Fatal(err)
	}
	o.seed = 1 // a site that refuses recipients at once; of what bounces later the log does not tell all
	b.readsAll(t, o)
	o.seeds = 2
	c, err := b.compare(ctx, o, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	if len(c.report(io.Discard, false)) == 0 {
		t.Error("a build that blocks at 20 points is not worse than one that blocks at 100")
	}
	if _, err := agent(ctx, dir, "no-such-revision"); err == nil || !strings.Contains(err.Error(), "neither") {
		t.Errorf("no such revision: %v", err)
	}
}
