package mtareject

import (
	"context"
	"errors"
	"os/exec"

	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// ReadPostfixSettings returns the DNSBLs that Postfix is configured to use for rejecting clients.
func ReadPostfixSettings(ctx context.Context, mta mtaconf.Locator) (s Settings, err error) {
	p, err := mtaconf.RejectingDNSBLs(ctx, mta.Options())
	if errors.Is(err, exec.ErrNotFound) {
		return s, nil
	}
	for _, l := range p.Lists {
		s.Sites = append(s.Sites, Site{Name: l.Zone, Filter: l.Filter, Weight: l.Weight})
	}
	s.Threshold, s.PostscreenLogsOnly, s.CustomReplies = p.Threshold, p.LogsOnly, p.CustomReplies
	return s, err
}
