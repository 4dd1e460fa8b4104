package screen

import (
	"strings"
	"unicode"

	"golang.org/x/text/width"

	"github.com/mxshield/mxshield/agent/control"
)

// Width returns the number of terminal columns that s occupies when drawn.
func Width(s string) (n int) {
	for _, r := range control.Printable(s) {
		n += runeWidth(r)
	}
	return n
}

// runeWidth returns the number of columns that most terminals use for r. If a terminal uses more, the line is cut off
// but the layout stays intact, because Draw disables line wrapping.
func runeWidth(r rune) int {
	if unicode.In(r, unicode.Mn, unicode.Me, unicode.Cf) { // combining marks and invisible format characters
		return 0
	}
	switch width.LookupRune(r).Kind() {
	case width.EastAsianWide, width.EastAsianFullwidth:
		return 2
	}
	return 1
}

// bytesThatFit returns how many bytes of the printable text s fit into the given number of columns.
func bytesThatFit(s string, columns int) int {
	for i, r := range s {
		columns -= runeWidth(r)
		if columns < 0 {
			return i
		}
	}
	return len(s)
}

// Clip escapes unprintable characters in s and truncates it to n columns. A truncated text ends with ">".
func Clip(s string, n int) string {
	s = control.Printable(s)
	if bytesThatFit(s, n) == len(s) {
		return s
	}
	if n == 0 {
		return ""
	}
	return s[:bytesThatFit(s, n-1)] + ">"
}

// Pad appends spaces to s until it is n columns wide.
func Pad(s string, n int) string { return s + strings.Repeat(" ", max(0, n-Width(s))) }

// PadLeft prepends spaces to s until it is n columns wide.
func PadLeft(s string, n int) string { return strings.Repeat(" ", max(0, n-Width(s))) + s }

// Wrap breaks s at spaces into lines of at most n columns, and indents the continuation lines. It does not wrap if n is
// less than 20.
func Wrap(s string, n int) (lines []string) {
	const minWidth, maxIndent = 20, 10
	s = control.Printable(s)
	if n < minWidth {
		return []string{s}
	}

	leadingSpaces := len(s) - len(strings.TrimLeft(s, " "))
	indent := strings.Repeat(" ", min(leadingSpaces+2, maxIndent))
	for {
		end := bytesThatFit(s, n)
		if end == len(s) {
			return append(lines, s)
		}

		// Break after the last space, unless the first word alone is too long.
		afterSpace := strings.LastIndexByte(s[:end], ' ') + 1
		if strings.TrimSpace(s[:afterSpace]) != "" {
			end = afterSpace
		}
		lines = append(lines, strings.TrimRight(s[:end], " "))
		s = indent + strings.TrimLeft(s[end:], " ")
	}
}
