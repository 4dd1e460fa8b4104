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

// inUnit returns the config file of an agent that systemd starts.
func inUnit(t *testing.T) (f func() *confFile, write func(string)) {
	t.Helper()
	dir := t.TempDir()
	t.Setenv("STATE_DIRECTORY", dir)
	t.Setenv("NOTIFY_SOCKET", filepath.Join(dir, "notify"))
	path := filepath.Join(dir, "mxshield.yaml")
	age := time.Now().Add(-time.Hour)
	return func() *confFile { return newConfFile(path, true) }, func(text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		age = age.Add(time.Second) // so that changes within one tick of the clock are noticed too
		if err := os.Chtimes(path, age, age); err != nil {
			t.Fatal(err)
		}
	}
}

// TestBrokenConfigAtNight: systemd starts an agent whose config was broken last week. The agent works as before, keeps the
// allows of the broken file, and warns.
func TestBrokenConfigAtNight(t *testing.T) {
	file, write := inUnit(t)
	write("block: {for: 5h}\nallow: [198.18.0.0/24]\n")
	f := file()
	if _, err := f.start(); err != nil || f.problem != "" {
		t.Fatal(err, f.problem)
	}
	if err := f.worked(); err != nil {
		t.Fatal(err)
	}

	const broken = "block: {for: 5h\nallow:\n  - 198.18.1.0/24  # the university\n  - \"spf:example.org\"\n  - 10.0.0.0/1\ndry_run: true\n"
	write(broken)
	f = file()
	cfg, err := f.start()
	if err != nil {
		t.Fatal(err)
	}
	allowed := func(s string) bool {
		return slices.ContainsFunc(cfg.Allow, func(a config.Allow) bool { return a.Prefix == netip.MustParsePrefix(s) })
	}
	if cfg.Block.For != 5*time.Hour || !allowed("198.18.0.0/24") || !allowed("198.18.1.0/24") || len(cfg.Allow) != 2 || !cfg.DryRun || cfg.Senders[0].Rule != "spf:example.org" {
		t.Errorf("%+v", cfg)
	}
	if !strings.Contains(f.problem, "mxshield.yaml") || !strings.Contains(f.problem, "last one that worked") {
		t.Errorf("it says %q", f.problem)
	}

	// If a person starts the agent, the same file is an error.
	t.Setenv("NOTIFY_SOCKET", "")
	if _, err := file().start(); err == nil {
		t.Error("somebody who sits there gets no error")
	}
}

// TestBrokenConfigWithoutCopy: nothing shows what the config was. So the agent keeps what it has blocked, and blocks nobody
// else.
func TestBrokenConfigWithoutCopy(t *testing.T) {
	file, write := inUnit(t)
	write("state: /srv/state.db\nlogs: [{file: /var/log/mail.log}]\n]]\nallow: 198.18.0.1\n")
	f := file()
	cfg, err := f.start()
	if err != nil {
		t.Fatal(err)
	}
	if !cfg.Frozen || cfg.State != "/srv/state.db" || len(cfg.Allow) != 1 || !strings.Contains(f.problem, "makes no new ones") {
		t.Errorf("%+v, it says %q", cfg, f.problem)
	}
	log := slog.New(slog.DiscardHandler)
	logs := inputs.New(cfg, nil, log, health.NewWarnings(log))
	if logs.Open(t.Context(), nil, 0); len(logs.All) > 0 {
		t.Error("it reads logs")
	}
}

// TestConfigOnDiskDiffers: if somebody edits the config without a restart, status names the changed keys and the command to
// run.
func TestConfigOnDiskDiffers(t *testing.T) {
	file, write := inUnit(t)
	write("allow: [198.18.0.0/24]\n")
	log := slog.New(slog.DiscardHandler)
	alarms, conf := health.NewWarnings(log), file()
	if _, err := conf.start(); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct{ text, says string }{
		{"allow: [198.18.0.0/24]\n", ""},
		{"# a remark\n\nallow:\n- 198.18.0.0/24\n", ""},
		{"allow: [198.18.1.0/24]\n", "systemctl reload"},
		{"allow: [198.18.1.0/24]\nattach: tcx\nblock: {for: 1h}\n", "attach, block, allow"},
		{"allow: [198.18.1.0/24\n", "has an error"},
		{"allow: [198.18.0.0/24]\n", ""},
	} {
		write(step.text)
		conf.compare(alarms)
		if w := alarms.All()["config on disk"]; step.says == "" && w != "" || !strings.Contains(w, step.says) {
			t.Errorf("%q: status says %q", step.text, w)
		}
	}
}
