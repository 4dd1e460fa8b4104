package replay

import (
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/config"
)

func TestTableFoldsLeastImportantColumnsFirst(t *testing.T) {
	tbl := table{
		headings: []string{"CLIENT", "PORTS", "LOGINS", "EVIDENCE"},
		foldable: []string{"EVIDENCE", "PORTS", "LOGINS"},
	}
	tbl.addRow("2001:db8::/64", "all", 12, "7 failed logins under 7 names in 5 s")

	const unfolded = `
CLIENT         PORTS  LOGINS  EVIDENCE
2001:db8::/64  all    12      7 failed logins under 7 names in 5 s
`
	for _, tt := range []struct {
		width int
		want  string
	}{
		{0, unfolded},  // no terminal
		{66, unfolded}, // the length of the row
		{65, `
CLIENT         PORTS  LOGINS
2001:db8::/64  all    12
    7 failed logins under 7 names in 5 s
`},
		{27, `
CLIENT         LOGINS
2001:db8::/64  12
    7 failed logins under 7
    names in 5 s
    ports: all
`},
	} {
		var got strings.Builder
		tbl.print(&got, tt.width)
		if diff := cmp.Diff(tt.want, "\n"+got.String()); diff != "" {
			t.Errorf("table of width %d mismatch (-want +got):\n%s", tt.width, diff)
		}
	}
}

// longAddr is an IPv6 address that cannot be abbreviated.
const longAddr = "2001:db8:1111:2222:3333:4444:5555:6666"

// wideReplay replays a log that has an exempt client and blocks of several causes, one of them for longAddr. It returns
// the report and a comparison, as they are printed on a terminal of the given width.
func wideReplay(t *testing.T, termWidth int) string {
	t.Helper()
	s := newScenario()
	guess := func() { s.guessRecipients(30) }
	s.from(longAddr, func() { s.deliverMessage(1) }) // a known sender is blocked by its full address
	s.from(longAddr, guess)
	s.from("2001:db8:aaaa:bbbb::1", guess)
	s.from("10.0.0.1", func() { s.guessRecipients(15) }) // a private address is exempt
	s.from("198.51.100.200", func() { s.bruteForceLogins(time.Second, 20) })

	var out strings.Builder
	o := options{files: []string{"-"}, termWidth: termWidth}
	r := newReplay(config.Default(), o, strings.NewReader(joinLines(s.lines)), &out, io.Discard)
	if err := r.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	err := r.printComparison(blockSetOfReplay(r, "/etc/mxshield/mxshield.yaml"), &blockSet{name: "new.yaml"})
	if err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestOutputFitsTerminal(t *testing.T) {
	piped := wideReplay(t, 0)
	wantText(t, piped, longAddr+"  dictionary", "2001:db8:aaaa:bbbb::/64", "auth_brute", "exempt: ")

	// Folding changes the order and the case of the words. It loses only the headings of the free text.
	mayDiffer := regexp.MustCompile(`REASON|in \S+ s:`)
	wantWords := countWords(mayDiffer.ReplaceAllString(piped, ""))

	for _, width := range []int{80, 81, 100, 132, 200} {
		out := wideReplay(t, width)
		for line := range strings.SplitSeq(out, "\n") {
			if len(line) > width {
				t.Errorf("a line has %d columns, want at most %d:\n%s", len(line), width, line)
			}
		}

		counts := countWords(out)
		for word, want := range wantWords {
			if counts[word] < want {
				t.Errorf("at width %d, %q appears %d times, want %d:\n%s", width, word, counts[word], want, out)
			}
		}
	}
}

// countWords counts the words of text, ignoring case and trailing punctuation.
func countWords(text string) map[string]int {
	counts := map[string]int{}
	for word := range strings.FieldsSeq(strings.ToLower(text)) {
		counts[strings.TrimRight(word, ":,")]++
	}
	return counts
}
