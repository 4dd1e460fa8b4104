package pipeline

import (
	"encoding/binary"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// NewInstallation returns the limit on the blocks of a host whose knowledge begins at installed, or nil if it has ended. installed is zero
// if it is not known.
func NewInstallation(installed, now time.Time) *control.NewInstallation {
	until := installed.Add(score.NewInstallPeriod)
	if installed.IsZero() || !now.Before(until) {
		return nil
	}
	return &control.NewInstallation{ForSeconds: score.NewInstallFor.Seconds(), Until: until.UTC().Truncate(time.Second)}
}

// InstallTime reads from a state file when the agent's knowledge begins. It is zero if the file does not record that.
func InstallTime(path string) (time.Time, error) {
	r, err := store.OpenReader(path)
	if err != nil {
		return time.Time{}, err
	}
	defer r.Close()
	b, err := r.Extra(beganKey)
	return parseBegan(b), err
}

func parseBegan(b []byte) time.Time {
	if len(b) != 8 {
		return time.Time{}
	}
	return time.Unix(int64(binary.LittleEndian.Uint64(b)), 0)
}
