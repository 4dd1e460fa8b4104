package privsep

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"
)

// Output runs a command with a 5 s timeout and returns the first 64 KiB of its standard output.
func Output(ctx context.Context, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return OutputWithoutTimeout(ctx, name, args...)
}

// OutputWithoutTimeout is like Output, but only ctx limits the command's time.
func OutputWithoutTimeout(ctx context.Context, name string, args ...string) (string, error) {
	cmd := Command(ctx, name, args...)
	out := headBuffer{limit: 64 << 10}
	var stderr TailBuffer
	cmd.Stdout = &out
	cmd.Stderr = &stderr

	if err := cmd.Run(); err != nil {
		if ctx.Err() != nil {
			err = ctx.Err()
		}
		if output := strings.TrimSpace(stderr.String()); output != "" {
			return "", fmt.Errorf("%s: %w: %.200q", name, err, output)
		}
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return out.String(), nil
}

// headBuffer keeps the first limit bytes written to it. The buffer is not embedded, because its ReadFrom method would
// bypass the limit.
type headBuffer struct {
	buf   bytes.Buffer
	limit int
}

func (b *headBuffer) Write(p []byte) (int, error) {
	b.buf.Write(p[:min(len(p), b.limit-b.buf.Len())])
	return len(p), nil
}

func (b *headBuffer) String() string { return b.buf.String() }

// TailBuffer keeps the last 2 KiB written to it. It is safe for concurrent use.
type TailBuffer struct {
	mu  sync.Mutex
	buf []byte
}

func (b *TailBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	const limit = 2 << 10
	b.buf = append(b.buf, p...)
	b.buf = b.buf[max(0, len(b.buf)-limit):]
	return len(p), nil
}

func (b *TailBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return string(b.buf)
}
