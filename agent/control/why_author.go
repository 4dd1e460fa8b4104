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
	}
	return nil
}
