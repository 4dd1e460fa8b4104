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

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
)

// This file prints the results of a replay: a table of the blocks, the exempt sources, the totals and a conclusion.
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

	r.printBlocks()
	r.printExemptions(summary)
	if len(r.blocks) > 0 || len(summary.Exempt) > 0 {
		fmt.Fprintln(r.stdout)
	}

	r.printLinef("Read %s in %.1f s (%.0f lines/s): %s, %s, %s",
		hint.Count(summary.Lines, "line", "lines"), summary.Seconds, summary.LinesPerSecond,
		hint.Count(summary.Events, "event", "events"),
		hint.Count(summary.Logins, "successful login", "successful logins"),
		hint.Count(summary.Authenticated, "authenticated message", "authenticated messages"))
	r.printLinef("Result: %s (%d with accepted mail, %d with logins), %s",
		hint.Count(summary.Blocks, "block", "blocks"), summary.BlocksWithMail, summary.BlocksWithLogins,
		hint.Count(summary.ExemptCount, "exempt client", "exempt clients"))
	r.printConclusion("mxshield")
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

// printBlocks prints the table of blocks. ACCEPTED and LOGINS are folded last, because they reveal false positives.
func (r *replay) printBlocks() {
	t := table{
		headings: []string{
			"TIME", "PREFIX", "CAUSE", "PORTS", "BLOCKED AFTER", "LINES SAVED", "ACCEPTED", "LOGINS", "EVIDENCE",
		},
		foldable: []string{"EVIDENCE", "LINES SAVED", "BLOCKED AFTER", "PORTS", "CAUSE", "LOGINS", "ACCEPTED"},
	}

	for _, b := range r.blocks {
		timeToBlock := time.Duration(b.SecondsToBlock * float64(time.Second)).Round(time.Second)
		evidence := b.Evidence + b.rulesSuffix() + b.liftedSuffix() + b.missingLookupsSuffix()
		t.addRow(formatLocalTime(b.BlockedAt), control.ShortPrefix(b.Prefix), b.Cause, r.blockedPorts(b.Scope),
			hint.Duration(timeToBlock), b.LaterOffences, b.Accepted, b.Logins, evidence)
	}
	t.print(r.stdout, r.opts.termWidth)
}

// blockedPorts returns the PORTS column for a block: the MX ports, such as "25", or "all".
func (r *replay) blockedPorts(scope block.Scope) string {
	if scope == block.ScopeAll {
		return "all"
	}
	return strings.ReplaceAll(hint.List(r.cfg.Ports.MX), " ", "")
}

// rulesSuffix returns the rules that caused the block, formatted to follow the evidence.
func (b *simulatedBlock) rulesSuffix() string {
	rules := control.DescribeRules(b.Rules)
	if rules == "" || strings.HasPrefix(b.Evidence, rules+", ") { // the rules would only repeat the evidence
		return ""
	}
	return " (blocked for " + rules + ")"
}

// liftedSuffix returns the time at which a trial ended the block, formatted to follow the evidence.
func (b *simulatedBlock) liftedSuffix() string {
	if b.Lifted.IsZero() {
		return ""
	}
	return "; lifted by a trial at " + formatLocalTime(b.Lifted)
}

// missingLookupsSuffix returns the failed or skipped DNS lookups, formatted to follow the evidence.
func (b *simulatedBlock) missingLookupsSuffix() string {
	if len(b.MissingLookups) == 0 {
		return ""
	}

	var names []string
	for _, lookup := range b.MissingLookups {
		names = append(names, lookupDisplayNames[lookup])
	}
	return "; " + hint.JoinWithAnd(names) + " exemptions not checked"
}

// printExemptions prints the exempt sources and the notices. The notice that a source delivers a large share of the
// site's mail is omitted if that source is already printed as exempt.
func (r *replay) printExemptions(summary *replaySummary) {
	for _, exempt := range summary.Exempt {
		r.printLinef("exempt: %s %s: %s (%s: %s)",
			formatLocalTime(exempt.ExemptedAt), control.ShortPrefix(exempt.Source),
			exempt.Rule, control.DescribeCause(exempt.Cause), exempt.Evidence)
	}
	for _, notice := range summary.Notices {
		if r.exemptSources[notice.ExemptSource] == nil {
			r.printLinef("note: %s: %s", formatLocalTime(notice.Since), notice.Text)
		}
	}
}

// printConclusion ends the output with a plain-language summary for the operator.
func (r *replay) printConclusion(subject string) {
	if text := r.conclusion(subject); text != "" {
		fmt.Fprintf(r.stdout, "\n%s\n", wrap(text, "", r.opts.termWidth))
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
	text := fmt.Sprintf(format, args...)
	fmt.Fprintln(r.stdout, wrap(text, foldIndent, r.opts.termWidth))
}

func formatLocalTime(t time.Time) string { return t.Local().Format(time.DateTime) }
