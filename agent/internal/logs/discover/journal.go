package discover

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/logs/daemons"
)

// journalState describes which mail servers log to the journal.
type journalState struct {
	exists     bool             // the host has a journal
	units      map[int][]string // mail server units with records, by index into daemons.All
	otherUnits []string         // units of programs that are not mail servers
	err        error
}

// These constants limit the units that are recorded for a mail server.
const (
	maxUnitNameLen = 255
	maxUnits       = 64
)

// journalUnits queries the journal for the units that have written to it. socketDir is the directory of journald's
// sockets.
func journalUnits(ctx context.Context, journalctl []string, socketDir string) journalState {
	j := journalState{units: map[int][]string{}}
	if _, err := exec.LookPath(journalctl[0]); err != nil {
		return j
	}
	_, err := os.Stat(socketDir)
	j.exists = err == nil

	args := append(slices.Clone(journalctl), "--no-pager", "--field=_SYSTEMD_UNIT")
	list, err := privsep.Output(ctx, args[0], args[1:]...)
	if err != nil {
		if j.exists {
			j.err = err
		}
		return j
	}

	for unit := range strings.Lines(list) {
		unit = strings.TrimSpace(unit)
		j.exists = j.exists || unit != ""
		switch server := daemons.ForUnit(unit); {
		case unit == "":
		case server < 0:
			j.otherUnits = append(j.otherUnits, unit)
		case len(unit) <= maxUnitNameLen && len(j.units[server]) < maxUnits:
			j.units[server] = append(j.units[server], unit)
		}
	}

	for _, list := range j.units {
		slices.Sort(list)
	}
	return j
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

	_, micros, _ := strings.Cut(strings.ReplaceAll(out, " ", ""), `"__REALTIME_TIMESTAMP":"`)
	micros, _, _ = strings.Cut(micros, `"`)
	n, err := strconv.ParseInt(micros, 10, 64)
	return time.UnixMicro(n), err == nil
}
