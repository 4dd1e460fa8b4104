package replay

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/loggen/traffic"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// replaySyntheticLog generates a synthetic log and replays it.
func replaySyntheticLog(t *testing.T, o traffic.Options) (*replay, *traffic.Log) {
	t.Helper()
	l, err := traffic.New(o)
	if err != nil {
		t.Fatal(err)
	}
	return replayLines(t, l.Lines), l
}

func replayLines(t *testing.T, lines []string) *replay {
	t.Helper()
	cfg := config.Default()
	cfg.Traps = new(maillog.Traps)
	for _, s := range traffic.Traps {
		if err := cfg.Traps.Add(s); err != nil {
			t.Fatal(err)
		}
	}
	r := newReplay(cfg, options{files: []string{"-"}}, strings.NewReader(strings.Join(lines, "\n")), io.Discard, io.Discard)
	r.firstEventAt = traffic.Start // avoid the limits that apply to a new installation
	if err := r.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	return r
}

// knownFalsePositives holds the legitimate host that scoring blocks in some of the logs of a long run. limitations.md
// describes these hosts.
var knownFalsePositives = map[string]string{
	"seed 9, 100000 lines":  "192.0.2.13/32",
	"seed 13, 20000 lines":  "192.0.2.11/32",
	"seed 15, 20000 lines":  "192.0.2.206/32",
	"seed 16, 20000 lines":  "192.0.2.206/32",
	"seed 16, 100000 lines": "192.0.2.206/32",
	"seed 18, 20000 lines":  "192.0.2.11/32",
}

// TestSyntheticTrafficBlocksOnlyAttackers replays a day with many kinds of attackers and suspicious but legitimate
// hosts. At least 98% of the attackers must be blocked, and no legitimate host except the knownFalsePositives.
func TestSyntheticTrafficBlocksOnlyAttackers(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	seeds := uint64(3)
	if testenv.Long.IsMet() {
		seeds = 20
	}
	for seed := range seeds {
		sizes := []int{20_000, 100_000}
		if seed == 0 {
			sizes = append(sizes, 250_000)
		}
		for _, lines := range sizes {
			name := fmt.Sprintf("seed %d, %d lines", seed, lines)
			t.Run(name, func(t *testing.T) {
				r, l := replaySyntheticLog(t, traffic.Options{Seed: seed, Lines: lines})
				attackers := 0
				found := 0
				roles := map[string]int{}
				for _, h := range l.Truth.Hosts {
					var by *simulatedBlock
					for p, b := range r.blockByPrefix {
						if p.Overlaps(h.Prefix) {
							by = b
						}
					}
					roles[h.Role]++
					if h.Attacker {
						attackers++
						if by != nil {
							found++
						} else {
							t.Logf("attacker not blocked: %s, %s", h.Prefix, h.Role)
						}
					} else if h.Prefix.String() == knownFalsePositives[name] {
						if by == nil {
							t.Errorf("%s is no longer blocked; remove it from knownFalsePositives", h.Prefix)
						}
					} else if by != nil {
						t.Errorf("legitimate host blocked at %s: %s, %s: %s: %s", by.BlockedAt, h.Prefix, h.Role, by.Cause, by.Evidence)
					}
				}
				if found*100 < attackers*98 {
					t.Errorf("only %d of %d attackers blocked", found, attackers)
				}
				noticeCounts := map[string]int{}
				for _, n := range r.notices {
					key, who, _ := strings.Cut(n.Key, " ")
					noticeCounts[key]++
					if key == "share" && !slices.Contains(sharedAddrs, who) || key != "share" && key != "stray" {
						t.Errorf("unexpected notice %+v", n)
					}
				}
				if noticeCounts["share"] < len(sharedAddrs)/2 || noticeCounts["stray"] != 1 {
					t.Errorf("got notices %+v, want most of %v and one for a domain that has moved away", r.notices, sharedAddrs)
				}
				wide := map[netip.Prefix]bool{}
				for p := range r.blockByPrefix {
					if p.Bits() < 32 || p.Addr().Is6() && p.Bits() < 64 {
						wide[p] = true
					}
				}
				for _, p := range []string{"198.18.253.0/24", "198.18.254.0/24", "198.18.255.0/24", "2001:db8:5::/48", "2001:db8:31::/48", "2001:db8:32:1100::/56"} {
					if !wide[netip.MustParsePrefix(p)] {
						t.Errorf("%s is not blocked as a whole: %v", p, wide)
					}
				}
				if legitimate := len(roles) - countAttackerRoles(l); legitimate < 80 {
					t.Errorf("only %d legitimate roles, want at least 80", legitimate)
				}
				t.Logf("%d lines, %d hosts of %d roles; %d of %d attackers found by %d blocks", len(l.Lines), len(l.Truth.Hosts), len(roles), found, attackers, len(r.blocks))
			})
		}
	}
}

