package config

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Privacy is about data of persons: who logs in when and from where, and how much mail he sends.
type Privacy struct {
	Keep time.Duration // after which it is deleted
}

type privacyFile struct {
	Keep string `yaml:"keep"`
}

const (
	usualKeep    = 30 * 24 * time.Hour
	shortestKeep = 24 * time.Hour
	longestKeep  = 366 * 24 * time.Hour
)

// privacy checks the key privacy.
func (c *checker) privacy(f privacyFile) {
	if f.Keep == "" {
		return
	}
	keep, err := block.ParseDuration(f.Keep)
	switch {
	case err != nil:
		c.fault("$.privacy.keep", "for example 30d", "%v", err)
	case keep < shortestKeep || keep > longestKeep:
		c.fault("$.privacy.keep", "1d to 366d", "%s is out of range", f.Keep)
	default:
		c.cfg.Privacy.Keep = keep
	}
}
