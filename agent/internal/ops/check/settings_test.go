package check

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

func TestStatusAndWhyReportEffectiveSettings(t *testing.T) {
	a := newCrew(t).add("block: {for: 24h, half_life: 1h}\nweights: {unknown_recipient: 20}")
	a.guesses("198.18.0.1", 6)
	a.decides("198.18.0.1", block.RuleBlock)
	status := a.status()
	s := status.Settings
	if s.HalfLifeSeconds != 3600 || s.Points["unknown-recipient"] != 20 || !slices.Contains(s.Changed, "unknown-beside-good") || slices.Contains(s.Changed, "wrong-login") {
		t.Errorf("settings %+v", s)
	}
	w := a.why("198.18.0.1")
	n := s.NewInstallation
	if lasts := w.Decision.Until.Sub(w.Decision.By.Since); n == nil || (lasts.Seconds()-n.ForSeconds) > 60 || n.Until.Sub(status.Started).Round(time.Hour) != 72*time.Hour {
		t.Fatalf("the block lasts %s, and status says %+v", lasts, n)
	}
	if w.Shortened != n.String() || !slices.Contains(status.Notes, n.String()) {
		t.Errorf("why says %q, and status %q", w.Shortened, status.Notes)
	}
	a.block("198.18.0.2")
	if got := a.why("198.18.0.2").Shortened; got != "" {
		t.Errorf("a manual block: %s", got)
	}
}

func TestCheckJSON(t *testing.T) {
	dir := t.TempDir()
	check := func(config string) (report Report, code int) {
		t.Helper()
		path := filepath.Join(dir, "conf.yaml")
		base := fmt.Sprintf("interfaces: [lo]\nlogs: none\nstate: %[1]s/state.db\nsocket: %[1]s/sock\npins: %[1]s/pins\n", dir)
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
	r, code := check("dry_run: true\nweights: {auth_failure: 40}\n")
	if code != exitOK || !r.OK || !r.CanStart || r.Settings.Points["wrong-login"] != 30 || r.Settings.NewInstallation == nil || !slices.Equal(r.Ports.MX, []uint16{25}) {
		t.Errorf("a valid config: exit %d, %+v", code, r)
	}
	if r, code = check("block: {for: soon, threshold: 0}\n"); code != exitUsage || r.OK || len(r.Errors) != 2 || r.Errors[0].Hint == "" {
		t.Errorf("an invalid config: exit %d, %+v", code, r)
	}
	r, code = check("")
	if code != exitOK || r.CanStart || !strings.Contains(fmt.Sprint(r.Warnings), "not on a bpf file system") {
		t.Errorf("pins outside bpffs: exit %d, %+v", code, r)
	}
}
