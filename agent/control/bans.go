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

	switch decision := &w.Decision; {
	case decision.Never != nil && decision.Rule != block.RuleBlock:
		return hint.New("add the IP address to fail2ban's ignoreip",
			"%s was not banned because it is exempt from blocking (%s)", client, decision.Never.Rule)
	case decision.Rule == block.RuleManualAllow:
		return hint.New("run `mxshieldctl allow remove` to remove the allowlist entry",
			"%s was not banned because %s is allowlisted", client, ShortPrefix(decision.By.Prefix))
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
