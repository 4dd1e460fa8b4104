package pipeline_test

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// openStateOfRelease0140 opens a state file that the release wrote from generated log lines of Postfix, complaints and
// commands. The tests expect the values that its commands reported.
//
//	198.18.1.1   has the complaints of two users, and 198.18.3.1 has one
//	198.18.2.1   is blocked for unknown recipients, and so is 2001:db8:2::/64
//	198.18.5.1   has reverse DNS and an open session, so its 20 unknown recipients are held
//	203.0.113.8  is blocked manually on port 25
//	203.0.113.9  is allowlisted, and so are spf:firm1.example and host:firm2.example; host:firm3.example was removed
func openStateOfRelease0140(t *testing.T) *agenttest.Agent {
	t.Helper()
	time.Sleep(time.Until(time.Date(2027, 1, 8, 19, 3, 50, 0, time.UTC)))
	return openFixture(t, "testdata/state-0.14.0.db.gz", func(o *wiring.Options) { o.Node = "mx1" })
}

func TestLoadsStateOfRelease0140(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		agent := openStateOfRelease0140(t)
		now := time.Now()

		checkDrops(t, agent, now, map[string]bool{
			"198.18.1.1":    false,
			"198.18.2.1":    true,
			"2001:db8:2::7": true,
			"198.18.5.1":    false,
			"203.0.113.8":   true,
		})
		if t.Failed() {
			return
		}

		forGuesses := decideAddr(agent, "2001:db8:2::7", now)
		checkReason(t, &forGuesses, "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100")
		checkStoredEvidence(t, agent, "198.18.2.1", true)

		manual := decideAddr(agent, "203.0.113.8", now)
		wantEqual(t, "the scope of the manual block", manual.Scope, block.ScopeMX)
		wantEqual(t, "the reason of the manual block", manual.By.Reason, "sends spam")
		wantEqual(t, "the rule for 203.0.113.9", decideAddr(agent, "203.0.113.9", now).Rule, block.RuleManualAllow)
	})
}

func TestLoadsStateOfRelease0140WithComplaints(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		agent := openStateOfRelease0140(t)

		for addr, want := range map[string]uint32{"198.18.1.1": 2, "198.18.3.1": 1} {
			status, _ := agent.LookupScore(netip.MustParseAddr(addr), time.Now())
			wantEqual(t, "the complaints about "+addr, status.Evidence.Counts[maillog.Complaint], want)
		}

		// A withdrawal works only if the agent still knows who has complained.
		client := netip.MustParseAddr("198.18.1.1")
		withdrawal := control.Complaint{Reporter: "anna@example.org", Address: client, NotSpam: true}
		result, err := agent.ComplaintInbox.Complain(t.Context(), "root", withdrawal)
		must(t, err)
		wantEqual(t, "the users who still complain", result.Reporters, 1)
	})
}

func TestLoadsStateOfRelease0140WithEntriesByName(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		agent := openStateOfRelease0140(t)

		type entry struct {
			Origin, By, Reason string
			Until              time.Time
		}
		got := map[string]entry{}
		for _, e := range agent.DNSAllowlist.List() {
			got[e.Rule] = entry{e.Origin, e.By, e.Reason, e.Until.Truncate(time.Second)}
		}

		want := map[string]entry{
			"spf:firm1.example":  {Origin: "mx1", By: "root (uid 0)", Reason: "ticket 4711"},
			"host:firm2.example": {Origin: "mx1", By: "root (uid 0)", Until: time.Date(2027, 2, 7, 19, 3, 38, 0, time.UTC)},
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("DNS-based entries mismatch (-want +got):\n%s", diff)
		}

		// The resolver is unreachable, so these addresses come from the stored answers.
		agent.RefreshExemptions(t.Context(), wiring.KeepMyNetworks)
		for addr, want := range map[string]block.Rule{
			"198.19.192.2": block.RuleSender,
			"198.19.192.3": block.RuleSender,
			"198.19.192.4": block.RuleNone,
		} {
			wantEqual(t, "the rule for "+addr, decideAddr(agent, addr, time.Now()).Rule, want)
		}
	})
}

func TestLoadsStateOfRelease0140WithHeldRejections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		agent := openStateOfRelease0140(t)
		agenttest.Go(t, func(ctx context.Context) { agent.Pipeline.Run(ctx, nil, nil) })

		advance(10 * time.Second)
		checkDrops(t, agent, time.Now(), map[string]bool{"198.18.5.1": false})

		advance(6 * time.Minute)
		checkDrops(t, agent, time.Now(), map[string]bool{"198.18.5.1": true})
	})
}
