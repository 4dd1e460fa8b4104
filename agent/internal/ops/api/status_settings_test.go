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
	if got := w.Decision.Until.Sub(w.Decision.By.Since).Round(time.Hour); got != 24*time.Hour {
		t.Errorf("a new installation blocks for %s, want 24h", got)
	}
	n := s.NewInstallation
	if n == nil || n.Until.Sub(status.Started).Round(time.Hour) != 72*time.Hour {
		t.Fatalf("status reports the new installation as %+v, want a period of 72h", n)
	}
	if !slices.Contains(status.Notes, n.String()) {
		t.Errorf("status has the notes %q, want %q", status.Notes, n)
	}
}
