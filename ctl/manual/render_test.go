package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/ctl/internal/screen"
)

// sgrRE matches the escape sequences that switch bold type on and off.
var sgrRE = regexp.MustCompile("\x1b\\[1?m")

func TestTerminalRendersMarkdownElements(t *testing.T) {
	p := Page{Text: `# A title with ` + "`code`" + `

A paragraph whose words go over
the line, and **two words** and a [link](dns.md#x), and [one](https://example.org/) abroad.

    code that stays as it is, however long the line may be
      indented

![a screenshot](images/top.png)

` + "```console\n$ fenced\n\n# output\n```" + `

- an item that is longer than a line of this
  terminal
- another
1. a number

| a | column |
|---|---|
| one | a cell that is longer than its column |
| ` + "`two`" + ` | a\|b |

| a very long first column | another_long_word | and_one_that_does_not_fit |
|---|---|---|
| x | y | |
`}
	const want = `<A> <title> <with> <code>

A paragraph whose words go over the line,
and <two> <words> and a link (manual dns), and
one (https://example.org/) abroad.

    code that stays as it is, however long the line may be
      indented

    $ fenced

    # output

- an item that is longer than a line of
  this terminal
- another
1. a number

<a>    <column>
one  a cell that is longer than its column
<two>  a|b

x
  <another_long_word> y
`

	// Angle brackets stand for bold type.
	const width = 42
	got := strings.NewReplacer(sgrBold, "<", sgrReset, ">").Replace(p.Terminal(width))
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("Terminal(%d) mismatch (-want +got):\n%s", width, diff)
	}
}

// TestPagesFitIn80Columns checks that no line other than code exceeds 80 columns, and that rendering loses no word.
func TestPagesFitIn80Columns(t *testing.T) {
	fenceRE := regexp.MustCompile("(?m)^```.*")
	wordRE := regexp.MustCompile(`[\pL\pN]+`)

	for _, p := range loadPages(t) {
		rendered := sgrRE.ReplaceAllString(p.Terminal(80), "")

		for line := range strings.SplitSeq(rendered, "\n") {
			isVerbatim := isCodeLine(line) || strings.HasPrefix(line, "#") // the sample config has such lines
			if width := screen.Width(line); width > 80 && !isVerbatim {
				t.Errorf("%s: a line has %d columns, want at most 80: %s", p.Topic, width, line)
			}
		}

		// Images, fences and the targets of links are not shown.
		source := imageRE.ReplaceAllString(p.Text, "")
		source = fenceRE.ReplaceAllString(source, "")
		source = linkRE.ReplaceAllString(source, "$1")
		for _, word := range wordRE.FindAllString(source, -1) {
			if !strings.Contains(rendered, word) {
				t.Errorf("%s: the rendered page lacks the word %q", p.Topic, word)
			}
		}
	}
}
