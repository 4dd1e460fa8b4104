package api

import (
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestProbationShowsLastAndNextTrial(t *testing.T) {
	now := time.Date(2026, 12, 28, 12, 0, 0, 0, time.UTC)
	next := now.Add(time.Hour)
	end := control.LocalTime(now)

	for _, tt := range []struct {
		outcome    trials.Outcome
		name, text string
		next       time.Time // zero if no further trial is announced
	}{
		{
			text: "From ", // there has been no trial yet
			next: next,
		},
		{
			outcome: trials.Running,
			name:    "running",
			text:    "It is let in until " + end,
		},
		{
			outcome: trials.Expired,
			name:    "expired",
			text:    "Its last trial timed out at " + end,
			next:    next,
		},
		{
			outcome: trials.Failed,
			name:    "failed",
			text:    "Its last trial failed at " + end + " (unknown recipients). From ",
			next:    next,
		},
		{
			outcome: trials.Passed,
			name:    "passed",
			text:    "It passed its last trial at " + end,
			next:    next,
		},
	} {
		var p engine.Probation
		p.Until = now.AddDate(0, 0, 1)
		p.Next = next
		p.Last = trials.Trial{Outcome: tt.outcome, End: now, Points: 50, Offence: maillog.UnknownRecipient}

		want := control.Probation{LastOutcome: tt.name, LastEnd: now, Next: tt.next}
		if got := probationFields(&p); *got != want {
			t.Errorf("probationFields with outcome %q = %+v, want %+v", tt.name, *got, want)
		}

		const inFlood = false
		text := describeTrials(&p, inFlood, now)
		if !strings.HasPrefix(text, tt.text) {
			t.Errorf("text = %q, want it to start with %q", text, tt.text)
		}
		if !tt.next.IsZero() && !strings.Contains(text, control.LocalTime(next)) {
			t.Errorf("text = %q, want the time of the next trial in it", text)
		}
	}
}

func TestProbationShowsDailyTrial(t *testing.T) {
	now := time.Date(2026, 12, 28, 12, 0, 0, 0, time.UTC)
	soon := now.Add(time.Hour)
	until := now.AddDate(0, 0, 1)
	failed := trials.Trial{Outcome: trials.Failed, End: now, Offence: maillog.UnknownRecipient}

	for want, status := range map[string]trials.Status{
		"is due at " + control.LocalTime(soon): {NextDaily: soon},
		"is due now":                           {NextDaily: now},
		"The block ends before":                {NextDaily: until},
		"for unknown recipients":               {NextDaily: soon, LastDaily: failed},
		"is running until " + control.LocalTime(soon): {
			NextDaily: until,
			LastDaily: trials.Trial{Outcome: trials.Running, End: soon},
		},
	} {
		p := engine.Probation{Block: trials.Block{Until: until}, Status: status}
		if got := describeTrialDetails(&p, now); !strings.Contains(got, want) {
			t.Errorf("text = %q, want %q in it", got, want)
		}
		if got := probationFields(&p); got.NextDaily != status.NextDaily || got.DailyEnd != status.LastDaily.End {
			t.Errorf("probationFields = %+v, want the times of %+v", *got, status)
		}
	}
}

func TestDeniedProbationNamesItsCause(t *testing.T) {
	for cause, want := range map[block.Cause]string{
		block.NoCause: "With `block.probation: known`",
		block.Trap:    "In a block for a spamtrap",
		block.DNSBL:   "In a block for a DNSBL listing",
	} {
		p := engine.Probation{Status: trials.Status{Ordinary: trials.Denied}, KnownOnlyCause: cause}
		if got := noTrialReason(&p); !strings.Contains(got, want) {
			t.Errorf("noTrialReason = %q, want %q in it", got, want)
		}
	}
}

func TestFirewallIsExplained(t *testing.T) {
	now := time.Date(2026, 12, 28, 12, 0, 0, 0, time.UTC)
	until := now.Add(48 * time.Hour)
	p := engine.Probation{FirewalledUntil: until}
	p.Until = until
	p.Next = now
	p.Ordinary = trials.Firewalled

	want := "no trial on port 25 until " + control.LocalTime(until)
	if got := describeFirewall(&p, false, now); !strings.Contains(got, want) || strings.Contains(got, "let in") {
		t.Errorf("describeFirewall = %q, want %q and no next trial", got, want)
	}
	if got := probationFields(&p); !got.FirewalledUntil.Equal(until) || !got.Next.IsZero() {
		t.Errorf("probationFields = %+v, want the end of the firewall and no next trial", got)
	}
}

func TestDailyTrialBeyondItsBudget(t *testing.T) {
	var p engine.Probation
	p.LastDaily = trials.Trial{Outcome: trials.Running, Points: 2102}

	const want = "It is let in now to deliver its queued mail. " +
		"The block ends after a delivered message and an hour without offences."
	if got := describeNextTrial(&p, false, time.Now()); got != want {
		t.Errorf("describeNextTrial = %q, want %q", got, want)
	}
}

func TestDeadlinesAndBudgetsAreDetails(t *testing.T) {
	now := time.Date(2026, 12, 28, 12, 0, 0, 0, time.UTC)
	earlier, soon := now.Add(-time.Hour), now.Add(time.Hour)
	at := control.LocalTime(soon)

	for _, tt := range []struct {
		status        trials.Status
		inFlood       bool
		text, details string
	}{
		{status: trials.Status{Next: earlier}, text: "A trial is due, so it is let in once more."},
		{status: trials.Status{Next: earlier}, inFlood: true, text: "After the current flood, it is let in once more."},
		{
			status:  trials.Status{Next: earlier, RetryBy: soon},
			text:    "A trial is due, so it is let in once more if it keeps retrying.",
			details: "Its next attempt counts as a retry until " + at + ".",
		},
		{
			status:  trials.Status{Next: soon, RetryBy: earlier},
			text:    "From " + at + ", it is let in once more if it keeps retrying.",
			details: "It must retry 3 to 90 minutes after its next attempt, or return after 20 hours.",
		},
		{
			status:  trials.Status{Trials: 2, Last: trials.Trial{Outcome: trials.Running, End: soon, Points: 20}},
			text:    "It is let in until " + at + ".",
			details: "It has had 2 trials so far. The latest trial has used 20 points of a budget of 50.",
		},
		{
			status:  trials.Status{Next: soon.Add(time.Hour), NextDaily: soon},
			text:    "From " + at + ", it is let in to deliver its queued mail.",
			details: "The daily trial for its queued mail is due at " + at + ".",
		},
	} {
		p := engine.Probation{Status: tt.status}
		p.Until = now.AddDate(0, 0, 1)

		if got := describeTrials(&p, tt.inFlood, now); !strings.HasPrefix(got, tt.text+" A delivered message") {
			t.Errorf("describeTrials = %q, want %q and what ends the block", got, tt.text)
		}
		if got := describeTrialDetails(&p, now); got != tt.details {
			t.Errorf("describeTrialDetails = %q, want %q", got, tt.details)
		}
	}
}
