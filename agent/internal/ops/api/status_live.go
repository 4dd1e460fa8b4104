package api

import (
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
)

// late is how old the newest line may be that was read of a log, while there is more to read.
const late = 10 * time.Second

// Live answers a screen that asks each second. It walks over no table.
func (h *StatusHandler) Live(newest int) control.Live {
	s := h.Figures()
	l := control.Live{Node: s.Node, DryRun: s.DryRun, Off: s.Off, Blocks: s.Blocks.Blocks, Newest: []control.Listed{}, Warnings: s.Warnings}
	for reason, n := range s.Packets {
		if strings.HasPrefix(reason, "drop") {
			l.Dropped += n
		}
	}
	for _, b := range h.o.Table.Latest(newest, s.Now) {
		l.Newest = append(l.Newest, control.Listed{Listed: b, Drops: datapath.DropsOf(h.o.Shield, b.Prefix)})
	}
	h.o.Pipeline.Reasons(l.Newest)
	l.Behind = slices.DeleteFunc(s.Inputs, func(i control.Input) bool { return i.LastError == "" && i.LagSeconds < late.Seconds() })
	return l
}
