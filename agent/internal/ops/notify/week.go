package notify

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// weekAt is when the weekly page is due: on Monday at this hour, by the clock of this host.
const weekAt = 7

// Count is what happened since the last weekly page.
type Count struct {
	Dropped uint64 `json:"dropped"` // packets
	Blocked uint64 `json:"blocked"` // sources that this host blocked
	LetIn   uint64 `json:"let_in"`  // blocked sources that people let in: these blocks were wrong
	Spared  uint64 `json:"spared"`  // sources that offended and were not blocked, counted once an hour
	// OwnWish names the blocked senders who let themselves in. There are few, because the agent allows few.
	OwnWish []string `json:"own_wish,omitempty"`
}

type week struct {
	Count
	Since time.Time `json:"since,omitzero"`
	Next  time.Time `json:"next,omitzero"`
}

// look returns the weekly page when it is due. next is what people should do next, or empty.
func (w *week) look(now time.Time, next string) (m Message, due bool) {
	if w.Since.IsZero() || w.Since.After(now) || w.Next.Sub(now) > 8*day {
		w.Since, w.Next = now, nextMonday(now)
	}
	if now.Before(w.Next) {
		return m, false
	}
	if now.Sub(w.Since) < day { // too little for a page
		w.Next = nextMonday(now)
		return m, false
	}
	m = Message{
		ID: newID(), Time: now, Event: "week", State: Report, Act: next != "",
		Subject: fmt.Sprintf("weekly: %s blocked, %s let in by hand", Number(w.Blocked), Number(w.LetIn)),
		Lines: []string{
			"Since " + clock(w.Since) + ":",
			fmt.Sprintf("%s packets dropped", Number(w.Dropped)),
			fmt.Sprintf("%s sources blocked", Number(w.Blocked)),
			fmt.Sprintf("%s let in by hand (wrongly blocked)", Number(w.LetIn)),
			fmt.Sprintf("%s spared (known or allowed senders)", Number(w.Spared)),
		},
	}
	if len(w.OwnWish) > 0 {
		m.Lines = append(m.Lines, fmt.Sprintf("%s let in by their own wish:", Number(uint64(len(w.OwnWish)))))
		for list := range slices.Chunk(w.OwnWish, 5) {
			m.Lines = append(m.Lines, strings.Join(list, ", "))
		}
	}
	if next != "" {
		m.Lines = append(m.Lines, "Next step: "+Clean(next, maxLine))
	}
	*w = week{Since: now, Next: nextMonday(now)}
	return m, true
}

// nextMonday is when the next page is due.
func nextMonday(now time.Time) time.Time {
	now = now.Local()
	y, m, d := now.Date()
	for ahead := 0; ; ahead++ {
		if t := time.Date(y, m, d+ahead, weekAt, 0, 0, 0, time.Local); t.Weekday() == time.Monday && t.After(now) {
			return t
		}
	}
}
