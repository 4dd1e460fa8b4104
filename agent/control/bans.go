package control

import (
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// A fail2ban ban is stored as a manual block. Unlike an operator's block, it must not override an exemption, an
// allowlist entry or a grace period. mxshieldctl checks that before it sends a ban, and the agent checks it again for a
// ban that was queued while it was down.

// BanReasonPrefix is the start of the block reason of every fail2ban ban.
const BanReasonPrefix = "fail2ban "

// CheckBan returns an error if a ban of client must not cover w.Prefix.
func (w *Why) CheckBan(client string) error {
	inGracePeriod := slices.ContainsFunc(w.Entries, func(e block.Entry) bool {
		return e.Kind == block.Clear && !e.IsLift() && e.Until.After(w.Now)
	})

	decision := &w.Decision
	isExempt := decision.Never != nil && (!decision.Drop || decision.Never.Ports == 0)
	allow := w.loginAllow()

	switch {
	case isExempt:
		return hint.New("add the IP address to fail2ban's ignoreip",
			"%s was not banned because it is exempt from blocking (%s)", client, decision.Never.Rule)
	case allow != nil:
		return hint.New("run `mxshieldctl allow remove` to remove the allowlist entry",
			"%s was not banned because %s is allowlisted", client, ShortPrefix(allow.Prefix))
	case inGracePeriod:
		return hint.New("run `mxshieldctl why --long "+client+"` to see the unblock and its grace period",
			"%s was not banned because it was recently unblocked", client)
	case w.ExemptInside.IsValid():
		exempt := ShortPrefix(w.ExemptInside)
		return hint.New("run `mxshieldctl why --long "+exempt+"` to see the exemption or the unblock",
			"%s was not banned because the ban would cover %s, which is exempt or was recently unblocked",
			client, exempt)
	}
	return nil
}

// loginAllow returns the allowlist entry that keeps the login ports open to w.Prefix, or nil.
func (w *Why) loginAllow() *block.Entry {
	decision := &w.Decision
	switch {
	case decision.Rule == block.RuleManualAllow:
		return decision.By
	case decision.Rule == block.RuleManualBlock && decision.Scope == block.ScopeMX:
		return w.findActive(func(e *block.Entry) bool { return e.Kind == block.Allow })
	}
	return nil
}

// CheckBanKeepsMXBlock returns an error if a ban of w.Prefix on the given node would replace a manual block of the MX
// ports, which would then end with the ban.
func (w *Why) CheckBanKeepsMXBlock(client, node string) error {
	replaced := w.findActive(func(e *block.Entry) bool {
		isMXBlock := e.Kind == block.Block && e.Cause == block.Manual && e.Scope == block.ScopeMX
		return isMXBlock && e.Prefix == w.Prefix && e.Origin == node
	})
	if replaced == nil {
		return nil
	}

	prefix := ShortPrefix(w.Prefix)
	return hint.New("to replace it with a block of all ports, run `mxshieldctl block "+prefix+" --for DURATION`",
		"%s was not banned because the ban would replace the manual block of the MX ports for %s", client, prefix)
}

// findActive returns the first of w.Entries that matches, and is neither expired nor cancelled. It may return nil.
func (w *Why) findActive(matches func(*block.Entry) bool) *block.Entry {
	for i := range w.Entries {
		e := &w.Entries[i]
		isExpired := !e.Until.IsZero() && !e.Until.After(w.Now)
		if isExpired || !matches(e) {
			continue
		}
		if !slices.ContainsFunc(w.Entries, func(other block.Entry) bool { return other.Cancels(e) }) {
			return e
		}
	}
	return nil
}
