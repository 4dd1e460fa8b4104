package daemon

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/ops/check"
)

// These tests are not parallel, because package cli modifies its global help flag in each call of run.

// minimalConfig returns a config that reads no logs and keeps its files in dir.
func minimalConfig(t *testing.T, dir string) string {
	t.Helper()
	const format = "interfaces: [lo]\nlogs: none\nstate: %[1]s/state.db\nsocket: %[1]s/sock\npins: %[1]s/pins\ndns: {resolvers: [%[2]q]}\n"
	return fmt.Sprintf(format, dir, agenttest.EmptyDNS(t))
}

func TestCheckCommandReportsJSON(t *testing.T) {
	dir := t.TempDir()
	checkWith := func(config string) (report check.Report, code int) {
		t.Helper()
		path := filepath.Join(dir, "conf.yaml")
		base := minimalConfig(t, dir)
		if err := os.WriteFile(path, []byte(base+config), 0o600); err != nil {
			t.Fatal(err)
		}
		var out, errs bytes.Buffer
		code = run(t.Context(), []string{"mxshield-agent", "check", "-o", "json", "--config", path}, &out, &errs)
		if err := json.Unmarshal(out.Bytes(), &report); err != nil {
			t.Fatalf("%v: %s%s", err, &out, &errs)
		}
		return report, code
	}
	r, code := checkWith("dry_run: true\nweights: {auth_failure: 40}\n")
	if code != exitOK || !r.OK || !r.CanStart || r.Settings.Points["wrong-login"] != 30 || r.Settings.NewInstallation == nil || !slices.Equal(r.Ports.MX, []uint16{25}) {
		t.Errorf("valid config: exit code %d, %+v", code, r)
	}
	r, code = checkWith("block: {for: soon, threshold: 0}\n")
	if code != exitUsage || r.OK || len(r.Errors) != 2 || r.Errors[0].Hint == "" {
		t.Errorf("invalid config: exit code %d, %+v", code, r)
	}
	r, code = checkWith("")
	if code != exitOK || r.CanStart || !strings.Contains(fmt.Sprint(r.Warnings), "not on a BPF file system") {
		t.Errorf("pins outside bpffs: exit %d, %+v", code, r)
	}
}

func TestCheckRejectsOwnDomainAsSpamtrap(t *testing.T) {
	conf := filepath.Join(t.TempDir(), "conf.yaml")
	if err := os.WriteFile(conf, []byte("own_domains: [example.org]\ntraps: [\"@example.org\", honeypot@example.org]\n"+minimalConfig(t, filepath.Dir(conf))), 0o600); err != nil {
		t.Fatal(err)
	}
	var stdout, errs bytes.Buffer
	code := run(t.Context(), []string{"mxshield-agent", "--config", conf, "check"}, &stdout, &errs)
	if strings.Contains(stdout.String(), "OK:") || !strings.Contains(stdout.String(), "1 error to fix:") {
		t.Errorf("the summary of check contradicts its errors: %s%s", &stdout, &errs)
	}
	if code == 0 || !strings.Contains(errs.String(), "a local domain cannot be a spamtrap") || !strings.Contains(errs.String(), "honeypot@example.org") {
		t.Errorf("check: exit %d, %s%s", code, &stdout, &errs)
	}
}
