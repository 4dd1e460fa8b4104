package config

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Privacy holds the settings for personal data: when and from where users log in, and how much mail they send.
type Privacy struct {
	Retention time.Duration // time after which personal data is deleted
}

type rawPrivacy struct {
	Keep string `yaml:"keep"`
}

const (
	// These constants set the default and the range of privacy.keep.
	defaultRetention = 30 * 24 * time.Hour
	minRetention     = 24 * time.Hour
	maxRetention     = 366 * 24 * time.Hour
)

// checkPrivacy validates the privacy section.
func (c *checker) checkPrivacy(raw rawPrivacy) {
	if raw.Keep == "" {
		return
	}

	keep, err := block.ParseDuration(raw.Keep)
	switch {
	case err != nil:
		c.errorf("privacy.keep", "use a duration such as 30d", "%v", err)
	case keep < minRetention || keep > maxRetention:
		c.errorf("privacy.keep", "use a duration from 1d to 366d", "%s is out of range", raw.Keep)
	default:
		c.cfg.Privacy.Retention = keep
	}
}
