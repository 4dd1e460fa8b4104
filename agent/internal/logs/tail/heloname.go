package tail

import (
	"context"
	"strings"
)

// HeloName asks Postfix for the name that it says in HELO and EHLO (smtp_helo_name). The error wraps exec.ErrNotFound if there is no Postfix.
func HeloName(ctx context.Context, opts DiscoverOptions) (string, error) {
	opts.defaults()
	value, err := run(ctx, opts.Postconf, "-x", "-h", "smtp_helo_name")
	return strings.TrimSuffix(strings.TrimSpace(value), "."), err
}
