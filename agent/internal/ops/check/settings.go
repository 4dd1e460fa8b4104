package check

import (
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
)

// printScoring prints when and for how long a source is blocked.
func (c *checker) printScoring() {
	s := c.cfg.Settings()
	c.report.Settings = &s
	c.printLine("block", "%s", &s)
	now := time.Now()
	switch _, err := os.Stat(c.cfg.StatePath); {
	case c.agentStatus != nil && c.agentStatus.Settings != nil:
		s.NewInstallation = c.agentStatus.Settings.NewInstallation
	case errors.Is(err, fs.ErrNotExist):
		s.NewInstallation = history.NewInstallLimits(&s, now, now)
	default:
		installed, err := history.StoredInstallTime(c.cfg.StatePath)
		if err != nil {
			c.printLine("", "note: a new installation blocks no networks, but the installation date cannot be read from the state file: %s", hint.OneLine(err))
		}
		s.NewInstallation = history.NewInstallLimits(&s, installed, now)
	}
	if s.NewInstallation != nil {
		c.printLine("", "note: %s; this period ends earlier if the agent finds old logs at its first start", s.NewInstallation)
	}
	c.printLine("points", "%s", s.PointList(nil))
	if len(s.Changed) > 0 {
		c.printLine("", "changed in the config: %s", s.PointList(s.Changed))
	}
	if n := c.cfg.Traps.Len(); n > 0 {
		c.printLine("traps", "%s; one hit scores %g (threshold %g)", hint.Count(n, "email address or domain", "email addresses or domains"), s.Points["trap"], s.Threshold)
	}
}
