package datapath

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file detects that blocked sources reach the mail server although the eBPF filter is on, and that a log is not a
// mail log. For example, if 198.51.100.7 was blocked at 12:00 and the log shows a new connection from it at 12:05, its
// packets bypass the filter, perhaps on an interface that is not protected. Each such inconsistency becomes one warning
// with a hint.
//
// The agent passes in timestamped observations and gets warnings back. The detector cannot notice anything on a host
// where the agent sees neither packets nor log lines.
//
// If the mail server logs no connections, as with Exim and Sendmail by default, the warning about a bypass takes at
// least 15 minutes. With an open submission port, it needs a source that is blocked on all ports, unless Postfix's log
// names that service.

// These thresholds are chosen so that a quiet, correctly configured host raises no warning.
const (
	// minBypassSources is the number of blocked sources that must get through to raise a warning.
	minBypassSources = 3
	// maxBypassSources limits the sources that are remembered. More would not change the warning.
	maxBypassSources = 100
	// bypassWindow is the period over which blocked sources that got through are counted.
	bypassWindow = time.Hour
	// maxUnparsedLines is the number of lines that a log may deliver without a recognized one. After that, the log
	// is assumed to belong to another program or to have an unknown format.
	maxUnparsedLines = 300
	// inputMemory is how long a recognized line shows that a log is understood, and how long an idle log is remembered.
	inputMemory = 24 * time.Hour
)

// BypassDetector detects traffic that bypasses the BPF program and logs without a recognized line. It is not safe
// for concurrent use. The zero value is ready to use.
type BypassDetector struct {
	bypasses      []bypass              // at most one for each source
	inputs        map[string]inputStats // by the ID of the log input
	stallDetector                       // detects interfaces whose packets the program does not see
}

// A bypass records that a blocked source has reached the mail server.
type bypass struct {
	source netip.Addr
	at     time.Time // of its latest session
	path   string    // tells the operator how its packets appear to arrive
}

// inputStats describes a log input.
type inputStats struct {
	lines                    int // number of lines since the last recognized one
	lastLine, lastRecognized time.Time
}

// ObserveSession records a session of a blocked source that the filter should have prevented. at is the session's log
// timestamp. describePath explains how the packets appear to arrive.
func (d *BypassDetector) ObserveSession(source netip.Addr, at time.Time, describePath func() string) {
	d.expireBypasses(at)
	i := slices.IndexFunc(d.bypasses, func(b bypass) bool { return b.source == source })
	if i >= 0 {
		d.bypasses[i].at = at
	} else if len(d.bypasses) < maxBypassSources {
		d.bypasses = append(d.bypasses, bypass{source: source, at: at, path: describePath()})
	}
}

func (d *BypassDetector) expireBypasses(now time.Time) {
	d.bypasses = slices.DeleteFunc(d.bypasses, func(b bypass) bool { return now.Sub(b.at) > bypassWindow })
}

// CountLines records that the log input id delivered some lines, and whether a parser has recognized any of them.
func (d *BypassDetector) CountLines(id string, lines int, isRecognized bool, now time.Time) {
	if lines == 0 {
		return
	}
	if d.inputs == nil {
		d.inputs = map[string]inputStats{}
	}

	stats := d.inputs[id]
	stats.lines += lines
	stats.lastLine = now
	if isRecognized {
		stats.lines = 0
		stats.lastRecognized = now
	}
	d.inputs[id] = stats
}

// Warnings returns the current warnings by key. A warning keeps its key while the problem lasts, and its text changes
// only when there is something new to log.
func (d *BypassDetector) Warnings(now time.Time) map[string]string {
	all := map[string]string{}
	if text := d.stallWarning(); text != "" {
		all["still"] = text
		d.bypasses = nil // the BPF program sees no packets, which already explains why blocked sources got through
	}

	d.expireBypasses(now)
	if len(d.bypasses) >= minBypassSources {
		all["passed"] = d.bypassWarning()
	}

	for id, stats := range d.inputs {
		switch {
		case now.Sub(stats.lastLine) >= inputMemory:
			delete(d.inputs, id)
		case now.Sub(stats.lastRecognized) >= inputMemory && stats.lines >= maxUnparsedLines:
			all["unread "+id] = id + ": hundreds of lines were read, but none is a mail server event; " +
				"set `logs` in the config to the mail server's log " +
				"(`mxshield-agent check` lists the logs that it finds)"
		}
	}
	return all
}

// bypassWarning returns the warning about blocked sources that reached the mail server. It ends with the path that most
// of them took, as in "3 blocked clients reached the mail server in the last hour, most recently 198.51.100.7 at
// 12:05:00: they arrive on eth1, which is not protected; ...".
func (d *BypassDetector) bypassWarning() string {
	sourcesByPath := map[string]int{}
	for _, b := range d.bypasses {
		sourcesByPath[b.path]++
	}
	byFrequency := slices.SortedFunc(maps.Keys(sourcesByPath), func(a, b string) int {
		return cmp.Or(sourcesByPath[b]-sourcesByPath[a], strings.Compare(a, b))
	})

	last := slices.MaxFunc(d.bypasses, func(a, b bypass) int { return a.at.Compare(b.at) })
	return fmt.Sprintf("%s reached the mail server in the last hour, most recently %s at %s: %s",
		hint.Count(len(d.bypasses), "blocked client", "blocked clients"),
		last.source, control.LocalTime(last.at), byFrequency[0])
}
