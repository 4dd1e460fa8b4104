package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/ctl/internal/screen"
)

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
	got := strings.NewReplacer(sgrBold, "<", sgrReset, ">").Replace(p.Terminal(42))
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// TestPagesFitIn80Columns checks that no line other than code exceeds 80 columns, and that rendering loses no word.
func TestPagesFitIn80Columns(t *testing.T) {
	pages, err := Pages()
	if err != nil {
		t.Fatal(err)
	}
	nonAlnum := regexp.MustCompile(`[^\pL\pN]+`)
	for _, p := range pages {
		text := sgrRE.ReplaceAllString(p.Terminal(80), "")
		for line := range strings.Lines(text) {
			if w := screen.Width(strings.TrimRight(line, "\n")); w > 80 && !isCodeLine(line) && line[0] != '#' {
				t.Errorf("%s: %d columns: %s", p.Topic, w, line)
			}
		}
		source := regexp.MustCompile("(?m)^```.*").ReplaceAllString(imageRE.ReplaceAllString(p.Text, ""), "")
		for _, word := range strings.Fields(nonAlnum.ReplaceAllString(linkRE.ReplaceAllString(source, "$1"), " ")) {
			if !strings.Contains(text, word) {
				t.Errorf("%s: %s is missing", p.Topic, word)
			}
		}
	}
}
