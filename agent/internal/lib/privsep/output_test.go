package privsep

import (
	"testing"
	"time"
)

// TestOutputIsBounded checks the limits on the size of the output and on the run time.
func TestOutputIsBounded(t *testing.T) {
	t.Parallel()
	out, err := Output(t.Context(), "/bin/sh", "-c", "yes | head -c 1000000")
	if err != nil || len(out) != 64<<10 {
		t.Errorf("%d bytes, %v", len(out), err)
	}
	start := time.Now()
	if _, err := Output(t.Context(), "/bin/sh", "-c", "sleep 1000 & sleep 1000"); err == nil || time.Since(start) > time.Minute {
		t.Errorf("after %v: %v", time.Since(start), err)
	}
}
