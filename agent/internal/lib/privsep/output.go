package privsep

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"
)

// Output returns the standard output, at most 64 KiB of it, of a command that is given 5 s.
func Output(ctx context.Context, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	cmd := Command(ctx, name, args...)
	var out firstBytes
	var stderr LastBytes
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

// LastBytes keeps the last 2 KiB that were written to it. It is safe for concurrent use.
type LastBytes struct {
	mu sync.Mutex
	b  []byte
}

func (l *LastBytes) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	const limit = 2 << 10
	l.b = append(l.b, p[max(0, len(p)-limit):]...)
	if cut := len(l.b) - limit; cut > 0 {
		l.b = append(l.b[:0], l.b[cut:]...)
	}
	return len(p), nil
}

func (l *LastBytes) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.b)
}
