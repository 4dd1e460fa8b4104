package commands

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The hook never reads its input. It exits with status 7 once a file exists, which only the report of a stall creates.
func TestHookThatDoesNotReadIsReported(t *testing.T) {
	release := filepath.Join(t.TempDir(), "release")
	h := watchHook{
		args:         []string{"sh", "-c", `until [ -e "$0" ]; do sleep 0.05; done; exit 7`, release},
		stallTimeout: 10 * time.Millisecond,
		onStall:      func() { _ = os.WriteFile(release, nil, 0o600) },
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	err := h.run(ctx, func(ctx context.Context, to io.Writer) error {
		_, err := io.WriteString(to, "all\nnow\n")
		<-ctx.Done()
		return err
	})

	if err == nil || !strings.Contains(err.Error(), "exit status 7") {
		t.Errorf("run returned %v, want exit status 7, with which the hook exits once the stall is reported", err)
	}
}

// TestHookThatExitsEarlyIsAnError checks that the hook's exit status is reported even though the write to its input
// fails first.
func TestHookThatExitsEarlyIsAnError(t *testing.T) {
	// The hook closes its input at once, and exits a little later.
	h := watchHook{args: []string{"sh", "-c", "exec <&-; sleep 0.1; exit 3"}, stallTimeout: time.Hour}

	err := h.run(t.Context(), func(_ context.Context, to io.Writer) error {
		_, err := to.Write(make([]byte, 4<<20)) // more than a pipe can hold
		return err
	})

	if err == nil || !strings.Contains(err.Error(), "exit status 3") {
		t.Errorf("run returned %v, want the hook's exit status 3", err)
	}
}
