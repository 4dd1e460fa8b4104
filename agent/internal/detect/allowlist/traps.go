package allowlist

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A domain whose mail we accept cannot be a trap, because everybody who writes to it would be blocked. `check` refuses such a
// config. The agent ignores that trap and warns, because the domain may have become ours after the check.

const TrapHint = "name single recipients that nobody has (honeypot@%[1]s), or take the domain out of Postfix's and own_domains if it has no mailboxes"

func OwnTrap(domain string) string {
	return fmt.Sprintf("traps: mail for %s is ours, so that everybody who writes there would be blocked", domain)
}

// SoundTraps returns the traps of a config without our own domains. It also returns the domains that it left out.
func SoundTraps(cfg *config.Config) (traps *maillog.Traps, ours []string, err error) {
	if !cfg.Traps.Domains() {
		return cfg.Traps, nil, nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	domains, _, err := Domains(ctx, cfg.OwnDomains)
	traps, ours = cfg.Traps.Without(domains)
	return traps, ours, err
}

func TrapWarning(ours []string) string {
	return OwnTrap(strings.Join(ours, ", ")) + ": it is no trap; " + fmt.Sprintf(TrapHint, ours[0])
}
