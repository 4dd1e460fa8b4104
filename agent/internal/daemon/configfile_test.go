package daemon

import (
	"log/slog"
	"net/netip"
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
func systemdConfigFile(t *testing.T) (f func() *configFile, write func(string)) {
	t.Helper()
	dir := t.TempDir()
	t.Setenv("STATE_DIRECTORY", dir)
	t.Setenv("NOTIFY_SOCKET", filepath.Join(dir, "notify"))
	path := filepath.Join(dir, "mxshield.yaml")
	age := time.Now().Add(-time.Hour)
	return func() *configFile { return newConfigFile(path, true) }, func(text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		age = age.Add(time.Second) // makes changes within one clock tick detectable
		if err := os.Chtimes(path, age, age); err != nil {
			t.Fatal(err)
		}
	}
}

// When systemd starts an agent with an invalid config, the agent must use the backup, add the allowlist entries of the
// invalid file, and warn.
func TestUnattendedStartUsesConfigBackup(t *testing.T) {
	file, write := systemdConfigFile(t)
	write("block: {for: 5h}\nallow: [198.18.0.0/24]\n")
	f := file()
	if _, err := f.loadForStart(); err != nil || f.fallbackReason != "" {
		t.Fatal(err, f.fallbackReason)
	}
	if err := f.saveBackup(); err != nil {
		t.Fatal(err)
	}

	const broken = "block: {for: 5h\nallow:\n  - 198.18.1.0/24  # the university\n  - \"spf:example.org\"\n  - 10.0.0.0/1\ndry_run: true\n"
	write(broken)
	f = file()
	cfg, err := f.loadForStart()
	if err != nil {
		t.Fatal(err)
	}
	allowed := func(s string) bool {
		return slices.ContainsFunc(cfg.Allow, func(a config.Allow) bool { return a.Prefix == netip.MustParsePrefix(s) })
	}
	if cfg.Block.Duration != 5*time.Hour || !allowed("198.18.0.0/24") || !allowed("198.18.1.0/24") || len(cfg.Allow) != 2 || !cfg.DryRun || cfg.DNSAllows[0].Rule != "spf:example.org" {
		t.Errorf("%+v", cfg)
	}
	if !strings.Contains(f.fallbackReason, "mxshield.yaml") || !strings.Contains(f.fallbackReason, "last valid config") {
		t.Errorf("fallback reason = %q", f.fallbackReason)
	}

	// When the agent is started manually, the same file is an error.
	t.Setenv("NOTIFY_SOCKET", "")
	if _, err := file().loadForStart(); err == nil {
		t.Error("a manual start with an invalid config succeeded")
	}
}

// With an invalid config and no backup, the agent must keep its existing blocks and add no new ones.
func TestInvalidConfigWithoutBackupFreezesBlocklist(t *testing.T) {
	file, write := systemdConfigFile(t)
	write("state: /srv/state.db\nlogs: [{file: /var/log/mail.log}]\n]]\nallow: 198.18.0.1\n")
	f := file()
	cfg, err := f.loadForStart()
	if err != nil {
		t.Fatal(err)
	}
	if !cfg.Frozen || cfg.StatePath != "/srv/state.db" || len(cfg.Allow) != 1 || !strings.Contains(f.fallbackReason, "adds no new ones") {
		t.Errorf("%+v, fallback reason = %q", cfg, f.fallbackReason)
	}
	log := slog.New(slog.DiscardHandler)
	logs := inputs.New(cfg.Logs, nil, log, health.NewWarnings(log))
	logs.Open(t.Context(), nil, 0)
	if len(logs.All) > 0 {
		t.Error("a frozen agent opened log inputs")
	}
}

// If the config is edited but not applied, the status must name the changed keys and the command to run.
func TestStatusWarnsOfUnappliedConfigChanges(t *testing.T) {
	file, write := systemdConfigFile(t)
	write("allow: [198.18.0.0/24]\n")
	log := slog.New(slog.DiscardHandler)
	warnings := health.NewWarnings(log)
	conf := file()
	if _, err := conf.loadForStart(); err != nil {
		t.Fatal(err)
	}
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
		if w := warnings.All()["config on disk"]; step.wantText == "" && w != "" || !strings.Contains(w, step.wantText) {
			t.Errorf("%q: status warning = %q", step.text, w)
		}
	}
}

func TestImageStartsWithInvalidFirstConfig(t *testing.T) {
	file, write := systemdConfigFile(t)
	t.Setenv("NOTIFY_SOCKET", "")
	t.Setenv("MXSHIELD_CONTAINER", "mxshield")
	write("dry_rnu: true\n")
	cfg, err := file().loadForStart()
	if err != nil {
		t.Fatalf("start with an invalid config: %v", err)
	}
	if !cfg.Frozen {
		t.Error("the agent would add blocks although it has never had a valid config")
	}
}
