package check

import (
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// printScoring prints when and for how long a source is blocked.
func (c *checker) printScoring() {
	settings := c.cfg.Settings()
	c.report.Settings = &settings
	c.printLine("block", "%s", &settings)

	settings.NewInstallation = c.checkNewInstallation(&settings)
	if settings.NewInstallation != nil {
		c.printNotes(settings.NewInstallation.String() +
			"; this period ends earlier if the agent finds old logs at its first start")
	}

	c.printPoints(&settings)

	if n := c.cfg.Traps.Len(); n > 0 {
		traps := hint.Count(n, "email address or domain", "email addresses or domains")
		c.printLine("traps", "%s; one hit scores %g (threshold %g)", traps, settings.Points["trap"], settings.Threshold)
	}
}

// printPoints prints the points that the config has changed. Only the report lists those of all rules.
func (c *checker) printPoints(settings *control.Settings) {
	c.report.add("points", settings.PointList(nil))

	summary := "default weights"
	if len(settings.Changed) > 0 {
		summary = "changed in the config: " + settings.PointList(settings.Changed)
		c.report.add(sameSection, summary)
	}
	c.printText("points", summary+"; add `-o json` to list all")
}

// checkNewInstallation returns the limits of the first days after installation, or nil if those days are over. The
// running agent knows them best. Otherwise the date comes from the state file, and without that file the period begins
// now. If the file is unreadable, a note is printed.
func (c *checker) checkNewInstallation(settings *control.Settings) *control.NewInstallation {
	if c.agentStatus != nil && c.agentStatus.Settings != nil {
		return c.agentStatus.Settings.NewInstallation
	}

	now := time.Now()
	if _, err := os.Stat(c.cfg.StatePath); errors.Is(err, fs.ErrNotExist) {
		return history.NewInstallLimits(settings, now, now)
	}

	installed, err := history.StoredInstallTime(c.cfg.StatePath)
	if err != nil {
		c.printNotes("a new installation blocks no networks, " +
			"but the installation date cannot be read from the state file: " + hint.OneLine(err))
	}
	return history.NewInstallLimits(settings, installed, now)
}
