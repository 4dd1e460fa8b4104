package replay

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file prints the two tables of the text output: the blocked clients, and their totals by cause.

// A clientRow holds the blocks of one client or network, in chronological order. The first one gives the cause and the
// reason, because the evidence of later blocks includes events that the first would have prevented.
type clientRow []*simulatedBlock

// clientRows groups the sorted blocks by prefix.
func (r *replay) clientRows() (rows []clientRow) {
	index := map[netip.Prefix]int{}
	for _, b := range r.blocks {
		if i, ok := index[b.Prefix]; ok {
			rows[i] = append(rows[i], b)
			continue
		}
		index[b.Prefix] = len(rows)
		rows = append(rows, clientRow{b})
	}
	return rows
}

// blockCount returns how often the client was blocked. Firewalling a blocked client does not count.
func (row clientRow) blockCount() (n int) {
	for _, b := range row {
		if !b.isContinuation {
			n++
		}
	}
	return n
}

func (row clientRow) linesPrevented() (n int) {
	for _, b := range row {
		n += b.LaterOffences + b.laterStormEvents
	}
	return n
}

// reason returns the reason for the first block, what happened later, and the review, which may be nil.
func (row clientRow) reason(review *score.Review) string {
	first := row[0]
	var laterCauses []string
	lifts := 0
	for _, b := range row {
		if b.Cause != first.Cause && !slices.Contains(laterCauses, b.Cause.String()) {
			laterCauses = append(laterCauses, b.Cause.String())
		}
		if !b.Lifted.IsZero() {
			lifts++
		}
	}

	text := first.reason
	if len(laterCauses) > 0 {
		text += "; later blocked for " + hint.JoinWithAnd(laterCauses)
	}
	isFirewalled := func(b *simulatedBlock) bool { return b.isFirewalled }
	if slices.IndexFunc(row, isFirewalled) > 0 {
		text += "; later firewalled"
	}
	switch {
	case lifts == 1 && len(row) == 1:
		text += "; lifted at " + first.Lifted.Local().Format(time.DateTime)
	case lifts > 0:
		text += "; " + hint.Count(lifts, "block", "blocks") + " lifted"
	}
	if review == nil {
		return text
	}

	text += "; "
	if first.isNetwork {
		text += "one of its clients "
	}
	return text + review.Assessment().String() + " (in total: " + review.Describe() + ")"
}

// legitimateFirst returns the rows with those first whose client may be legitimate.
func (r *replay) legitimateFirst(rows []clientRow) []clientRow {
	var legitimate, others []clientRow
	for _, row := range rows {
		if review := r.reviewOf(row[0]); review != nil && review.MayBeLegitimate() {
			legitimate = append(legitimate, row)
		} else {
			others = append(others, row)
		}
	}
	return append(legitimate, others...)
}

// printClients prints the table of blocked clients.
func (r *replay) printClients(rows []clientRow) {
	if len(rows) == 0 {
		return
	}
	if r.opts.termWidth > 0 { // scripts rely on the order by time
		rows = r.legitimateFirst(rows)
	}

	t := table{
		headings: []string{"FIRST BLOCKED", "CLIENT", "CAUSE", "PORTS", "BLOCKS", "PREVENTED", "REASON"},
		foldable: []string{"REASON", "FIRST BLOCKED", "PORTS", "BLOCKS", "PREVENTED", "CAUSE"},
	}
	commonLookups := commonMissingLookups(rows)
	for _, row := range rows {
		first := row[0]
		reason := row.reason(r.reviewOf(first))
		if len(first.MissingLookups) > len(commonLookups) {
			reason += missingLookupsSuffix(first.MissingLookups)
		}
		t.addRow(first.BlockedAt.Local().Format("2006-01-02 15:04"), control.ShortPrefix(first.Prefix), first.Cause,
			r.blockedPorts(row), row.blockCount(), row.linesPrevented(), reason)
	}
	t.print(r.stdout, r.opts.termWidth)

	if len(commonLookups) > 0 {
		r.printLinef("note: Some of these clients may be exempt. The %s lookups were skipped or failed.",
			joinLookups(commonLookups))
	}
	fmt.Fprintln(r.stdout)
}

// commonMissingLookups returns the DNS lookups that are missing for all clients, as with --no-dns. Clients differ only
// in the PTR lookup, so that is the shortest of their lists. Networks are ignored, because they need no PTR lookup.
func commonMissingLookups(rows []clientRow) (common []string) {
	found := false
	for _, row := range rows {
		first := row[0]
		if !first.isNetwork && (!found || len(first.MissingLookups) < len(common)) {
			common = first.MissingLookups
			found = true
		}
	}
	return common
}

// blockedPorts returns the PORTS column: the MX ports, such as "25", or "all" if any of the blocks closes all ports.
func (r *replay) blockedPorts(row clientRow) string {
	if slices.ContainsFunc(row, func(b *simulatedBlock) bool { return b.Scope == block.ScopeAll }) {
		return "all"
	}
	return strings.ReplaceAll(hint.List(r.cfg.Ports.MX), " ", "")
}

// printTotals prints the number of clients and of prevented lines for each cause, most clients first.
func (r *replay) printTotals(rows []clientRow) {
	if len(rows) == 0 {
		return
	}

	clients := map[block.Cause]int{}
	lines := map[block.Cause]int{}
	for _, row := range rows {
		cause := row[0].Cause
		clients[cause]++
		lines[cause] += row.linesPrevented()
	}
	causes := slices.SortedFunc(maps.Keys(clients), func(a, b block.Cause) int {
		return cmp.Or(cmp.Compare(clients[b], clients[a]), cmp.Compare(a, b))
	})

	t := table{headings: []string{"CAUSE", "CLIENTS", "LINES PREVENTED"}}
	totalLines := 0
	for _, cause := range causes {
		t.addRow(cause, clients[cause], lines[cause])
		totalLines += lines[cause]
	}
	t.addRow("total", len(rows), totalLines)

	t.print(r.stdout, r.opts.termWidth)
	fmt.Fprintln(r.stdout)
}
