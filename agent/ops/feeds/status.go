package feeds

import (
	"fmt"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// State is the current status of a configured feed.
type State struct {
	Feed
	sourceRecord
	Active bool // a list of the feed is enforced
}

// States returns the status of each configured feed.
func (f *Feeds) States() (list []State) {
	for _, w := range f.currentWorkers() {
		s := State{Feed: w.Feed, sourceRecord: w.loadRecord()}
		_, s.Active = w.activeList()
		if w.URL == "" {
			s.NextRequest = time.Time{} // files and CrowdSec are polled continuously
		}
		list = append(list, s)
	}
	return list
}

// These constants determine when a failing feed causes a warning. A URL feed with an active list causes one after three
// missed refreshes, and any other feed after ten minutes.
const (
	failureWarningDelay = 10 * time.Minute
	maxMissedRefreshes  = 3
)

// Warning returns a warning for the operator, or "" if the feed needs no attention. A feed needs attention if an update
// awaits approval, or if it has been failing for some time.
func (s *State) Warning(now time.Time) string {
	if s.Pending != nil {
		meanwhile := "the feed blocks nothing until then"
		if s.Active {
			meanwhile = "the previous list stays active"
		}
		return fmt.Sprintf("feed %s: an update is held for approval because %s%s; %s; "+
			"run `mxshieldctl feed accept %[1]s` to activate it",
			s.Name, s.Pending.Reason, formatKnownSenders(s.Pending), meanwhile)
	}
	if s.LastError == "" {
		return ""
	}

	problem := "has failed to load"
	since := s.LastConfirmed
	warnAfter := failureWarningDelay
	switch {
	case !s.Active:
		problem = "has had no list to enforce"
		since = s.FailingSince
	case s.URL != "":
		problem = "has not been updated"
		warnAfter = maxMissedRefreshes * s.Interval
	}
	if now.Sub(since) < warnAfter {
		return ""
	}

	return fmt.Sprintf("feed %s %s since %s: %s: %s",
		s.Name, problem, control.LocalTime(since), s.Location(), s.LastError)
}

// formatKnownSenders formats the known senders on a pending list for a warning, as in " (192.0.2.1, 192.0.2.7, ...)".
func formatKnownSenders(pending *PendingList) string {
	if len(pending.Senders) == 0 {
		return ""
	}

	var list []string
	for _, p := range pending.Senders {
		list = append(list, control.ShortPrefix(p))
	}
	if pending.KnownSenders > len(list) {
		list = append(list, "...")
	}
	return " (" + strings.Join(list, ", ") + ")"
}
