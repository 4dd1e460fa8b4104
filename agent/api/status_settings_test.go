package api_test

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func TestStatusAndWhyReportEffectiveSettings(t *testing.T) {
	t.Parallel()
	const settingsYAML = "block: {for: 24h, half_life: 1h}\nweights: {unknown_recipient: 20}"
	node := agenttest.NewCluster(t, daemon.Serve).Add(settingsYAML)
	node.LogDictionaryAttack("198.18.0.1", 12) // six suffice, unless their randomly seeded hashes collide
	node.AwaitRule("198.18.0.1", block.RuleBlock)

	status := node.Status()
	settings := status.Settings
	wantEqual(t, "half-life in seconds", settings.HalfLifeSeconds, 3600)
	wantEqual(t, "points for an unknown recipient", settings.Points["unknown-recipient"], 20)
	if !slices.Contains(settings.Changed, "unknown-beside-good") {
		t.Errorf("changed rules = %q, want unknown-beside-good, which follows the changed weight", settings.Changed)
	}
	if slices.Contains(settings.Changed, "wrong-login") {
		t.Errorf("changed rules = %q, want no wrong-login", settings.Changed)
	}

	decision := node.Why("198.18.0.1").Decision
	if got := decision.Until.Sub(decision.By.Since).Round(time.Hour); got != 24*time.Hour {
		t.Errorf("a new installation blocks for %s, want 24h", got)
	}

	// The agent treats its first three days as a new installation.
	period := settings.NewInstallation
	if period == nil {
		t.Fatal("status reports no new installation, want one")
	}
	if got := period.Until.Sub(status.Started).Round(time.Hour); got != 72*time.Hour {
		t.Errorf("the installation is new for %s, want 72h", got)
	}
	if !slices.Contains(status.Notes, period.String()) {
		t.Errorf("status has the notes %q, want %q", status.Notes, period)
	}
}
