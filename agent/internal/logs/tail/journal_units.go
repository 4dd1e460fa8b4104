package tail

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// journalState has the mail servers that write to the journal.
type journalState struct {
	there  bool             // there is a journal
	units  map[int][]string // by index into daemons
	others []string         // of programs that are no mail servers
	err    error
}

// journalUnits asks the journal which units have written to it. folder has journald's sockets.
func journalUnits(ctx context.Context, journalctl []string, folder string) journalState {
	j := journalState{units: map[int][]string{}}
	if _, err := exec.LookPath(journalctl[0]); err != nil {
		return j
	}
	_, err := os.Stat(folder)
	j.there = err == nil
	args := append(slices.Clone(journalctl), "--no-pager", "--field=_SYSTEMD_UNIT")
	list, err := privsep.Output(ctx, args[0], args[1:]...)
	if err != nil {
		if j.there {
			j.err = err
		}
		return j
	}
	for u := range strings.Lines(list) {
		u = strings.TrimSpace(u)
		j.there = j.there || u != ""
		if who := ownerOf(u); who >= 0 && len(u) < 256 && len(j.units[who]) < 64 {
			j.units[who] = append(j.units[who], u)
		} else if who < 0 && u != "" {
			j.others = append(j.others, u)
		}
	}
	for _, list := range j.units {
		slices.Sort(list)
	}
	return j
}

// lastRecord returns when units last wrote to the journal.
func lastRecord(ctx context.Context, journalctl, units []string) (at time.Time, ok bool) {
	args := append(slices.Clone(journalctl), "--no-pager", "--quiet", "--lines=1", "--output=json", "--output-fields=_UID")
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
