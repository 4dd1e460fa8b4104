package commands

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"
)

// TestTableFoldsToTerminalWidth checks that a table fits the terminal without losing cells, and that it is not folded
// for other outputs.
func TestTableFoldsToTerminalWidth(t *testing.T) {
	header := []string{"PREFIX", "CAUSE", "SCOPE", "SINCE (UTC)", "UNTIL (UTC)", "HITS", "DROPS", "ORIGIN", "REASON"}
	format := func(width int) string {
		var out strings.Builder
		table := &table{out: &out, termWidth: width, header: header}
		table.addRow("2001:db8:bad:1::/64", "dictionary", "mx", "2026-11-22 11:00:00", "2026-11-25 11:00:00",
			12, 3, "mx1", "unknown-recipient 10x")
		table.addRow("198.18.0.1", "manual", "all", "2026-11-22 11:00:00", "forever", 0, 3, "mx1", "")
		table.flush()
		return out.String()
	}

	// A pipe and a wide terminal get the whole table.
	const pipeWidth = 0 // Only a terminal has a width.
	whole := format(pipeWidth)
	wantContains(t, "table for a pipe", whole, "2026-11-25 11:00:00")
	if lines := strings.Count(whole, "\n"); lines != 3 {
		t.Errorf("the table for a pipe has %d lines, want 3:\n%s", lines, whole)
	}
	if diff := cmp.Diff(whole, format(200)); diff != "" {
		t.Errorf("table at a width of 200 mismatch (-want +got):\n%s", diff)
	}

	// A narrow terminal gets short times and folded rows.
	const narrow = `PREFIX               CAUSE       SCOPE  SINCE (UTC)  UNTIL (UTC)  HITS  DROPS
2001:db8:bad:1::/64  dictionary  mx     11-22 11:00  11-25 11:00  12    3
    origin mx1, reason unknown-recipient 10x
198.18.0.1           manual      all    11-22 11:00  forever      0     3
    origin mx1
`
	if diff := cmp.Diff(narrow, format(80)); diff != "" {
		t.Errorf("table at a width of 80 mismatch (-want +got):\n%s", diff)
	}
	for line := range strings.Lines(format(40)) {
		width := utf8.RuneCountInString(strings.TrimSuffix(line, "\n"))
		if width > 40 {
			t.Errorf("the line %q has %d columns, want at most 40", line, width)
		}
	}
}

// The search results of the manual are a table without a header.
func TestTableWithoutHeaderFoldsWithoutLabels(t *testing.T) {
	var out strings.Builder
	table := &table{out: &out, termWidth: 20}
	table.addRow("unblock", "Bounces", "the first excerpt")
	table.addRow("dnsbl", "Lists", "the second excerpt")

	table.flush()

	const want = `unblock  Bounces
    the first
    excerpt
dnsbl    Lists
    the second
    excerpt
`
	if diff := cmp.Diff(want, out.String()); diff != "" {
		t.Errorf("table at a width of 20 mismatch (-want +got):\n%s", diff)
	}
}
