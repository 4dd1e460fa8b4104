package tail

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// run returns the standard output, at most 64 KiB of it, of a command that is given 5 s.
func run(ctx context.Context, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	cmd := privsep.Command(ctx, name, args...)
	var out firstBytes
	var stderr lastBytes
	cmd.Stdout, cmd.Stderr = &out, &stderr
	if err := cmd.Run(); err != nil {
		if ctx.Err() != nil {
			err = ctx.Err()
		}
		if said := strings.TrimSpace(stderr.String()); said != "" {
			return "", fmt.Errorf("%s: %w: %.200q", name, err, said)
		}
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return out.String(), nil
}

// firstBytes keeps the first 64 KiB that are written to it. (The buffer is a field, lest ReadFrom go round the limit.)
type firstBytes struct{ b bytes.Buffer }

func (f *firstBytes) Write(p []byte) (int, error) {
	f.b.Write(p[:min(len(p), 64<<10-f.b.Len())])
	return len(p), nil
}

func (f *firstBytes) String() string { return f.b.String() }
