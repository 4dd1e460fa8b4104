package mtaconf

import (
	"context"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// HeloName asks Postfix for the name that it says in HELO and EHLO (smtp_helo_name). The error wraps exec.ErrNotFound if there is no Postfix.
func HeloName(ctx context.Context, opts DiscoverOptions) (string, error) {
	opts.defaults()
	value, err := privsep.Output(ctx, opts.Postconf, "-x", "-h", "smtp_helo_name")
	return strings.TrimSuffix(strings.TrimSpace(value), "."), err
}
