package mtareject

import (
	"context"
	"errors"
	"os/exec"

	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// ReadPostfixSettings returns the DNSBLs that Postfix is configured to use for rejecting clients.
func ReadPostfixSettings(ctx context.Context, mta mtaconf.Locator) (Settings, error) {
	s, err := mtaconf.RejectingDNSBLs(ctx, mta.Options())
	if errors.Is(err, exec.ErrNotFound) {
		return Settings{}, nil
	}
	return s, err
}
