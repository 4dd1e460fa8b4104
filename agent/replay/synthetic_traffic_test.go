package replay

import (
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/loggen/traffic"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// replaySyntheticLog generates a synthetic log and replays it.
func replaySyntheticLog(t *testing.T, o traffic.Options) (*replay, *traffic.Log) {
	t.Helper()
	log, err := traffic.New(o)
	if err != nil {
		t.Fatal(err)
	}
	return replayLines(t, log.Lines), log
}

// replayLines replays lines on an established installation with the spamtraps of package traffic.
func replayLines(t *testing.T, lines []string) *replay {
	t.Helper()
	cfg := config.Default()
	cfg.Traps = new(maillog.Traps)
	for _, s := range traffic.Traps {
		if err := cfg.Traps.Add(s); err != nil {
			t.Fatal(err)
		}
	}

	stdin := strings.NewReader(strings.Join(lines, "\n"))
	r := newReplay(cfg, options{files: []string{"-"}}, stdin, io.Discard, io.Discard)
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
				r, log := replaySyntheticLog(t, traffic.Options{Seed: seed, Lines: lines})
				checkRoles(t, log)
				checkBlockedHosts(t, r, log, knownFalsePositives[name])
				checkBlockedNetworks(t, r)
				checkNotices(t, r)
			})
		}
	}
}

// overlappingBlock returns a block that overlaps p, or nil.
func overlappingBlock(r *replay, p netip.Prefix) *simulatedBlock {
	for _, b := range r.blocks {
		if b.Prefix.Overlaps(p) {
			return b
		}
	}
	return nil
}

func hasBlockOf(r *replay, prefix string) bool {
	return slices.ContainsFunc(r.blocks, func(b *simulatedBlock) bool { return b.Prefix.String() == prefix })
}

// checkRoles checks that the log has a wide variety of legitimate hosts.
func checkRoles(t *testing.T, log *traffic.Log) {
	isAttackerRole := map[string]bool{}
	for _, h := range log.Truth.Hosts {
		isAttackerRole[h.Role] = isAttackerRole[h.Role] || h.Attacker
	}

	maps.DeleteFunc(isAttackerRole, func(_ string, isAttacker bool) bool { return isAttacker })
	if legitimate := len(isAttackerRole); legitimate < 80 {
		t.Errorf("the log has %d legitimate roles, want at least 80", legitimate)
	}
}

// checkBlockedHosts checks that 98% of the attackers are blocked, and no other host except falsePositive.
func checkBlockedHosts(t *testing.T, r *replay, log *traffic.Log, falsePositive string) {
	var attackers, found int
	for _, h := range log.Truth.Hosts {
		b := overlappingBlock(r, h.Prefix)
		switch {
		case h.Attacker:
			attackers++
			if b != nil {
				found++
			} else {
				t.Logf("attacker not blocked: %s, %s", h.Prefix, h.Role)
			}
		case h.Prefix.String() == falsePositive:
			if b == nil {
				t.Errorf("%s is no longer blocked; remove it from knownFalsePositives", h.Prefix)
			}
		case b != nil:
			t.Errorf("legitimate host %s (%s) blocked at %s for %s", h.Prefix, h.Role, b.BlockedAt, b.Evidence)
		}
	}

	t.Logf("%d lines, %d hosts; %d of %d attackers found by %d blocks",
		len(log.Lines), len(log.Truth.Hosts), found, attackers, len(r.blocks))
	if found*100 < attackers*98 {
		t.Errorf("%d of %d attackers are blocked, want at least 98%%", found, attackers)
	}
}

// checkBlockedNetworks checks the blocks of the networks from which package traffic lets many hosts attack.
func checkBlockedNetworks(t *testing.T, r *replay) {
	for _, network := range []string{
		"198.18.253.0/24", "198.18.254.0/24", "198.18.255.0/24",
		"2001:db8:5::/48", "2001:db8:31::/48", "2001:db8:32:1100::/56",
	} {
		if !hasBlockOf(r, network) {
			t.Errorf("%s has no block, want it blocked as a whole", network)
		}
	}
}

