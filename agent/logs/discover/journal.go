package discover

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/logs/daemons"
)

// journalState describes which mail servers log to the journal.
type journalState struct {
	exists     bool             // the host has a journal
	units      map[int][]string // mail server units with records, by index into daemons.All
	otherUnits []string         // units of programs that are not mail servers
	err        error            // why the units of an existing journal could not be listed
}

// These constants limit the units that are recorded for a mail server.
const (
	maxUnitNameLen = 255
	maxUnits       = 64
)

// journalUnits queries the journal for the units that have written to it. socketDir is the directory of journald's
// sockets.
func journalUnits(ctx context.Context, journalctl []string, socketDir string) journalState {
	state := journalState{units: map[int][]string{}}
	if _, err := exec.LookPath(journalctl[0]); err != nil {
		return state // without journalctl, the journal cannot be read anyway
	}
	_, err := os.Stat(socketDir)
	state.exists = err == nil

	args := append(slices.Clone(journalctl), "--no-pager", "--field=_SYSTEMD_UNIT")
	list, err := privsep.Output(ctx, args[0], args[1:]...)
	if err != nil {
		if state.exists {
			state.err = err
		}
		return state
	}

	for unit := range strings.Lines(list) {
		unit = strings.TrimSpace(unit)
		if unit == "" {
			continue
		}

		state.exists = true // it has records, even if journald's sockets are not visible
		switch server := daemons.ForUnit(unit); {
		case server == daemons.None:
			state.otherUnits = append(state.otherUnits, unit)
		case len(unit) <= maxUnitNameLen && len(state.units[server]) < maxUnits:
			state.units[server] = append(state.units[server], unit)
		}
	}

	for _, list := range state.units {
		slices.Sort(list)
	}
	return state
}

// lastRecordTime returns when any of the units last wrote to the journal.
func lastRecordTime(ctx context.Context, journalctl, units []string) (at time.Time, ok bool) {
	args := append(slices.Clone(journalctl), "--no-pager", "--quiet", "--lines=1",
		"--output=json", "--output-fields=_UID")
	for _, u := range units {
		args = append(args, "--unit="+u)
	}

	out, err := privsep.Output(ctx, args[0], args[1:]...)
	if err != nil {
		return at, false
	}

	// The record has a field such as "__REALTIME_TIMESTAMP" : "1795316820774834", with or without the spaces.
	_, micros, _ := strings.Cut(strings.ReplaceAll(out, " ", ""), `"__REALTIME_TIMESTAMP":"`)
	micros, _, _ = strings.Cut(micros, `"`)
	n, err := strconv.ParseInt(micros, 10, 64)
	return time.UnixMicro(n), err == nil
}
