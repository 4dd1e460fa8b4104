package privsep

import (
	"testing"
	"time"
)

// TestOutputIsBounded checks the limits on the size of the output and on the run time.
func TestOutputIsBounded(t *testing.T) {
	t.Parallel()
	out, err := Output(t.Context(), "/bin/sh", "-c", "yes | head -c 1000000")
	if err != nil {
		t.Fatalf("Output: %v", err)
	}
	if want := 64 << 10; len(out) != want {
		t.Errorf("Output returned %d bytes, want %d", len(out), want)
	}

	start := time.Now()
	_, err = Output(t.Context(), "/bin/sh", "-c", "sleep 1000 & sleep 1000")
	if took := time.Since(start); err == nil || took > time.Minute {
		t.Errorf("a hanging command returned %v after %v, want an error within a minute", err, took)
	}
}
