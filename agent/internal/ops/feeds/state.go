package feeds

import (
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// State is how a feed fares.
type State struct {
	Feed
	InForce bool
	Checked time.Time // when its list was last known to be the present one
	Next    time.Time // when it is asked next; zero for files and CrowdSec, which are asked all the time
	Problem string    // of the last try
	Since   time.Time // of the problem
	Waiting *Waiting
}

// States returns how the feeds fare that the config names.
func (f *Feeds) States() (list []State) {
	for _, w := range f.watched() {
		r := w.record()
		s := State{Feed: w.Feed, Checked: r.Checked, Problem: r.Problem, Since: r.Since, Waiting: r.Waiting}
		_, s.InForce = w.inForce()
		if w.URL != "" {
			s.Next = r.Next
		}
		list = append(list, s)
	}
	return list
}

// patience is how long a file or CrowdSec may fail before somebody is told. A URL may fail for some of its turns.
const (
	patience = 10 * time.Minute
	turns    = 3
)

// Warning says what somebody should do about the feed. It is empty if nobody needs to.
func (s *State) Warning(now time.Time) string {
	if w := s.Waiting; w != nil {
		rest := "it blocks nobody until then"
		if s.InForce {
			rest = "the list before stays in force"
		}
		return fmt.Sprintf("feed %s: the new list waits until you agree, because %s%s; %s; `mxshieldctl feed accept %s` brings it into force", s.Name, w.Why, named(w), rest, s.Name)
	}
	if s.Problem == "" {
		return ""
	}
	limit, what := patience, "is not read"
	if s.URL != "" && s.InForce {
		limit, what = turns*s.Every, "is old"
	}
	since := s.Checked
	if !s.InForce {
		since, what = s.Since, "blocks nobody"
	}
	if now.Sub(since) < limit {
		return ""
	}
	return fmt.Sprintf("feed %s %s since %s: %s: %s", s.Name, what, since.Local().Format("2006-01-02 15:04 MST"), s.From(), s.Problem)
}

// named names the known senders on a list that waits.
func named(w *Waiting) string {
	if len(w.Senders) == 0 {
		return ""
	}
	var list []string
	for _, p := range w.Senders {
		list = append(list, address(p))
	}
	if w.Known > len(list) {
		list = append(list, "...")
	}
	return " (" + strings.Join(list, " ") + ")"
}

// address leaves out the length of a prefix that is one address.
func address(p netip.Prefix) string {
	if p.IsSingleIP() {
		return p.Addr().String()
	}
	return p.String()
}
