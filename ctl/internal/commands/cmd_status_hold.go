package commands

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/control"
)

// holdLines prints what status says of sources that are asked about before they are accepted.
func holdLines(h *control.Hold, p line) {
	state := "on"
	switch {
	case !h.IPv4 && !h.IPv6:
		state = "not now: " + h.Why
	case !h.IPv6:
		state = "on for IPv4"
	case !h.IPv4:
		state = "on for IPv6"
	}
	p("before", "%s; a listing of %s refuses a source before it is accepted; the lists are asked about %s a second at most", state, points(h.Points), count(h.Budget, "new source", "new sources"))
	t := fmt.Sprintf("%d asked about, %d refused, %d clean, %d without an answer in time, %d spared", h.Held, h.Listed, h.Clean, h.Unanswered, h.Spared)
	if n := h.Busy + h.Untold; n > 0 {
		t += fmt.Sprintf(", %d let in because too many came", n)
	}
	p("", "%s; %.0f ms; %s never asked about", t, h.Millis, count(h.Known, "known sender is", "known senders are"))
}
