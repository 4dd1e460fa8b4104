package daemon

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestOwnDomainAsTrap: `check` refuses one of our own mail domains as a trap.
func TestOwnDomainAsTrap(t *testing.T) {
	conf := filepath.Join(t.TempDir(), "conf.yaml")
	if err := os.WriteFile(conf, []byte("own_domains: [example.org]\ntraps: [\"@example.org\", honeypot@example.org]\nlogs: none\ninterfaces: [lo]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var said, errs bytes.Buffer
	code := run(t.Context(), []string{"mxshield-agent", "--config", conf, "check"}, &said, &errs)
	if strings.Contains(said.String(), "good:") || !strings.Contains(said.String(), "fault to fix:") {
		t.Errorf("check contradicts its errors: %s%s", &said, &errs)
	}
	if code == 0 || !strings.Contains(errs.String(), "mail for example.org is ours") || !strings.Contains(errs.String(), "honeypot@example.org") {
		t.Errorf("check: exit %d, %s%s", code, &said, &errs)
	}
}
