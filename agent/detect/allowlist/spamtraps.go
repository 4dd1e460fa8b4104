package allowlist

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A domain for which this host accepts mail cannot be a spamtrap, because every host that sends mail to it would be
// blocked. The `check` command rejects such a config. The agent only ignores the spamtrap and warns, because the domain
// may have been added to the mail server after the config was checked.

// TrapHint tells the operator what to do about a local domain that is listed as a spamtrap. It is a format string for
// the domain.
const TrapHint = "list individual unused email addresses instead (honeypot@%[1]s), " +
	"or, if the domain has no mailboxes, remove it from the mail server's config and from own_domains"

const localDomainTrapReason = "a local domain cannot be a spamtrap, " +
	"because every client that sends mail to it would be blocked"

// OwnDomainTrapMessage returns the message that explains why a local domain cannot be a spamtrap.
func OwnDomainTrapMessage(domain string) string {
	return "traps: " + domain + ": " + localDomainTrapReason
}

// ApplyServerConfig gives the parser's options the mail server's settings, the local domains, and the configured
// spamtraps without those domains. It returns the domains that it has removed. If Postfix cannot be queried, it
// keeps what o has from an earlier query, and returns the error.
func ApplyServerConfig(
	o *maillog.Options, traps *maillog.Traps, ownDomains []string, mta mtaconf.Locator,
) (removed []string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()

	domains, _, err := LocalDomains(ctx, mta, ownDomains)
	settings := mtaconf.ServerSettings(ctx, mta.Options())
	if err != nil {
		domains = slices.Compact(slices.Sorted(slices.Values(slices.Concat(domains, o.Domains))))
		settings.BCCAddresses = o.Server.BCCAddresses
	}

	o.Domains = domains
	o.Server = settings
	o.Traps, removed = traps.WithoutDomains(o.Domains)
	return removed, err
}

// TrapWarning returns the warning about local domains that were removed from the spamtraps.
func TrapWarning(localDomains []string) string {
	hint := fmt.Sprintf(TrapHint, localDomains[0])
	return "traps: ignoring " + strings.Join(localDomains, ", ") + ": " + localDomainTrapReason + "; " + hint
}
