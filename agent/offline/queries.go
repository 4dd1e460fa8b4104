package offline

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/evidence"
)

// List returns the block table entries that match q, with their reasons and drop counts.
func (a *Agent) List(q block.Query) control.List {
	rows, total := a.table.List(q, a.now())

	// Load the block reasons once, because List is called for each page. On error, list the blocks without them.
	if a.reasons == nil && a.state != nil {
		a.reasons = map[netip.Prefix]string{}
		_ = a.state.Evidence(func(p netip.Prefix, data []byte) { a.reasons[p] = decodeEvidence(data).Reason })
	}

	entries := make([]control.Listed, len(rows))
	for i, row := range rows {
		if grounds := evidence.Explain(&row.Entry, row.Prefix.Addr()); grounds != nil {
			row.Reason = grounds.Reason
		} else if row.Reason == "" && row.Automatic() && row.Origin == a.node {
			row.Reason = a.reasons[row.Prefix]
		}
		rule, _ := a.kernel.lookup(row.Prefix)
		entries[i] = control.Listed{Listed: row, Drops: rule.Drops}
	}
	return control.List{Entries: entries, Total: total}
}

// decodeEvidence returns empty evidence if b is corrupt, so that the block is still shown.
func decodeEvidence(b []byte) *control.Evidence {
	return cmp.Or(evidence.Decode(b), new(control.Evidence))
}

// Why explains whether p is blocked, with the evidence and audit history from the state file.
func (a *Agent) Why(p netip.Prefix) (control.Why, error) {
	now := a.now()
	w := control.Why{Prefix: p, Now: now.UTC(), Decision: a.table.Decide(p, now), Entries: a.table.CoveringEntries(p)}
	if a.state != nil {
		a.addEvidenceAndHistory(&w)
	}

	// A saved block counts only if the kernel enforces it.
	d := &w.Decision
	if d.Drop && d.By != nil {
		rule, isEnforced := a.kernel.lookupUnexpired(d.By.Prefix, now)
		w.Drops = rule.Drops
		if !isEnforced {
			d.Drop = false
			d.Unenforced = errNotEnforced.Error()
		}
	}
	if d.Drop {
		w.PassReason = a.passReason()
		w.Unblock = "run `mxshieldctl unblock " + control.ShortPrefix(p) + "` to end the block immediately; " +
			"the agent records the change at its next start"
	}

	w.Words = describeDecision(&w, now)
	if w.PassReason != "" {
		w.Words += "; " + w.PassReason
		w.Warnings = append(w.Warnings, w.PassReason)
	}
	return w, nil
}

// passReason explains why the packets of blocked clients pass. It returns "" unless filtering is switched off.
func (a *Agent) passReason() string {
	marker, _ := control.ReadMarker(a.stateDir) // nil on error
	return control.PassReason(marker != nil, false)
}

// addEvidenceAndHistory adds the evidence and the audit history from the state file to w.
func (a *Agent) addEvidenceAndHistory(w *control.Why) {
	if by := w.Decision.By; by != nil {
		w.Grounds = evidence.Explain(by, w.Prefix.Addr())

		// The state file has evidence only for the blocks that this node made because of a score.
		if by.Automatic() && by.Origin == a.node && by.List == 0 {
			_ = a.state.Evidence(func(p netip.Prefix, data []byte) {
				if p == by.Prefix {
					w.Evidence = decodeEvidence(data)
				}
			})
		}
	}

	const maxRecords = 20
	history, err := a.state.History(w.Prefix, maxRecords)
	if err != nil {
		w.Warnings = append(w.Warnings, "the block history may be incomplete: "+err.Error())
	}
	w.History = history
}

// describeDecision returns the decision in w as a sentence.
func describeDecision(w *control.Why, now time.Time) string {
	d := &w.Decision
	subject := control.ShortPrefix(w.Prefix)

	switch {
	case d.Drop && d.By.Origin == kernelOrigin && w.PassReason != "":
		return subject + " would be BLOCKED: " + d.By.Reason
	case d.Drop && d.By.Origin == kernelOrigin:
		return subject + " is BLOCKED: " + d.By.Reason
	case d.Drop:
		return w.DescribeBlock(now)
	case d.Unenforced != "":
		return fmt.Sprintf("%s is not blocked at the moment: the state file has a block of %s from %s, "+
			"but the eBPF filter does not. The agent will enforce it at its next start, "+
			"unless the config allowlists the IP address",
			subject, control.ShortPrefix(d.By.Prefix), control.FormatClock(d.By.Since, now))
	case d.Rule == block.RuleManualAllow:
		return fmt.Sprintf("%s is not blocked: %s has been allowlisted since %s",
			subject, d.By.Prefix, control.FormatClock(d.By.Since, now))
	case d.Rule == block.RuleCleared && d.Clear.IsDelisting():
		return subject + " is not blocked: its block was lifted " + control.DescribeLift(d.Clear, now)
	case d.Rule == block.RuleCleared:
		return subject + " is not blocked: it was unblocked at " + control.FormatClock(d.Clear.Since, now)
	}
	return subject + " is not blocked"
}
