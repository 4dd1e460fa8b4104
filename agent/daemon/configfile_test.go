package daemon

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/logs/inputs"
)

// A testConfigFile is a config file that a test edits between the starts of an agent.
type testConfigFile struct {
	t        *testing.T
	path     string
	modified time.Time
}

// systemdConfigFile simulates a start by systemd, and returns the config file of that agent.
func systemdConfigFile(t *testing.T) *testConfigFile {
	t.Helper()
	dir := t.TempDir()
	t.Setenv("STATE_DIRECTORY", dir)
	t.Setenv("NOTIFY_SOCKET", filepath.Join(dir, "notify"))
	return &testConfigFile{t: t, path: filepath.Join(dir, "mxshield.yaml"), modified: time.Now().Add(-time.Hour)}
}

func (f *testConfigFile) write(text string) {
	f.t.Helper()
	writeFile(f.t, f.path, text)
	f.modified = f.modified.Add(time.Second) // makes changes within one clock tick detectable
	if err := os.Chtimes(f.path, f.modified, f.modified); err != nil {
		f.t.Fatal(err)
	}
}

// open returns the file as an agent sees it that has just been started with --config.
func (f *testConfigFile) open() *configFile {
	const explicit = true
	return newConfigFile(f.path, explicit)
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

func TestEditDuringStartDoesNotDestroyConfigBackup(t *testing.T) {
	for name, edit := range map[string]func(*testConfigFile){
		"unknown key":       func(f *testConfigFile) { f.write("alow: [198.18.1.0/24]\n") },
		"missing directory": func(f *testConfigFile) { f.write("formats: /nonexistent/formats\n") },
		"deleted file":      func(f *testConfigFile) { os.Remove(f.path) },
	} {
		t.Run(name, func(t *testing.T) {
			file := systemdConfigFile(t)
			file.write("allow: [198.18.0.0/24]\n")
			conf := file.open()
			mustLoad(t, conf)

			edit(file)
			conf.saveBackup(slog.Default())

			// The start with the backup must not destroy it either.
			for range 2 {
				conf = file.open()
				wantAllowed(t, mustLoad(t, conf), "198.18.0.0/24")
				conf.saveBackup(slog.Default())
			}
		})
	}
}

// When systemd starts an agent with an invalid config, the agent must use the backup, add the allowlist entries of the
// invalid file, and warn.
func TestUnattendedStartUsesConfigBackup(t *testing.T) {
	file := systemdConfigFile(t)
	file.write("block: {for: 5h}\nallow: [198.18.0.0/24]\n")
	conf := file.open()
	mustLoad(t, conf)
	if conf.fallbackReason != "" {
		t.Fatalf("fallback reason with a valid config = %q, want none", conf.fallbackReason)
	}
	conf.saveBackup(slog.Default())

	// The next start finds a file that lacks a closing brace. Its last allowlist entry is invalid too.
	file.write(`block: {for: 5h
allow:
  - 198.18.1.0/24  # the university
  - "spf:example.org"
  - 10.0.0.0/1
dry_run: true
`)
	conf = file.open()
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
	if _, err := file.open().loadForStart(); err == nil {
		t.Error("a manual start with an invalid config succeeded, want an error")
	}
}

// With an invalid config and no backup, the agent must keep its existing blocks and add no new ones.
func TestInvalidConfigWithoutBackupFreezesBlocklist(t *testing.T) {
	file := systemdConfigFile(t)
	file.write("state: /srv/state.db\nlogs: [{file: /var/log/mail.log}]\n]]\nallow: 198.18.0.1\n")

	conf := file.open()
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
	file := systemdConfigFile(t)
	file.write("allow: [198.18.0.0/24]\n")
	log := slog.New(slog.DiscardHandler)
	warnings := health.NewWarnings(log)
	conf := file.open()
	mustLoad(t, conf)

	for _, step := range []struct {
		text        string
		wantWarning string // a part of the warning, or "" for none
	}{
		{"allow: [198.18.0.0/24]\n", ""},
		{"# a remark\n\nallow:\n- 198.18.0.0/24\n", ""},
		{"allow: [198.18.1.0/24]\n", "systemctl reload"},
		{"allow: [198.18.1.0/24]\nattach: tcx\nblock: {for: 1h}\n", "attach, block, allow"},
		{"allow: [198.18.1.0/24\n", "has an error"},
		{"allow: [198.18.0.0/24]\n", ""},
	} {
		file.write(step.text)
		conf.warnIfOutdated(warnings)

		got := warnings.All()["config on disk"]
		if step.wantWarning == "" && got != "" {
			t.Errorf("with the config %q, the warning is %q, want none", step.text, got)
		}
		if !strings.Contains(got, step.wantWarning) {
			t.Errorf("with the config %q, the warning is %q, want it to contain %q", step.text, got, step.wantWarning)
		}
	}
}

// A start in the container image is unattended too, so an invalid config freezes the blocklist instead of failing.
func TestImageStartsWithInvalidFirstConfig(t *testing.T) {
	file := systemdConfigFile(t)
	t.Setenv("NOTIFY_SOCKET", "")
	t.Setenv("MXSHIELD_CONTAINER", "mxshield")
	file.write("dry_rnu: true\n")

	if cfg := mustLoad(t, file.open()); !cfg.Frozen {
		t.Error("the agent would add blocks although it has never had a valid config")
	}
}
