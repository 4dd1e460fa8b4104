package daemon

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
)

// systemdConfigFile simulates a start by systemd. It returns functions that open and write the config file.
func systemdConfigFile(t *testing.T) (open func() *configFile, write func(string)) {
	t.Helper()
	dir := t.TempDir()
	t.Setenv("STATE_DIRECTORY", dir)
	t.Setenv("NOTIFY_SOCKET", filepath.Join(dir, "notify"))
	path := filepath.Join(dir, "mxshield.yaml")

	open = func() *configFile { return newConfigFile(path, true) }
	modified := time.Now().Add(-time.Hour)
	write = func(text string) {
		writeFile(t, path, text)
		modified = modified.Add(time.Second) // makes changes within one clock tick detectable
		if err := os.Chtimes(path, modified, modified); err != nil {
			t.Fatal(err)
		}
	}
	return open, write
}

func mustLoad(t *testing.T, conf *configFile) *config.Config {
	t.Helper()
	cfg, err := conf.loadForStart()
	if err != nil {
		t.Fatalf("loadForStart: %v", err)
	}
	return cfg
}

// wantAllowed checks the prefixes in the allowlist of cfg.
func wantAllowed(t *testing.T, cfg *config.Config, want ...string) {
	t.Helper()
	var got []string
	for _, allow := range cfg.Allow {
		got = append(got, allow.Prefix.String())
	}
	if !slices.Equal(got, want) {
		t.Errorf("allowlist = %q, want %q", got, want)
	}
}

// When systemd starts an agent with an invalid config, the agent must use the backup, add the allowlist entries of the
// invalid file, and warn.
func TestUnattendedStartUsesConfigBackup(t *testing.T) {
	file, write := systemdConfigFile(t)
	write("block: {for: 5h}\nallow: [198.18.0.0/24]\n")
	conf := file()
	mustLoad(t, conf)
	if conf.fallbackReason != "" {
		t.Fatalf("fallback reason with a valid config = %q, want none", conf.fallbackReason)
	}
	if err := conf.saveBackup(); err != nil {
		t.Fatal(err)
	}

	write(`block: {for: 5h
allow:
  - 198.18.1.0/24  # the university
  - "spf:example.org"
  - 10.0.0.0/1
dry_run: true
`)
	conf = file()
	cfg := mustLoad(t, conf)

	if cfg.Block.Duration != 5*time.Hour {
		t.Errorf("block.for = %v, want the 5h of the backup", cfg.Block.Duration)
	}
	if !cfg.DryRun {
		t.Error("DryRun = false, want true as in the invalid file")
	}
	wantAllowed(t, cfg, "198.18.0.0/24", "198.18.1.0/24")
	if got := cfg.DNSAllows[0].Rule; got != "spf:example.org" {
		t.Errorf("first DNS-based allowlist entry = %q, want spf:example.org", got)
	}
	wantContains(t, "fallback reason", conf.fallbackReason, "mxshield.yaml", "last valid config")

	// When the agent is started manually, the same file is an error.
	t.Setenv("NOTIFY_SOCKET", "")
	if _, err := file().loadForStart(); err == nil {
		t.Error("a manual start with an invalid config succeeded, want an error")
	}
}

// With an invalid config and no backup, the agent must keep its existing blocks and add no new ones.
func TestInvalidConfigWithoutBackupFreezesBlocklist(t *testing.T) {
	file, write := systemdConfigFile(t)
	write("state: /srv/state.db\nlogs: [{file: /var/log/mail.log}]\n]]\nallow: 198.18.0.1\n")

	conf := file()
	cfg := mustLoad(t, conf)

	if !cfg.Frozen || cfg.StatePath != "/srv/state.db" {
		t.Errorf("Frozen = %t and StatePath = %q, want true and /srv/state.db", cfg.Frozen, cfg.StatePath)
	}
	wantAllowed(t, cfg, "198.18.0.1/32")
	wantContains(t, "fallback reason", conf.fallbackReason, "adds no new ones")

	log := slog.New(slog.DiscardHandler)
	logs := inputs.New(cfg.Logs, nil, log, health.NewWarnings(log))
	logs.Open(t.Context(), nil, 0)
	if len(logs.All) > 0 {
		t.Error("a frozen agent opened log inputs, want none")
	}
}

// If the config is edited but not applied, the status must name the changed keys and the command to run.
func TestStatusWarnsOfUnappliedConfigChanges(t *testing.T) {
	file, write := systemdConfigFile(t)
	write("allow: [198.18.0.0/24]\n")
	log := slog.New(slog.DiscardHandler)
	warnings := health.NewWarnings(log)
	conf := file()
	mustLoad(t, conf)

	for _, step := range []struct{ text, wantText string }{
		{"allow: [198.18.0.0/24]\n", ""},
		{"# a remark\n\nallow:\n- 198.18.0.0/24\n", ""},
		{"allow: [198.18.1.0/24]\n", "systemctl reload"},
		{"allow: [198.18.1.0/24]\nattach: tcx\nblock: {for: 1h}\n", "attach, block, allow"},
		{"allow: [198.18.1.0/24\n", "has an error"},
		{"allow: [198.18.0.0/24]\n", ""},
	} {
		write(step.text)
		conf.warnIfOutdated(warnings)

		got := warnings.All()["config on disk"]
		if !strings.Contains(got, step.wantText) || (got == "") != (step.wantText == "") {
			t.Errorf("with the config %q, the warning is %q, want %q", step.text, got, step.wantText)
		}
	}
}

func TestImageStartsWithInvalidFirstConfig(t *testing.T) {
	file, write := systemdConfigFile(t)
	t.Setenv("NOTIFY_SOCKET", "")
	t.Setenv("MXSHIELD_CONTAINER", "mxshield")
	write("dry_rnu: true\n")

	if cfg := mustLoad(t, file()); !cfg.Frozen {
		t.Error("the agent would add blocks although it has never had a valid config")
	}
}
