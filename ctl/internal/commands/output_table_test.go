package commands

import (
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"
)

// TestTableFoldsToTerminalWidth checks that a table fits the terminal without losing cells, and that it is not folded
// for other outputs.
func TestTableFoldsToTerminalWidth(t *testing.T) {
	rows := [][]string{
		{"PREFIX", "CAUSE", "SCOPE", "SINCE (UTC)", "UNTIL (UTC)", "HITS", "DROPS", "ORIGIN", "REASON"},
		{"2001:db8:bad:1::/64", "dictionary", "mx", "2026-11-22 11:00:00", "2026-11-25 11:00:00", "12", "3", "mx1", "unknown-recipient 10x"},
		{"198.18.0.1", "manual", "all", "2026-11-22 11:00:00", "forever", "0", "3", "mx1", ""},
	}
	print := func(width int) string {
		var b strings.Builder
		w := &table{out: &b, termWidth: width}
		for _, r := range rows {
			fmt.Fprintln(w, strings.Join(r, "\t"))
		}
		w.Flush()
		return b.String()
	}
	whole := print(0)
	if whole != print(200) || !strings.Contains(whole, "2026-11-25 11:00:00") || strings.Count(whole, "\n") != 3 {
		t.Errorf("with unlimited width:\n%s", whole)
	}
	const narrow = `PREFIX               CAUSE       SCOPE  SINCE (UTC)  UNTIL (UTC)  HITS  DROPS
2001:db8:bad:1::/64  dictionary  mx     11-22 11:00  11-25 11:00  12    3
    origin mx1, reason unknown-recipient 10x
198.18.0.1           manual      all    11-22 11:00  forever      0     3
    origin mx1
`
	if got := print(80); got != narrow {
		t.Errorf("at a width of 80:\n%s", got)
	}
	for l := range strings.Lines(print(40)) {
		if n := utf8.RuneCountInString(strings.TrimSuffix(l, "\n")); n > 40 && !strings.HasPrefix(l, foldIndent) {
			t.Errorf("line of %d columns at a width of 40: %s", n, l)
		}
	}
}
