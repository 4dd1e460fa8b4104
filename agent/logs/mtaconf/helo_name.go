package mtaconf

import (
	"context"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// HeloName returns the name that Postfix sends in HELO and EHLO (smtp_helo_name). The error wraps exec.ErrNotFound if
// Postfix is not installed.
func HeloName(ctx context.Context, opts DiscoverOptions) (string, error) {
	if !opts.Running.MayInclude(maillog.Postfix) {
		return "", errPostfixNotRunning
	}

	value, err := opts.postfixValues(ctx, "smtp_helo_name")
	return strings.TrimSuffix(strings.TrimSpace(value), "."), err
}
