package daemon

import (
	"bytes"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/check"
)

// These tests are not parallel, because package cli modifies its global help flag in each call of run.

// minimalConfig returns a config that reads no logs and keeps its files in dir.
func minimalConfig(t *testing.T, dir string) string {
	t.Helper()
	const format = `interfaces: [lo]
logs: none
state: %[1]s/state.db
socket: %[1]s/sock
pins: %[1]s/pins
dns: {resolvers: [%[2]q]}
`
	return fmt.Sprintf(format, dir, agenttest.EmptyDNS(t))
}

// checkConfig runs `mxshield-agent check -o json` with a minimal config and the given additional keys.
func checkConfig(t *testing.T, extraConfig string) (report check.Report, exitCode int) {
	t.Helper()
	dir := t.TempDir()
	path := filepath.Join(dir, "conf.yaml")
	writeFile(t, path, minimalConfig(t, dir)+extraConfig)

	var out, errs bytes.Buffer
	exitCode = run(t.Context(), []string{"mxshield-agent", "check", "-o", "json", "--config", path}, &out, &errs)
	if err := json.Unmarshal(out.Bytes(), &report); err != nil {
		t.Fatalf("decoding the output of check: %v\n%s%s", err, &out, &errs)
	}
	return report, exitCode
}

func TestCheckCommandReportsJSON(t *testing.T) {
	// This weight is twice the default, so it doubles the 15 points of the rule wrong-login.
	report, code := checkConfig(t, "dry_run: true\nweights: {auth_failure: 40}\n")

	if code != exitOK || !report.OK || !report.CanStart {
		t.Errorf("valid config: exit code %d and %+v, want success and a config that can start", code, report)
	}
	if got := report.Settings.Points["wrong-login"]; got != 30 {
		t.Errorf("valid config: wrong-login has %v points, want 30", got)
	}
	if report.Settings.NewInstallation == nil {
		t.Error("valid config: NewInstallation is nil, want it set")
	}
	if got := report.Ports.MX; !slices.Equal(got, []uint16{25}) {
		t.Errorf("valid config: MX ports = %v, want 25", got)
	}
}

func TestCheckCommandReportsEachErrorWithHint(t *testing.T) {
	report, code := checkConfig(t, "block: {for: soon, threshold: 0}\n")

	if code != exitUsage || report.OK {
		t.Errorf("invalid config: exit code %d and OK = %t, want %d and false", code, report.OK, exitUsage)
	}
	if len(report.Errors) != 2 || report.Errors[0].Hint == "" {
		t.Errorf("invalid config: errors = %+v, want two with hints", report.Errors)
	}
}

// Outside a dry run the agent needs its pins on a BPF file system, which a temporary directory is not.
func TestCheckCommandWarnsAboutPinsOutsideBPFFS(t *testing.T) {
	report, code := checkConfig(t, "")

	if code != exitOK || report.CanStart {
		t.Errorf("pins outside bpffs: exit code %d and CanStart = %t, want 0 and false", code, report.CanStart)
	}
	wantContains(t, "warnings with pins outside bpffs", fmt.Sprint(report.Warnings), "not on a BPF file system")
}

func TestCheckRejectsOwnDomainAsSpamtrap(t *testing.T) {
	conf := filepath.Join(t.TempDir(), "conf.yaml")
	const traps = "own_domains: [example.org]\ntraps: [\"@example.org\", honeypot@example.org]\n"
	writeFile(t, conf, traps+minimalConfig(t, filepath.Dir(conf)))

	var stdout, errs bytes.Buffer
	code := run(t.Context(), []string{"mxshield-agent", "--config", conf, "check"}, &stdout, &errs)

	if code == exitOK {
		t.Error("check succeeded, want it to fail")
	}
	if strings.Contains(stdout.String(), "OK:") {
		t.Errorf("output of check = %q, want no OK", &stdout)
	}
	wantContains(t, "output of check", stdout.String(), "1 error to fix:")
	wantContains(t, "errors of check", errs.String(), "a local domain cannot be a spamtrap", "honeypot@example.org")
}

func TestCheckWithArgumentSuggestsConfigFlag(t *testing.T) {
	var stdout, stderr bytes.Buffer
	if code := run(t.Context(), []string{"mxshield-agent", "check", "new.yaml"}, &stdout, &stderr); code != exitUsage {
		t.Errorf("check exited with %d, want %d", code, exitUsage)
	}
	if want := "use --config new.yaml"; !strings.Contains(stderr.String(), want) {
		t.Errorf("check printed %q, want it to contain %q", &stderr, want)
	}
}
