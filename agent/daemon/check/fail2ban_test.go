package check

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
)

// checkWithFail2ban returns what checkFail2ban prints if fail2ban-client is the given shell script.
func checkWithFail2ban(ctx context.Context, t *testing.T, script string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "fail2ban-client"), []byte("#!/bin/sh\n"+script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":/usr/bin:/bin")

	var out strings.Builder
	c := checker{cfg: config.Default(), out: &out}
	c.checkFail2ban(ctx)
	return strings.Join(strings.Fields(out.String()), " ")
}

// The quick start relies on check to confirm that no mail jail remains.
func TestHungFail2banIsReported(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()

	got := checkWithFail2ban(ctx, t, "sleep 1000")

	if want := "fail2ban did not respond in time"; !strings.Contains(got, want) {
		t.Errorf("check printed %q, want %q", got, want)
	}
}

func TestStoppedFail2banIsNotMentioned(t *testing.T) {
	if got := checkWithFail2ban(t.Context(), t, "exit 255"); got != "" {
		t.Errorf("check printed %q, want nothing", got)
	}
}