// checkNotices checks that the replay has noticed at least half of sharedAddrs, and the one domain that has moved away,
// whose mail is stray. Only a shared address may pass for a gateway.
func checkNotices(t *testing.T, r *replay) {
	var shared, stray int
	for _, notice := range r.notices {
		kind, subject, _ := strings.Cut(notice.Key, " ")
		switch {
		case kind == "share" && slices.Contains(sharedAddrs, subject):
			shared++
		case kind == "gateway" && slices.Contains(sharedAddrs, subject):
		case kind == "stray":
			stray++
		default:
			t.Errorf("unexpected notice %+v", notice)
		}
	}

	if want := len(sharedAddrs) / 2; shared < want {
		t.Errorf("got %d notices about shared addresses, want at least %d: %+v", shared, want, r.notices)
	}
	if stray != 1 {
		t.Errorf("got %d notices about stray mail, want 1: %+v", stray, r.notices)
	}
}

// sharedAddrs are addresses that attackers share with many legitimate users. They must be exempted with a notice.
var sharedAddrs = []string{
	"2001:db8:600d:1::/64", "2001:db8:600d:3::/64",
	"192.0.2.7/32", "203.0.113.40/32", "203.0.113.41/32", "203.0.113.42/32", "203.0.113.43/32",
}

// shiftTimestamps adds shift to the timestamps in the five minutes after from, and returns the number of changed lines.
func shiftTimestamps(t *testing.T, lines []string, from time.Time, shift time.Duration) (shifted int) {
	t.Helper()
	const layout = "2006-01-02T15:04:05.000000-07:00"
	until := from.Add(5 * time.Minute)

	for i, line := range lines {
		timestamp, rest := line[:len(layout)], line[len(layout):]
		at, err := time.Parse(layout, timestamp)
		if err != nil {
			t.Fatal(err)
		}
		if at.After(from) && at.Before(until) {
			lines[i] = at.Add(shift).Format(layout) + rest
			shifted++
		}
	}
	return shifted
}

// TestDetectionToleratesClockJumps sets the log's clock one day ahead for five minutes, and later one day back for five
// minutes. Only the offences in those minutes may be affected.
func TestDetectionToleratesClockJumps(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	log, err := traffic.New(traffic.Options{Seed: 5, Lines: 20_000})
	if err != nil {
		t.Fatal(err)
	}

	lines := slices.Clone(log.Lines)
	shifted := shiftTimestamps(t, lines, traffic.Start.Add(6*time.Hour), 24*time.Hour)
	shifted += shiftTimestamps(t, lines, traffic.Start.Add(12*time.Hour), -24*time.Hour)

	r := replayLines(t, lines)
	var missed, attackers int
	for _, h := range log.Truth.Hosts {
		b := overlappingBlock(r, h.Prefix)
		if h.Attacker {
			attackers++
			if b == nil {
				missed++
			}
		} else if b != nil {
			t.Errorf("legitimate host %s (%s) blocked at %s for %s", h.Prefix, h.Role, b.BlockedAt, b.Evidence)
		}
	}

	t.Logf("%d lines with a wrong timestamp, %d of %d attackers missed", shifted, missed, attackers)
	if shifted < 200 {
		t.Errorf("%d lines have a wrong timestamp, want at least 200", shifted)
	}
	if missed > 12 {
		t.Errorf("%d attackers are not blocked, want at most 12", missed)
	}
}

// TestLoadBalancerIsNotBlocked checks that a log with a single client address produces a notice instead of a block.
func TestLoadBalancerIsNotBlocked(t *testing.T) {
	for seed := range uint64(3) {
		r, log := replaySyntheticLog(t, traffic.Options{Seed: seed, Lines: 20_000, Balancer: true})
		if n := len(log.Truth.Hosts); n != 1 {
			t.Fatalf("seed %d: the log has %d hosts, want only the load balancer", seed, n)
		}

		if len(r.blocks) != 0 {
			t.Errorf("seed %d: got %d blocks, want none", seed, len(r.blocks))
		}
		if len(r.notices) != 1 || !strings.Contains(r.notices[0].Text, "load balancer") {
			t.Errorf("seed %d: got the notices %+v, want one about a load balancer", seed, r.notices)
		}
	}
}
