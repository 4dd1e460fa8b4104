package control

import "github.com/mxshield/mxshield/agent/block"

// OperatorEntry returns the manual block, allowlist entry or unblock that decides whether the prefix is blocked. It
// returns nil if no operator has made the decision.
func (w *Why) OperatorEntry() *block.Entry {
	switch d := &w.Decision; {
	case d.Rule == block.RuleManualBlock, d.Rule == block.RuleManualAllow:
		return d.By
	case d.Rule == block.RuleCleared && d.Clear != nil && d.Clear.IsByOperator():
		return d.Clear
	case d.Rule == block.RuleNone:
		return w.unblockInGracePeriod()
	}
	return nil
}

// unblockInGracePeriod returns the newest unblock by an operator whose grace period lasts, or nil. Such an unblock
// applies even if there is no block that it cancels.
func (w *Why) unblockInGracePeriod() (newest *block.Entry) {
	for i := range w.Entries {
		e := &w.Entries[i]
		applies := e.Kind == block.Clear && e.IsByOperator() && e.Until.After(w.Now) && w.IgnoreReason(e) == ""
		if applies && (newest == nil || e.Stamp > newest.Stamp) {
			newest = e
		}
	}
	return newest
}
