package commands

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/control"
)

// printPreAcceptStatus prints the status of the pre-accept check, which queries DNSBLs before a connection is accepted.
func printPreAcceptStatus(h *control.PreAcceptStatus, p fieldPrinter) {
	state := "on"
	switch {
	case !h.IPv4 && !h.IPv6:
		state = "not now: " + h.Why
	case !h.IPv6:
		state = "on for IPv4"
	case !h.IPv4:
		state = "on for IPv6"
	}
	p("before", "%s; a listing of %s refuses a source before it is accepted; the lists are asked about %s a second at most", state, formatPoints(h.Points), pluralize(h.Budget, "new source", "new sources"))
	t := fmt.Sprintf("%d asked about, %d refused, %d clean, %d without an answer in time, %d spared", h.Held, h.Listed, h.Clean, h.Unanswered, h.Spared)
	if n := h.Busy + h.Untold; n > 0 {
		t += fmt.Sprintf(", %d let in because too many came", n)
	}
	p("", "%s; %.0f ms; %s never asked about", t, h.Millis, pluralize(h.Known, "known sender is", "known senders are"))
}
