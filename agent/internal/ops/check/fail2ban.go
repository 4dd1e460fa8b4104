package check

import (
	"context"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/ops/replay"
)

// checkFail2ban lists the active fail2ban jails for mail ports, because the `why` and `unblock` commands do not cover
// their bans.
func (c *checker) checkFail2ban(ctx context.Context) {
	out, err := privsep.Output(ctx, "fail2ban-client", "status")
	if err != nil {
		return
	}
	if jails := mailJails(out); len(jails) > 0 {
		c.printLine("fail2ban", "note: active mail jails: %s; `why` and `unblock` do not cover their bans "+
			"unless their banaction is mxshield (see `mxshieldctl manual fail2ban`)", strings.Join(jails, ", "))
	}
}

// mailJails returns the mail-related jails in the output of `fail2ban-client status`.
func mailJails(status string) []string {
	_, list, _ := strings.Cut(status, "Jail list:")
	jails := strings.Fields(strings.ReplaceAll(list, ",", " "))

	// recidive also bans the attackers of SSH and other services, so it must stay enabled.
	return slices.DeleteFunc(jails, func(jail string) bool {
		return strings.Contains(strings.ToLower(jail), "recidive") || !replay.IsMailJail(jail)
	})
}
