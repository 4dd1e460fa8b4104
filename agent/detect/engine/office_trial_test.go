package engine

import (
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestMessageLiftsBruteForceBlockOnlyIfSubmissionPortsAreExempt(t *testing.T) {
	for _, isExempt := range []bool{true, false} {
		f := newTrialFixture(t, noHistory, maillog.AuthFailure)
		if isExempt {
			rule := block.Never{Prefix: prefix(client + "/32"), Rule: "users", Sender: true}
			rule.Ports = block.ScopeSubmission
			if err := f.opts.Table.SetNever([]block.Never{rule}, f.now); err != nil {
				t.Fatal(err)
			}
		}

		f.connect(client, 1)
		f.logEvent(maillog.Delivered, client)
		if got := f.isBlocked(client); got == isExempt {
			t.Errorf("exempt: %t; blocked after a message in a trial: %t, want %t", isExempt, got, !isExempt)
		}
	}
}
