package mtaconf

import (
	"context"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// HeloName returns the name that Postfix sends in HELO and EHLO (smtp_helo_name). The error wraps exec.ErrNotFound if
// Postfix is not installed.
func HeloName(ctx context.Context, opts DiscoverOptions) (string, error) {
	opts.setDefaults()
	value, err := privsep.Output(ctx, opts.Postconf, "-x", "-h", "smtp_helo_name")
	return strings.TrimSuffix(strings.TrimSpace(value), "."), err
}
