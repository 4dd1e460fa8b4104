package api

import (
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
)

// maxLogLag is the lag at which the live view reports that a log input is falling behind.
const maxLogLag = 10 * time.Second

// Live returns the data for the live view, which polls every second. It does not scan the blocklist.
func (h *StatusHandler) Live(newest int) control.Live {
	s := h.QuickStatus()
	l := control.Live{
		Node:     s.Node,
		DryRun:   s.DryRun,
		Off:      s.Off,
		Blocks:   s.Blocks.Blocks,
		Newest:   []control.Listed{},
		Warnings: s.Warnings,
	}
	for reason, n := range s.Packets {
		if strings.HasPrefix(reason, "drop") {
			l.Dropped += n
		}
	}
	for _, b := range h.opts.Table.Latest(newest, s.Now) {
		l.Newest = append(l.Newest, control.Listed{Listed: b, Drops: datapath.DropCount(h.opts.Shield, b.Prefix)})
	}
	h.opts.Evidence.FillReasons(l.Newest)
	l.Behind = slices.DeleteFunc(s.Inputs, func(i control.Input) bool {
		return i.LastError == "" && i.LagSeconds < maxLogLag.Seconds()
	})
	return l
}