// sharedAddrs are addresses that attackers share with many legitimate users. They must be exempted with a notice.
var sharedAddrs = []string{
	"2001:db8:600d:1::/64", "2001:db8:600d:3::/64",
	"192.0.2.7/32", "203.0.113.40/32", "203.0.113.41/32", "203.0.113.42/32", "203.0.113.43/32",
}

func countAttackerRoles(l *traffic.Log) int {
	roles := map[string]bool{}
	for _, h := range l.Truth.Hosts {
		if h.Attacker {
			roles[h.Role] = true
		}
	}
	return len(roles)
}

// TestDetectionToleratesClockJumps sets the log's clock one day ahead for five minutes, and later one day back for five
// minutes. Only the offences in those minutes may be affected.
func TestDetectionToleratesClockJumps(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped: long")
	}
	l, err := traffic.New(traffic.Options{Seed: 5, Lines: 20_000})
	if err != nil {
		t.Fatal(err)
	}
	const timestamp = "2006-01-02T15:04:05.000000-07:00"
	wrong := 0
	lines := slices.Clone(l.Lines)
	for i, s := range lines {
		at, err := time.Parse(timestamp, s[:len(timestamp)])
		if err != nil {
			t.Fatal(err)
		}
		switch d := at.Sub(traffic.Start); {
		case d > 6*time.Hour && d < 6*time.Hour+5*time.Minute:
			lines[i] = at.Add(24*time.Hour).Format(timestamp) + s[len(timestamp):]
			wrong++
		case d > 12*time.Hour && d < 12*time.Hour+5*time.Minute:
			lines[i] = at.Add(-24*time.Hour).Format(timestamp) + s[len(timestamp):]
			wrong++
		}
	}
	r := replayLines(t, lines)
	missed, attackers := 0, 0
	for _, h := range l.Truth.Hosts {
		found := false
		for p, b := range r.blockByPrefix {
			if p.Overlaps(h.Prefix) {
				found = true
				if !h.Attacker {
					t.Errorf("legitimate host blocked at %s: %s, %s: %s: %s", b.BlockedAt, h.Prefix, h.Role, b.Cause, b.Evidence)
				}
			}
		}
		if h.Attacker {
			attackers++
			if !found {
				missed++
			}
		}
	}
	t.Logf("%d lines with a wrong timestamp, %d of %d attackers missed", wrong, missed, attackers)
	if wrong < 200 || missed > 12 {
		t.Errorf("%d attackers missed", missed)
	}
}

// TestLoadBalancerIsNotBlocked checks that a log with a single client address produces a notice instead of a block.
func TestLoadBalancerIsNotBlocked(t *testing.T) {
	for seed := range uint64(3) {
		r, l := replaySyntheticLog(t, traffic.Options{Seed: seed, Lines: 20_000, Balancer: true})
		if len(r.blocks) != 0 || len(r.notices) != 1 || !strings.Contains(r.notices[0].Text, "load balancer") || len(l.Truth.Hosts) != 1 {
			t.Errorf("seed %d: %d blocks, notices %+v", seed, len(r.blocks), r.notices)
		}
	}
}
