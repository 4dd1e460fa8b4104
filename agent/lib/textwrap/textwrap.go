// Package textwrap fits the prose of mxshieldctl and mxshield-agent to the width of the terminal. Output to a file or
// pipe is never changed.
//
// Lines break only at spaces, and never within a command, so that addresses, paths and commands can be copied. A
// message marks a command with backquotes, or ends with it, as in "To unblock it, run: mxshieldctl unblock 192.0.2.7".
//
// Continuation lines are always indented, so that untrusted text cannot pose as the start of a message.
package textwrap

import (
	"io"
	"regexp"
	"strings"
)

const (
	hangingIndent = 4 // additional indentation of the continuation lines of a paragraph
	minIndent     = 2 // indentation that remains when a long word is moved to the left
)

// Print writes text to w, and wraps each of its lines if w is a terminal. It ignores write errors, which the programs
// check once before they exit.
func Print(w io.Writer, text string) {
	columns := Columns(w)
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		lines[i] = wrapParagraph(line, columns)
	}
	_, _ = io.WriteString(w, strings.Join(lines, "\n"))
}

// PrintField is like Print for a label, a value and a newline. The label includes its padding. Continuation lines are
// aligned with the value.
func PrintField(w io.Writer, label, value string) {
	lines := Lines(label, value, textWidth(label), Columns(w))
	_, _ = io.WriteString(w, strings.Join(lines, "\n")+"\n")
}

// listTermRE matches the term of an indented list item with its padding, as in "   --long   show all details".
var listTermRE = regexp.MustCompile(`^ +\S.*?  +`)

// wrapParagraph wraps a line with a hanging indent. The description in a list item stays in its column, if that leaves
// it at least a third of the width.
func wrapParagraph(line string, columns int) string {
	margin := leadingSpaces(line)
	label, indent := margin, len(margin)+hangingIndent
	if term := listTermRE.FindString(line); term != "" && textWidth(term) <= columns*2/3 {
		label, indent = term, textWidth(term)
	}
	return strings.Join(Lines(label, line[len(label):], indent, columns), "\n")
}

// Lines breaks text into lines of at most the given number of columns, where 0 means no limit. The first line begins
// with label, and the others with indent spaces.
//
// A word or command that is too long gets less indentation. If that is not enough, its line exceeds the limit.
func Lines(label, text string, indent, columns int) (lines []string) {
	if columns == 0 {
		return []string{label + text}
	}

	line := label
	for i, spaced := range splitWords(text) {
		word := strings.TrimLeft(spaced, " ")
		maxIndent := columns - textWidth(word)
		fitsLine := textWidth(line+spaced) <= columns
		fitsOwnLine := maxIndent >= minIndent
		if fitsLine || word == "" || (i == 0 && !fitsOwnLine) {
			line += spaced
			continue
		}

		if finished := strings.TrimRight(line, " "); finished != "" {
			lines = append(lines, finished)
		}
		margin := indent
		if fitsOwnLine {
			margin = min(indent, maxIndent)
		}
		line = strings.Repeat(" ", margin) + word
	}
	return append(lines, line)
}

func leadingSpaces(s string) string { return s[:len(s)-len(strings.TrimLeft(s, " "))] }
