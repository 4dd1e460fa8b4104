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
	Active        bool
	LastConfirmed time.Time // when the list was last confirmed to be current
	NextRequest   time.Time // zero for files and CrowdSec, which are polled continuously
	LastError     string    // error of the last attempt
	FailingSince  time.Time // when the current run of failures began
	Pending       *PendingList
}

// States returns the status of each configured feed.
func (f *Feeds) States() (list []State) {
	for _, w := range f.currentWorkers() {
		r := w.loadRecord()
		s := State{
			Feed:          w.Feed,
			LastConfirmed: r.LastConfirmed,
			LastError:     r.LastError,
			FailingSince:  r.FailingSince,
			Pending:       r.Pending,
		}
		_, s.Active = w.activeList()
		if w.URL != "" {
			s.NextRequest = r.NextRequest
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

// Warning returns a warning for the operator, or "" if the feed needs no attention.
func (s *State) Warning(now time.Time) string {
	if w := s.Pending; w != nil {
		rest := "the feed blocks nothing until then"
		if s.Active {
			rest = "the previous list stays active"
		}
		return fmt.Sprintf("feed %s: an update is held for approval because %s%s; %s; run `mxshieldctl feed accept %s` to activate it", s.Name, w.Reason, formatKnownSenders(w), rest, s.Name)
	}
	if s.LastError == "" {
		return ""
	}
	limit := failureWarningDelay
	what := "has failed to load"
	if s.URL != "" && s.Active {
		limit = maxMissedRefreshes * s.Interval
		what = "has not been updated"
	}
	since := s.LastConfirmed
	if !s.Active {
		since = s.FailingSince
		what = "has had no list to enforce"
	}
	if now.Sub(since) < limit {
		return ""
	}
	return fmt.Sprintf("feed %s %s since %s: %s: %s", s.Name, what, since.Local().Format("2006-01-02 15:04 MST"), s.Location(), s.LastError)
}

// formatKnownSenders formats the known senders on a pending list for a warning.
func formatKnownSenders(w *PendingList) string {
	if len(w.Senders) == 0 {
		return ""
	}
	var list []string
	for _, p := range w.Senders {
		list = append(list, control.ShortPrefix(p))
	}
	if w.KnownSenders > len(list) {
		list = append(list, "...")
	}
	return " (" + strings.Join(list, ", ") + ")"
}
