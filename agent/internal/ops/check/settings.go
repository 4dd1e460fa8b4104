package check

import (
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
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
		s.NewInstallation = pipeline.NewInstallLimits(now, now)
	default:
		installed, err := pipeline.InstallTime(c.cfg.StatePath)
		if err != nil {
			c.printLine("", "note: the state file cannot be read to find out whether this is a new installation, whose blocks last at most %s: %s", control.FormatDuration(score.NewInstallBlockDuration), hint.OneLine(err))
		}
		s.NewInstallation = pipeline.NewInstallLimits(installed, now)
	}
	if s.NewInstallation != nil {
		c.printLine("", "note: %s; old logs that it reads at its first start bring that date forward", s.NewInstallation)
	}
	c.printLine("points", "%s", s.PointList(nil))
	if len(s.Changed) > 0 {
		c.printLine("", "changed by the config: %s", s.PointList(s.Changed))
	}
	if n := c.cfg.Traps.Len(); n > 0 {
		c.printLine("traps", "%s; one hit weighs %g of %g", hint.Count(n, "recipient or domain", "recipients and domains"), s.Points["trap"], s.Threshold)
	}
}
