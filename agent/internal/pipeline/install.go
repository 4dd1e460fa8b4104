package pipeline

import (
	"encoding/binary"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// NewInstallation returns the limits that apply to blocks on a host installed at the given time. It returns nil if the
// initial period has ended, or if installed is zero because the time is unknown.
func NewInstallation(installed, now time.Time) *control.NewInstallation {
	until := installed.Add(score.NewInstallPeriod)
	if installed.IsZero() || !now.Before(until) {
		return nil
	}
	return &control.NewInstallation{ForSeconds: score.NewInstallBlockDuration.Seconds(), Until: until.UTC().Truncate(time.Second)}
}

// InstallTime reads from a state file the time at which the agent's history starts. It returns the zero time if the
// file does not record it.
func InstallTime(path string) (time.Time, error) {
	r, err := store.OpenReader(path)
	if err != nil {
		return time.Time{}, err
	}
	defer r.Close()
	b, err := r.Extra(installTimeKey)
	return parseInstallTime(b), err
}

func parseInstallTime(b []byte) time.Time {
	if len(b) != 8 {
		return time.Time{}
	}
	return time.Unix(int64(binary.LittleEndian.Uint64(b)), 0)
}
