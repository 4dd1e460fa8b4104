package screen

import (
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/textwrap"
)

// Width returns the number of terminal columns that s occupies when drawn. If a terminal uses more, the line is cut off
// but the layout stays intact, because Draw disables line wrapping.
func Width(s string) (n int) {
	for _, r := range control.Printable(s) {
		n += textwrap.RuneWidth(r)
	}
	return n
}

// bytesThatFit returns how many bytes of the printable text s fit into the given number of columns.
func bytesThatFit(s string, columns int) int {
	for i, r := range s {
		columns -= textwrap.RuneWidth(r)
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
	for _, line := range textwrap.Lines("", s, len(indent), n) {
		// Split a word or command that is wider than the screen, because Draw would cut it off.
		for Width(line) > n {
			end := bytesThatFit(line, n)
			lines = append(lines, line[:end])
			line = indent + line[end:]
		}
		lines = append(lines, line)
	}
	return lines
}
