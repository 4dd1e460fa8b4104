package api_test

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/daemon"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

func TestStatusAndWhyReportEffectiveSettings(t *testing.T) {
	t.Parallel()
	a := agenttest.NewCluster(t, daemon.Serve).Add("block: {for: 24h, half_life: 1h}\nweights: {unknown_recipient: 20}")
	a.LogDictionaryAttack("198.18.0.1", 12) // six suffice, unless their randomly seeded hashes collide
	a.AwaitRule("198.18.0.1", block.RuleBlock)
	status := a.Status()
	s := status.Settings
	if s.HalfLifeSeconds != 3600 || s.Points["unknown-recipient"] != 20 || !slices.Contains(s.Changed, "unknown-beside-good") || slices.Contains(s.Changed, "wrong-login") {
		t.Errorf("settings %+v", s)
	}
	w := a.Why("198.18.0.1")
	n := s.NewInstallation
	if duration := w.Decision.Until.Sub(w.Decision.By.Since); n == nil || (duration.Seconds()-n.ForSeconds) > 60 || n.Until.Sub(status.Started).Round(time.Hour) != 72*time.Hour {
		t.Fatalf("block duration = %s, status reports %+v", duration, n)
	}
	if w.Shortened != n.String() || !slices.Contains(status.Notes, n.String()) {
		t.Errorf("why reports %q, status reports %q", w.Shortened, status.Notes)
	}
	a.Block("198.18.0.2")
	if got := a.Why("198.18.0.2").Shortened; got != "" {
		t.Errorf("a manual block is reported as shortened: %s", got)
	}
}
