package mtaconf

import (
	"context"
	"strings"
)

// HeloName returns the name that Postfix sends in HELO and EHLO (smtp_helo_name). The error wraps exec.ErrNotFound if
// Postfix is not installed.
func HeloName(ctx context.Context, opts DiscoverOptions) (string, error) {
	value, err := opts.postfixValues(ctx, "smtp_helo_name")
	return strings.TrimSuffix(strings.TrimSpace(value), "."), err
}
