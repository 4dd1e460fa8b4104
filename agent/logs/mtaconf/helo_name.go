package mtaconf

import (
	"context"
	"os/exec"
	"strings"
)

// HeloName returns the name that the running mail server sends in HELO and EHLO. The error wraps exec.ErrNotFound if no
// server's name can be read. A name that comes with an error is the server's own name, but it may send another one.
func HeloName(ctx context.Context, opts DiscoverOptions) (string, error) {
	for _, s := range opts.runningServers() {
		if s.heloName == nil {
			continue
		}
		if name, err := s.heloName(ctx, &opts); !IsNotInstalled(err) {
			return strings.TrimSuffix(strings.TrimSpace(name), "."), err
		}
	}
	return "", exec.ErrNotFound
}
