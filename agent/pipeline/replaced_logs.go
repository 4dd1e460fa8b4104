package pipeline

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/logs/discover"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// This file keeps lines from counting twice if one log replaces another between two runs, as when the config names a
// container's mail.log instead of its output. The checkpoint of one log means nothing in another, so the backlog of a
// new log is skipped up to the time that the replaced logs had reached.
//
// The same applies if Exim's reject log is added, because it repeats lines of the main log.

// logTimesKey is the state file key of logTimes.
const logTimesKey = "log times"

// logTimes records up to which time the logs have been read. Each time is in the zone of its log's timestamps.
type logTimes struct {
	Reached  map[string]time.Time `json:"reached"`  // by input ID; only for logs that have had a recognized line
	Replaced time.Time            `json:"replaced"` // latest time reached by a log that is no longer read

	previous map[string]time.Time // Reached as the previous run left it
	unsaved  bool
}

// restore loads the saved times. The logs that are not active have been replaced.
func (t *logTimes) restore(saved []byte, active []stream.Input) {
	_ = json.Unmarshal(saved, t) // there are none at the first start
	t.previous = t.Reached
	t.Reached = map[string]time.Time{}

	for id, reached := range t.previous {
		if slices.ContainsFunc(active, func(in stream.Input) bool { return in.ID() == id }) {
			t.Reached[id] = reached
		} else {
			t.Replaced = stream.Later(t.Replaced, reached)
		}
	}
}

func (p *Pipeline) saveLogTimes() ([]byte, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.logTimes.unsaved {
		return nil, false
	}

	p.logTimes.unsaved = false
	saved, _ := json.Marshal(p.logTimes)
	return saved, true
}

// recordLogTimeLocked records that the log of a batch has been read up to a line.
func (p *Pipeline) recordLogTimeLocked(batch *stream.Batch, line []byte) {
	at, ok := p.parser.Timestamp(line, batch.ReadTime)
	if !ok {
		return
	}

	// Another log may have a slightly later or more precise timestamp for the same line.
	at = at.Add(time.Second)
	if at.After(batch.ReadTime) {
		at = batch.ReadTime
	}

	id := cmp.Or(batch.Parent, batch.Input)
	p.logTimes.Reached[id] = stream.Later(p.logTimes.Reached[id], at.In(batch.ReadTime.Location()))
	p.logTimes.unsaved = true
}

// repeatsUntil returns the time up to which other logs have delivered the lines of the input with the given ID. It
// returns the zero time if the input continues from the previous run.
func (t *logTimes) repeatsUntil(id string) time.Time {
	if _, isContinued := t.previous[id]; isContinued {
		return time.Time{}
	}

	until := t.Replaced
	for other, reached := range t.previous {
		if discover.ReadsRejectLog([]string{id}, strings.TrimPrefix(other, "file:")) {
			until = stream.Later(until, reached)
		}
	}
	return until
}

// dropRepeatedLocked returns those lines of a batch that no other log has delivered in an earlier run.
func (p *Pipeline) dropRepeatedLocked(batch *stream.Batch, lines [][]byte) [][]byte {
	until := p.logTimes.repeatsUntil(cmp.Or(batch.Parent, batch.Input))
	if until.IsZero() || p.opts.Inputs.HasCaughtUp(batch.Input) {
		return lines
	}

	// The zone of a file's old lines cannot be detected. A copy of a line has the zone of the original.
	ref := batch.ReadTime
	if ref.Location() == time.Local {
		ref = ref.In(until.Location())
	}
	return slices.DeleteFunc(slices.Clone(lines), func(line []byte) bool {
		at, ok := p.parser.Timestamp(line, ref)
		return ok && !at.After(until)
	})
}
