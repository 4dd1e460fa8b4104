//go:build linux

package harness

import (
	"context"
	"fmt"
	"time"
)

// SetupTimeout limits each wait during the setup of a lab. It is long because many labs start at once.
const SetupTimeout = time.Minute

// Sleep waits for d, or until ctx ends.
func Sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// Await calls check until it succeeds. After SetupTimeout, it returns the last error.
func Await(ctx context.Context, what string, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, SetupTimeout)
	defer cancel()

	for {
		err := check()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("wait until %s: %w", what, err)
		}
		Sleep(ctx, 250*time.Millisecond)
	}
}
