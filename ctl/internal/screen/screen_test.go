package screen

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestDecodeKeysParsesEscapeSequences(t *testing.T) {
	for in, want := range map[string][]Key{
		"jk": {'j', 'k'}, "\x1b": {Escape}, "\r": {Enter}, "ü": {'ü'}, "\xff": {utf8.RuneError},
		"\x1b[A\x1bOB": {Up, Down}, "\x1b[5~\x1b[6~q": {PageUp, PageDown, 'q'}, "\x1b[1~\x1b[F": {Home, End},
		// These sequences have a modifier, use Alt, are unknown or are truncated.
		"\x1b[1;5Au": {'u'}, "\x1bu": nil, "\x1b[200~": nil, "\x1b[": nil, "\x1b[3": nil,
	} {
		if got := decodeKeys([]byte(in)); !slices.Equal(got, want) {
			t.Errorf("%q: %v, want %v", in, got, want)
		}
	}
}

func TestWidthAndClipHandleWideCharacters(t *testing.T) {
	for _, c := range []struct {
		in    string
		width int
		clip5 string
	}{
		{"", 0, ""}, {"abcde", 5, "abcde"}, {"abcdef", 6, "abcd>"}, {"größe", 5, "größe"}, {"e\u0301tat", 4, "e\u0301tat"},
		{"客户", 4, "客户"}, {"客户x", 5, "客户x"}, {"客户ab", 6, "客户>"}, {"客户客", 6, "客户>"}, {"a客户客", 7, "a客>"},
		{"\x1b", 4, `\x1b`}, {"\x1b[2J", 7, `\x1b>`}, {"👍👍👍", 6, "👍👍>"},
	} {
		if got := Width(c.in); got != c.width {
			t.Errorf("%q has %d columns, want %d", c.in, got, c.width)
		}
		if got := Clip(c.in, 5); got != c.clip5 {
			t.Errorf("%q is clipped to %q, want %q", c.in, got, c.clip5)
		}
	}
	if got := Pad("客", 4) + PadLeft("户", 4) + Pad("long", 2); got != "客    户long" {
		t.Errorf("%q", got)
	}
}

func TestWrapIndentsContinuationLines(t *testing.T) {
	for in, want := range map[string][]string{
		"": {""}, "short": {"short"}, "12345678901234567890": {"12345678901234567890"},
		"  name  one two three four":                         {"  name  one two", "    three four"},
		"2001:db8:1234:5678:9abc:def0:1234:5678 is":          {"2001:db8:1234:5678:9", "  abc:def0:1234:5678", "  is"},
		"客户客户客户客户客户客户":                                       {"客户客户客户客户客户", "  客户"},
		"                              far to the right ...": {"                              far to the right ..."},
	} {
		got := Wrap(in, 20)
		if strings.HasPrefix(in, "          ") {
			if len(got) < 2 { // The break positions do not matter, as long as Wrap terminates.
				t.Errorf("%q: %q", in, got)
			}
			continue
		}
		if !slices.Equal(got, want) {
			t.Errorf("%q: %q, want %q", in, got, want)
		}
	}
}

// allowedEscapesRE matches the escape sequences that renderFrame may write.
var allowedEscapesRE = regexp.MustCompile(`\x1b\[(\?25[lh]|\?7[lh]|H|2J|K|\d+;\d+H|[017]m)`)

// TestRenderFrameRedrawsOnlyChangedLines also checks that the text of a line cannot inject escape sequences.
func TestRenderFrameRedrawsOnlyChangedLines(t *testing.T) {
	s := &Screen{Width: 20, Height: 5}
	page := []Line{{Text: "one", Style: Bold}, {Text: "two\x1b[2J\u009b1m\r\n"}, {Text: "three", Style: Reverse}}
	first := s.renderFrame(page)
	for _, text := range []string{"\x1b[2J", "\x1b[1;1H\x1b[1mone\x1b[0m\x1b[K", "\x1b[3;1H\x1b[7mthree" + strings.Repeat(" ", 15) + "\x1b[0m\x1b[3;6H"} {
		if !strings.Contains(first, text) {
			t.Errorf("%q is missing from %q", text, first)
		}
	}
	if rest := allowedEscapesRE.ReplaceAllString(first, ""); strings.ContainsAny(rest, "\x1b\u009b\r\n") {
		t.Errorf("%q", rest)
	}
	if again := s.renderFrame(page); strings.Contains(again, "one") || strings.Contains(again, "three") {
		t.Errorf("unchanged lines were redrawn: %q", again)
	}
	page[0].Text = "four"
	if next := s.renderFrame(page[:2]); !strings.Contains(next, "four") || strings.Contains(next, "two") || !strings.Contains(next, "\x1b[3;1H\x1b[0m\x1b[K") {
		t.Errorf("%q", next)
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
		for _, l := range lines {
			if Width(l) > width || strings.ContainsFunc(l, func(r rune) bool { return r < ' ' || r >= 0x7f && r < 0xa0 }) {
				t.Errorf("%q does not fit into %d columns: %q", text, width, l)
			}
		}
	})
}
