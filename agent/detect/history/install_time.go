package history

import (
	"encoding/binary"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/store"
)

// A new installation has not yet learned where its mail comes from and where its users log in. It is therefore more
// careful in its first days; see score.NewInstallPeriod. This file keeps the time from which that period is measured.

// NewInstallLimits describes the first days after installation. It returns nil if that period has ended, or if the
// installation time is zero (unknown).
func NewInstallLimits(s *control.Settings, installed, now time.Time) *control.NewInstallation {
	until := installed.Add(score.NewInstallPeriod)
	if installed.IsZero() || !now.Before(until) {
		return nil
	}
	return &control.NewInstallation{ForSeconds: s.MaxSeconds, Until: until.UTC().Truncate(time.Second)}
}

// StoredInstallTime reads from a state file the time at which the agent started to keep scores. It returns the zero
// time if the file does not record it.
func StoredInstallTime(path string) (time.Time, error) {
	r, err := store.OpenReader(path)
	if err != nil {
		return time.Time{}, err
	}
	defer r.Close()

	b, err := r.ComponentState(installTimeKey)
	return parseInstallTime(b), err
}

// parseInstallTime decodes the value of installTimeKey. It returns the zero time if the value is missing or malformed.
func parseInstallTime(b []byte) time.Time {
	if len(b) != 8 {
		return time.Time{}
	}
	return time.Unix(int64(binary.LittleEndian.Uint64(b)), 0)
}

// installTimeKey is the state file key of the time at which the agent started to keep scores, in Unix seconds (8 bytes,
// little endian).
const installTimeKey = "began"

// SetInstallTime sets the time at which the history starts.
func (h *History) SetInstallTime(at time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.scorer.SetInstallTime(at)
}
