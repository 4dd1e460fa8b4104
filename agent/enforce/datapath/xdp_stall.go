package datapath

import (
	"slices"
	"strings"
	"time"
)

// This file detects a stall: packets arrive on an interface, but the BPF program sees none of them. Some drivers lose a
// native XDP program while the kernel still reports it as attached.
//
// Once a minute, the detector compares the packets that each interface has received with those that the program has
// seen. At the first stall, it asks for the program to be attached again. If that does not help, or the stall soon
// returns, it asks for another attach mode.

// PacketCounts holds cumulative packet counters. Only their increase matters.
type PacketCounts struct {
	Received         map[string]uint64 // packets received, by protected interface
	Processed        uint64            // packets whose headers the program could read, on all interfaces
	NativeInterfaces []string          // interfaces with native XDP, which runs first and sees every packet
}

// Remedy is the action that the agent should take when the BPF program sees no packets.
type Remedy int

// These constants are the ways to fix a BPF program that sees no packets, in the order in which they are tried.
const (
	NoRemedy         Remedy = iota
	Reattach                // attach the program again in the same attach mode
	SwitchAttachMode        // attach in another mode on the stalled interfaces
)

const (
	// An interface has stalled if, in a minute, it receives minStallPackets packets plus stallRatio times as many as
	// the program saw in total. The few packets that the program saw are then assumed to come from other interfaces.
	minStallPackets = 100
	stallRatio      = 10

	// stallRepeatWindow is how long after a remedy a new stall counts as the same problem.
	stallRepeatWindow = 10 * time.Minute
)

// A stallDetector detects stalls and chooses their remedies. The zero value is ready to use.
type stallDetector struct {
	lastCounts        PacketCounts
	lastProcessed     uint64   // packets that the program saw in the last minute
	stalledInterfaces []string // interfaces whose packets the program currently does not see
	lastRemedy        Remedy
	lastRemedyAt      time.Time // time at which lastRemedy was applied
	recovered         bool      // whether the program has seen packets since it was last reattached
}

// ObserveCounters detects interfaces whose packets the BPF program does not see, and returns them with the remedy to
// try. It must be called once a minute with the current counters. After all remedies have failed, it returns NoRemedy
// until stallRepeatWindow has passed.
func (d *stallDetector) ObserveCounters(now time.Time, counts PacketCounts) (Remedy, []string) {
	previous := d.lastCounts
	if counts.Processed < previous.Processed {
		previous = PacketCounts{} // the counters were reset
	}
	seen := counts.Processed - previous.Processed
	recentlySeen := d.lastProcessed + seen // use two samples, because a NIC may update its counters a second late
	d.lastCounts = counts
	d.lastProcessed = seen

	// Find the interfaces that have received far more packets than the program has seen.
	d.stalledInterfaces = nil
	for name, received := range counts.Received {
		if recentlySeen > 0 && !slices.Contains(counts.NativeInterfaces, name) {
			// Without native XDP, the counts cannot be compared: packets are coalesced before the program sees them,
			// and another XDP program may be dropping a flood.
			continue
		}
		before, known := previous.Received[name]
		if known && received >= before+minStallPackets+stallRatio*recentlySeen {
			d.stalledInterfaces = append(d.stalledInterfaces, name)
		}
	}
	slices.Sort(d.stalledInterfaces)
	if d.stalledInterfaces == nil {
		d.recovered = d.recovered || seen > 0
		return NoRemedy, nil
	}

	// Choose the next remedy.
	isRepeat := now.Sub(d.lastRemedyAt) <= stallRepeatWindow
	isNewProblem := !isRepeat && d.recovered
	switch {
	case isRepeat && d.lastRemedy == SwitchAttachMode && !d.recovered: // all remedies have just failed
		return NoRemedy, d.stalledInterfaces
	case d.lastRemedy == NoRemedy || isNewProblem:
		d.lastRemedy = Reattach
	default:
		d.lastRemedy = SwitchAttachMode
	}

	d.lastRemedyAt = now
	d.recovered = false
	return d.lastRemedy, d.stalledInterfaces
}

// stallWarning returns the warning about the stalled interfaces, or "" if there are none.
func (d *stallDetector) stallWarning() string {
	if d.stalledInterfaces == nil {
		return ""
	}

	text := strings.Join(d.stalledInterfaces, ", ") + ": the eBPF filter sees none of the incoming packets " +
		"or cannot read their headers, so blocks are not enforced there"
	if d.lastRemedy == SwitchAttachMode {
		return text + "; reattaching did not help, so tcx or clsact is being tried (with `attach: auto`); " +
			"if this persists, check `bpftool net` for other programs that take the packets first, " +
			"and `dmesg` for driver errors"
	}
	return text + "; the filter is being reattached"
}
