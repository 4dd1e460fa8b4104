package api

import (
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
)

// maxLogLag is the lag at which the live view reports that a log input is falling behind.
const maxLogLag = 10 * time.Second

// Live returns the data for the live view, which polls every second. It does not scan the blocklist.
func (h *StatusHandler) Live(newest int) control.Live {
	status := h.QuickStatus()
	live := control.Live{
		Node:     status.Node,
		DryRun:   status.DryRun,
		Off:      status.Off,
		Blocks:   status.Blocks.Blocks,
		Newest:   []control.Listed{},
		Warnings: status.Warnings,
	}

	// Packets are counted by reason, and the reasons for drops have names such as drop_exact.
	for reason, n := range status.Packets {
		if strings.HasPrefix(reason, "drop") {
			live.Dropped += n
		}
	}

	for _, listed := range h.opts.Table.Latest(newest, status.Now) {
		drops := datapath.DropCount(h.opts.Shield, listed.Prefix)
		live.Newest = append(live.Newest, control.Listed{Listed: listed, Drops: drops})
	}
	h.opts.Evidence.SetReasons(live.Newest)

	live.Behind = slices.DeleteFunc(status.Inputs, func(input control.Input) bool {
		return input.LastError == "" && input.LagSeconds < maxLogLag.Seconds()
	})
	return live
}
