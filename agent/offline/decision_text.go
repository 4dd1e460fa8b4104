package offline

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// describeDecision returns the decision in w as a sentence.
func describeDecision(w *control.Why, now time.Time) string {
	d := &w.Decision
	subject := control.ShortPrefix(w.Prefix)
	switch {
	case d.Drop && d.By.Origin == kernelOrigin && w.PassReason != "":
		return fmt.Sprintf("%s would be BLOCKED: %s", subject, d.By.Reason)
	case d.Drop && d.By.Origin == kernelOrigin:
		return fmt.Sprintf("%s is BLOCKED: %s", subject, d.By.Reason)
	case d.Drop:
		return w.DescribeBlock(now)
	case d.Unenforced != "":
		return fmt.Sprintf("%s is not blocked at the moment: the state file has a block of %s from %s, but the eBPF filter does not. The agent will enforce it at its next start, unless the config allowlists the IP address",
			subject, control.ShortPrefix(d.By.Prefix), control.FormatClock(d.By.Since, now))
	case d.Rule == block.RuleManualAllow:
		return fmt.Sprintf("%s is not blocked: %s has been allowlisted since %s", subject, d.By.Prefix, control.FormatClock(d.By.Since, now))
	case d.Rule == block.RuleCleared && d.Clear.IsDelisting():
		return subject + " is not blocked: its block was lifted " + control.DescribeLift(d.Clear, now)
	case d.Rule == block.RuleCleared:
		return fmt.Sprintf("%s is not blocked: it was unblocked at %s", subject, control.FormatClock(d.Clear.Since, now))
	}
	return subject + " is not blocked"
}
