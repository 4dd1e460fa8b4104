package screen

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestDecodeKeysParsesEscapeSequences(t *testing.T) {
	for in, want := range map[string][]Key{
		"jk":              {'j', 'k'},
		"\x1b":            {Escape},
		"\r":              {Enter},
		"ü":               {'ü'},
		"\xff":            {utf8.RuneError},
		"\x1b[A\x1bOB":    {Up, Down},
		"\x1b[5~\x1b[6~q": {PageUp, PageDown, 'q'},
		"\x1b[1~\x1b[F":   {Home, End},

		// These sequences have a modifier, use Alt, are unknown or are truncated.
		"\x1b[1;5Au": {'u'},
		"\x1bu":      nil,
		"\x1b[200~":  nil,
		"\x1b[":      nil,
		"\x1b[3":     nil,
	} {
		if got := decodeKeys([]byte(in)); !slices.Equal(got, want) {
			t.Errorf("decodeKeys(%q) = %v, want %v", in, got, want)
		}
	}
}

func TestWidthAndClipHandleWideCharacters(t *testing.T) {
	for _, tt := range []struct {
		in    string
		width int
		clip5 string // the text clipped to five columns
	}{
		{"", 0, ""},
		{"abcde", 5, "abcde"},
		{"abcdef", 6, "abcd>"},
		{"größe", 5, "größe"},
		{"e\u0301tat", 4, "e\u0301tat"},
		{"客户", 4, "客户"},
		{"客户x", 5, "客户x"},
		{"客户ab", 6, "客户>"},
		{"客户客", 6, "客户>"},
		{"a客户客", 7, "a客>"},
		{"\x1b", 4, `\x1b`},
		{"\x1b[2J", 7, `\x1b>`},
		{"👍👍👍", 6, "👍👍>"},
	} {
		if got := Width(tt.in); got != tt.width {
			t.Errorf("Width(%q) = %d, want %d", tt.in, got, tt.width)
		}
		if got := Clip(tt.in, 5); got != tt.clip5 {
			t.Errorf("Clip(%q, 5) = %q, want %q", tt.in, got, tt.clip5)
		}
	}
}

func TestPadCountsColumns(t *testing.T) {
	got := Pad("客", 4) + PadLeft("户", 4) + Pad("long", 2)
	if want := "客    户long"; got != want {
		t.Errorf("padded cells = %q, want %q", got, want)
	}
}

func TestWrapIndentsContinuationLines(t *testing.T) {
	for _, tt := range []struct {
		in   string
		want []string
	}{
		{"", []string{""}},
		{"short", []string{"short"}},
		{"12345678901234567890", []string{"12345678901234567890"}},
		{"  name  one two three four", []string{"  name  one two", "    three four"}},
		{"2001:db8:1234:5678:9abc:def0:1234:5678 is", []string{"2001:db8:1234:5678:9", "  abc:def0:1234:5678", "  is"}},
		{"客户客户客户客户客户客户", []string{"客户客户客户客户客户", "  客户"}},
	} {
		if got := Wrap(tt.in, 20); !slices.Equal(got, tt.want) {
			t.Errorf("Wrap(%q, 20) = %q, want %q", tt.in, got, tt.want)
		}
	}

	// If the indentation exceeds the width, the break positions do not matter, as long as Wrap terminates.
	indented := strings.Repeat(" ", 30) + "far to the right ..."
	if got := Wrap(indented, 20); len(got) < 2 {
		t.Errorf("Wrap(%q, 20) = %q, want at least two lines", indented, got)
	}
}

// allowedEscapesRE matches the escape sequences that renderFrame may write.
var allowedEscapesRE = regexp.MustCompile(`\x1b\[(\?25[lh]|\?7[lh]|H|2J|K|\d+;\d+H|[017]m)`)

// TestRenderFrameRedrawsOnlyChangedLines also checks that the text of a line cannot inject escape sequences.
func TestRenderFrameRedrawsOnlyChangedLines(t *testing.T) {
	s := &Screen{Width: 20, Height: 5}
	page := []Line{{Text: "one", Style: Bold}, {Text: "two\x1b[2J\u009b1m\r\n"}, {Text: "three", Style: Reverse}}

	first := s.renderFrame(page)
	for _, want := range []string{
		"\x1b[2J",                          // clear the screen
		"\x1b[1;1H\x1b[1mone\x1b[0m\x1b[K", // row 1 in bold, and erase the rest of it
		// Row 3 in reverse video over the whole width, and then the cursor after its text.
		"\x1b[3;1H\x1b[7mthree" + strings.Repeat(" ", s.Width-len("three")) + "\x1b[0m\x1b[3;6H",
	} {
		if !strings.Contains(first, want) {
			t.Errorf("first frame = %q, want it to contain %q", first, want)
		}
	}
	if text := allowedEscapesRE.ReplaceAllString(first, ""); strings.ContainsAny(text, "\x1b\u009b\r\n") {
		t.Errorf("text of the first frame = %q, want no control characters", text)
	}

	// Draw the same page again.
	again := s.renderFrame(page)
	if strings.Contains(again, "one") || strings.Contains(again, "three") {
		t.Errorf("frame for an unchanged page = %q, want no lines in it", again)
	}

	// Change the first line and remove the last.
	page[0].Text = "four"
	next := s.renderFrame(page[:2])
	if !strings.Contains(next, "four") || strings.Contains(next, "two") {
		t.Errorf("frame after a change = %q, want only the changed line in it", next)
	}
	if erase := "\x1b[3;1H\x1b[0m\x1b[K"; !strings.Contains(next, erase) {
		t.Errorf("frame after removing a line = %q, want it to contain %q", next, erase)
	}
}

// FuzzText checks that clipped and wrapped text fits the width and contains no control characters.
func FuzzText(f *testing.F) {
	f.Add("  客户 4711\x1b[2J and more words\u202e\u0301", 25)
	f.Fuzz(func(t *testing.T, text string, width int) {
		width = max(0, width%300)
		lines := []string{Clip(text, width)}
		if width >= 20 {
			lines = append(lines, Wrap(text, width)...)
		}

		for _, line := range lines {
			if got := Width(line); got > width {
				t.Errorf("line %q of %q has %d columns, want at most %d", line, text, got, width)
			}
			if strings.ContainsFunc(line, unicode.IsControl) {
				t.Errorf("line %q of %q contains a control character", line, text)
			}
		}
	})
}
