package privsep

import (
	"testing"
	"time"
)

// Output returns only the first 64 KiB of what a command prints.
func TestOutputIsBounded(t *testing.T) {
	t.Parallel()
	out, err := Output(t.Context(), "/bin/sh", "-c", "yes | head -c 1000000")
	if err != nil {
		t.Fatalf("Output: %v", err)
	}
	if want := 64 << 10; len(out) != want {
		t.Errorf("Output returned %d bytes, want %d", len(out), want)
	}
}

// Output ends a command that hangs, although its child holds the output pipe open.
func TestOutputOfHangingCommandTimesOut(t *testing.T) {
	t.Parallel()
	start := time.Now()
	_, err := Output(t.Context(), "/bin/sh", "-c", "sleep 1000 & sleep 1000")
	took := time.Since(start)

	if err == nil {
		t.Error("Output returned no error, want one")
	}
	if took > time.Minute {
		t.Errorf("Output took %v, want at most a minute", took)
	}
}
