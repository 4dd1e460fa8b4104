package control

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// Settings holds the effective scoring settings, after defaults and scaling have been applied. Each offence adds points
// to a client's score, and the score decays over time. A client whose score reaches the threshold is blocked.
type Settings struct {
	Threshold       float64 `json:"threshold"`         // score at which a client is blocked
	HalfLifeSeconds float64 `json:"half_life_seconds"` // time in which a score decays to half
	ForSeconds      float64 `json:"for_seconds"`       // duration of a client's first block, in seconds
	MaxSeconds      float64 `json:"max_seconds"`       // maximum duration of a repeated block, in seconds
	IPv6Prefix      int     `json:"ipv6_prefix"`       // length of the IPv6 prefix that counts as one client
	// Points maps each scoring rule to the points that it adds to a client's score. For a rule that affects several
	// categories of offence, the value is the largest change. Kinds of log events that have no rule are listed with
	// their weight.
	Points  map[string]float64 `json:"points"`
	Changed []string           `json:"changed,omitempty"` // scoring rules whose points differ from the default

	NewInstallation *NewInstallation `json:"new_installation,omitempty"` // set in the first days after installation
}

// NewInstallation describes the first days after installation, in which no networks are blocked automatically.
type NewInstallation struct {
	// ForSeconds is the maximum duration of an automatic block, in seconds; the same as `max_seconds`.
	ForSeconds float64   `json:"for_seconds"`
	Until      time.Time `json:"until"` // when the installation stops counting as new
}

func formatSeconds(s float64) string { return hint.Duration(time.Duration(s * float64(time.Second))) }

// String describes when and for how long a source is blocked.
func (s *Settings) String() string {
	return fmt.Sprintf("at %g points (half-life %s) for %s, repeat offenders for up to %s; IPv6 clients by /%d",
		s.Threshold, formatSeconds(s.HalfLifeSeconds),
		formatSeconds(s.ForSeconds), formatSeconds(s.MaxSeconds), s.IPv6Prefix)
}

// PointList formats the points of the named rules, or of all rules if names is nil.
func (s *Settings) PointList(names []string) string {
	if names == nil {
		names = slices.Sorted(maps.Keys(s.Points))
	}

	list := make([]string, len(names))
	for i, name := range names {
		list[i] = fmt.Sprintf("%s %g", name, s.Points[name])
	}
	return strings.Join(list, ", ")
}

// String describes the limits that apply to automatic blocks while the installation is new.
func (n *NewInstallation) String() string {
	return fmt.Sprintf("new installation: until %s, networks are not blocked automatically, "+
		"and pauses between trial connections last at most 3h", LocalTime(n.Until))
}
