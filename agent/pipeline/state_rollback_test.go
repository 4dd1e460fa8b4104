package pipeline_test

import (
	"math"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
)

// The releases 0.13.5, 0.9.0, 0.5.0, 0.3.0 and 0.1.0 wrote state-rolled-back.db in this order, from generated log lines
// of Postfix. It therefore has records of older formats beside newer ones. Release 0.13.5 then made
// state-upgraded-again.db from it, and read one more rejection of 198.18.10.1. The expected values are those of 0.13.5.
//
//	192.0.2.10   delivered four messages under 0.13.5, and 192.0.2.11 three under 0.1.0
//	192.0.2.26   is an own address, which 0.1.0 found on a DNSBL
//	198.18.1.1   was blocked by 0.13.5, like 198.18.1.2, which 0.9.0 unblocked, and 198.18.1.3, which 0.5.0 unblocked
//	198.18.2.1   delivered a message and tried three unknown recipients under 0.13.5
//	198.18.2.2   did the same, and tried more under 0.9.0; so did .3 under 0.5.0, .4 under 0.3.0 and .5 under 0.1.0
//	198.18.5.1   was blocked by 0.5.0, and so was 2001:db8:5::/64
//	198.18.9.1   was blocked by 0.9.0, which also gave 198.18.9.2 a score and an allowance
//	198.18.10.2  was blocked by 0.1.0, which also gave 198.18.10.1 a score

// timeOfRollback returns a time on the day on which the files were written.
func timeOfRollback(hour, minute, second int) time.Time {
	return time.Date(2027, 1, 5, hour, minute, second, 0, time.UTC)
}

// withRollbackConfig applies the settings with which the files were written.
func withRollbackConfig(o *wiring.Options) {
	o.Node = "vm"
	o.Config.DNS.OwnPrefixes = []netip.Prefix{
		netip.MustParsePrefix("192.0.2.25/32"),
		netip.MustParsePrefix("192.0.2.26/32"),
	}
	o.Config.DNS.Lists = []dnsbl.List{{Zone: "bl.example.net"}}
}

func TestLoadsStateAfterRollback(t *testing.T) {
	t.Parallel()
	for file, lastClient := range map[string]scoreRecord{
		"state-rolled-back.db.gz":    {Score: 40, Counts: map[string]uint32{"unknown_recipient": 4, "no_rdns": 1}},
		"state-upgraded-again.db.gz": {Score: 50, Counts: map[string]uint32{"unknown_recipient": 5, "no_rdns": 2}},
	} {
		t.Run(file, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				now := timeOfRollback(14, 53, 20)
				time.Sleep(time.Until(now))
				agent := openFixture(t, "testdata/"+file, withRollbackConfig)

				checkBlocksAfterRollback(t, agent, now)
				checkScoresAfterRollback(t, agent, now)
				checkScores(t, agent, now, map[string]scoreRecord{"198.18.10.1": lastClient})
				checkAllowancesAfterRollback(t, agent, now)
				checkTrialsAfterRollback(t, agent, now)
				checkReputationAfterRollback(t, agent)
			})
		})
	}
}

func checkBlocksAfterRollback(t *testing.T, agent *agenttest.Agent, now time.Time) {
	checkDrops(t, agent, now, map[string]bool{
		"198.18.1.1":    true,
		"198.18.1.2":    false,
		"198.18.1.3":    false,
		"198.18.5.1":    true,
		"2001:db8:5::1": true,
		"198.18.9.1":    true,
		"198.18.10.2":   true,
		"203.0.113.8":   true,
	})
}

func checkScoresAfterRollback(t *testing.T, agent *agenttest.Agent, now time.Time) {
	rejections := func(unknownRecipients, withoutPTR uint32) map[string]uint32 {
		return map[string]uint32{"unknown_recipient": unknownRecipients, "no_rdns": withoutPTR}
	}

	checkScores(t, agent, now, map[string]scoreRecord{
		"192.0.2.10": {Counts: map[string]uint32{"no_rdns": 1}, Accepted: 4},
		"192.0.2.11": {Score: 5, Counts: map[string]uint32{"no_rdns": 1}, Accepted: 3},
		"198.18.1.1": {Score: 82, Counts: rejections(16, 1), Accepted: 1},
		"198.18.1.2": {Accepted: 1},
		"198.18.2.1": {Score: 4, Counts: rejections(3, 1), Accepted: 1},
		"198.18.2.2": {Score: 16, Counts: rejections(5, 2), Accepted: 1},
		"198.18.2.3": {Score: 16, Counts: rejections(5, 2), Accepted: 1},
		"198.18.2.4": {Score: 1, Counts: rejections(5, 2), Accepted: 2},
		"198.18.2.5": {Score: 50, Counts: rejections(5, 1), Accepted: 1}, // the record of 0.1.0 is the newer one
		"198.18.5.1": {Score: 72, Counts: rejections(12, 1)},
		"198.18.9.2": {Score: 10, Counts: rejections(4, 1), Accepted: 1},
	})
}

func checkAllowancesAfterRollback(t *testing.T, agent *agenttest.Agent, now time.Time) {
	for addr, want := range map[string]float64{
		"198.18.1.1": 16,
		"198.18.1.2": 0, // the unblock has deleted it
		"198.18.2.1": 3,
		"198.18.2.2": 5,
		"198.18.9.2": 4,
	} {
		counts, _ := agent.Engine.AllowanceOf(netip.MustParseAddr(addr), now)
		if got := math.Round(counts.Guesses); got != want {
			t.Errorf("AllowanceOf(%s).Guesses = %v, want %v", addr, got, want)
		}
	}
}

func checkTrialsAfterRollback(t *testing.T, agent *agenttest.Agent, now time.Time) {
	// Only the IPv6 client has not connected since its block, so it has no record and must retry before its trial.
	type trial struct {
		Next      time.Time
		MustRetry bool
	}
	for addr, want := range map[string]trial{
		"198.18.1.1":    {Next: timeOfRollback(14, 2, 16)},
		"198.18.9.1":    {Next: timeOfRollback(14, 2, 24)},
		"198.18.5.1":    {Next: timeOfRollback(14, 2, 32)},
		"2001:db8:5::1": {Next: timeOfRollback(14, 2, 32), MustRetry: true},
	} {
		p, _ := agent.Engine.ProbationOf(netip.MustParseAddr(addr), now)
		got := trial{Next: p.Next, MustRetry: !p.RetryBy.IsZero()}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("trial of %s mismatch (-want +got):\n%s", addr, diff)
		}
	}
}

func checkReputationAfterRollback(t *testing.T, agent *agenttest.Agent) {
	report, err := agent.Reputation.Report(netip.Addr{}, 10)
	if err != nil {
		t.Fatalf("Reputation.Report: %v", err)
	}

	want := []control.OwnListing{{
		Address: netip.MustParseAddr("192.0.2.26"),
		List:    "bl.example.net",
		From:    timeOfRollback(13, 47, 46),
		Until:   timeOfRollback(14, 52, 55),
		Open:    true,
		Codes:   []netip.Addr{netip.MustParseAddr("127.0.0.2")},
	}}
	if diff := cmp.Diff(want, report.Listings, cmpopts.EquateComparable(netip.Addr{})); diff != "" {
		t.Errorf("listings mismatch (-want +got):\n%s", diff)
	}
}
