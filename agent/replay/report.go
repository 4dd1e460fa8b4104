package replay

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/textwrap"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
)

// This file prints the results of a replay. What matters most comes last, so that it stays on the screen: the blocked
// clients and their totals, the clients that were not blocked, the notices, the conclusion and the next step.
// With -o json, it prints one object for each block and then a replaySummary. With --events, it prints only events.

// sortBlocks orders the blocks by time, and then by prefix.
func (r *replay) sortBlocks() {
	slices.SortStableFunc(r.blocks, func(a, b *simulatedBlock) int {
		return cmp.Or(a.BlockedAt.Compare(b.BlockedAt), a.Prefix.Compare(b.Prefix))
	})
}

// printReport prints the blocks, the exemptions and the totals.
func (r *replay) printReport() {
	r.sortBlocks()
	summary := r.summarize()
	if r.opts.json {
		for _, b := range r.blocks {
			r.printJSON(b)
		}
		r.printJSON(summary)
		return
	}

	clients := r.clientRows()
	r.printClients(clients)
	r.printTotals(clients)
	r.printNotes(summary)

	r.printLinef("Read %s in %.1f s: %s, %s, %s",
		hint.Count(summary.Lines, "line", "lines"), summary.Seconds,
		hint.Count(summary.Events, "event", "events"),
		hint.Count(summary.Logins, "login", "logins"),
		hint.Count(summary.Authenticated, "authenticated message", "authenticated messages"))
	r.printConclusion("mxshield")
	r.printLinef("Next: %s.", r.nextStep(summary))
}

// summarize returns the totals, the exempt sources and the notices.
func (r *replay) summarize() *replaySummary {
	summary := &replaySummary{
		Lines:                  r.lineCount,
		Events:                 r.eventCount,
		Blocks:                 len(r.blocks),
		ExemptCount:            len(r.exemptSources),
		Logins:                 int(r.totalUsage.Logins),
		Authenticated:          int(r.totalUsage.Authenticated),
		SourcesWithUsage:       r.blockedSourcesWithUsage(),
		NotBlocked:             r.topOffenders(),
		UnconfirmedDNSBLCounts: map[string]int{},
		Notices:                slices.Concat(r.notices, r.newInstallationNotice(), r.proxyNotices(), r.blindnessNotices()),
		Seconds:                r.elapsed.Seconds(),
	}
	if summary.Seconds > 0 {
		summary.LinesPerSecond = float64(r.lineCount) / summary.Seconds
	}

	for _, b := range r.blocks {
		if b.Accepted > 0 {
			summary.BlocksWithMail++
		}
		if b.Logins > 0 {
			summary.BlocksWithLogins++
		}
	}

	for list, sources := range r.unconfirmedDNSBLClients {
		for a := range sources {
			if !r.latestBlocks.Contains(a) {
				summary.UnconfirmedDNSBLCounts[list]++
			}
		}
	}

	summary.Exempt = slices.SortedFunc(maps.Values(r.exemptSources), func(a, b *exemptSource) int {
		return cmp.Or(a.ExemptedAt.Compare(b.ExemptedAt), a.Source.Compare(b.Source))
	})
	return summary
}

// describeReason returns the reason for a verdict, such as "10 unknown recipients". It has no duration, because the
// evidence dates a storm by its detection, not by its start.
func describeReason(evidence score.Evidence) string {
	rules := control.DescribeRules(evidence.Reason())
	if rules == "" { // as for a network
		evidence.First = time.Time{}
		return evidence.Describe()
	}
	if evidence.IsFirewalled {
		rules += "; firewalled"
	} else if evidence.ExceedsAllowance {
		rules += "; over its allowance"
	}
	if evidence.Lists != "" {
		return rules + "; listed on " + evidence.Lists
	}
	return rules
}

// missingLookupsSuffix returns the failed or skipped DNS lookups, formatted to follow a reason.
func missingLookupsSuffix(lookups []string) string {
	if len(lookups) == 0 {
		return ""
	}
	return "; " + joinLookups(lookups) + " exemptions not checked"
}

func joinLookups(lookups []string) string {
	var names []string
	for _, lookup := range lookups {
		names = append(names, lookupDisplayNames[lookup])
	}
	return hint.JoinWithAnd(names)
}

// printConclusion prints a plain-language summary for the operator.
func (r *replay) printConclusion(subject string) {
	if text := r.conclusion(subject); text != "" {
		lines := textwrap.Lines("", text, 0, r.opts.termWidth)
		fmt.Fprintf(r.stdout, "\n%s\n", strings.Join(lines, "\n"))
	}
}

// printedEvent is a line of the JSON output with --events.
type printedEvent struct {
	File   string     `json:"file,omitempty"` // set only if there are several files
	Line   int        `json:"line"`
	Source netip.Addr `json:"source"`
	Event  string     `json:"event"`
	Count  int        `json:"count,omitempty"` // set only if it is more than 1
}

// printEvent writes an event as a JSON object, or as a line of text with the line number, the client, the kind and the
// count.
func (r *replay) printEvent(line *oldlogs.Line) {
	e := line.Event
	hasSeveralFiles := len(r.opts.files) > 1

	if !r.opts.json {
		if hasSeveralFiles {
			fmt.Fprintf(r.stdout, "%q ", line.File)
		}
		fmt.Fprintf(r.stdout, "%d %s %s %d\n", line.Number, e.Source, e.Kind, e.Count)
		return
	}

	printed := printedEvent{Line: line.Number, Source: e.Source, Event: e.Kind.String()}
	if hasSeveralFiles {
		printed.File = line.File
	}
	if e.Count > 1 {
		printed.Count = e.Count
	}
	r.printJSON(printed)
}

// printJSON writes v as one line of JSON.
func (r *replay) printJSON(v any) {
	_ = json.NewEncoder(r.stdout).Encode(v) // Flush reports any write error
}

// printLinef prints a line. If the terminal is too narrow for it, it continues on indented lines.
func (r *replay) printLinef(format string, args ...any) {
	printWrapped(r.stdout, "", fmt.Sprintf(format, args...), r.opts.termWidth)
}
