package replay

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/mxshield/mxshield/agent/lib/textwrap"
)

// A table prints rows in aligned columns. If it is wider than the terminal, it folds the least important columns: their
// cells move to indented lines below each row. Programs parse the output to a file or pipe, so that is never folded.
//
// With the columns PORTS and REASON folded, a row looks like this:
//
//	FIRST BLOCKED     CLIENT
//	2026-03-02 10:00  192.0.2.7
//	    12 unknown recipients
//	    ports: 25
type table struct {
	headings []string // the last column holds free text
	foldable []string // headings of the columns that may be folded, least important first; begins with the last column
	rows     [][]string
}

const (
	columnGap  = 2 // spaces between columns
	foldIndent = "    "
)

// addRow adds a row, and formats each of its cells like [fmt.Sprint].
func (t *table) addRow(cells ...any) {
	var row []string
	for _, cell := range cells {
		row = append(row, fmt.Sprint(cell))
	}
	t.rows = append(t.rows, row)
}

// print writes the table for a terminal of the given width, or for a file or pipe if that is 0. A table without rows
// prints nothing.
func (t *table) print(w io.Writer, termWidth int) {
	if len(t.rows) == 0 {
		return
	}

	widths := t.columnWidths()
	// Fold one column after another until the table fits. A width of 0 marks a folded column.
	for _, heading := range t.foldable {
		if termWidth > 0 && lineWidth(widths) > termWidth {
			widths[slices.Index(t.headings, heading)] = 0
		}
	}

	fmt.Fprintln(w, align(t.headings, widths))
	for _, row := range t.rows {
		fmt.Fprintln(w, align(row, widths))
		for _, text := range t.foldedText(row, widths) {
			printWrapped(w, foldIndent, text, termWidth)
		}
	}
}

// columnWidths returns the width of the widest cell in each column.
func (t *table) columnWidths() []int {
	widths := make([]int, len(t.headings))
	for i, heading := range t.headings {
		widths[i] = len(heading)
		for _, row := range t.rows {
			widths[i] = max(widths[i], utf8.RuneCountInString(row[i]))
		}
	}
	return widths
}

// lineWidth returns the width of a table whose columns have the given widths. A folded column has the width 0.
func lineWidth(widths []int) int {
	sum := 0
	for _, width := range widths {
		if width > 0 {
			sum += width + columnGap
		}
	}
	return sum - columnGap
}

// align pads the cells of a row to their column widths, and omits those of folded columns.
func align(row []string, widths []int) string {
	var line strings.Builder
	padding := 0 // written before the next cell, so that a line has no trailing spaces
	for i, cell := range row {
		if widths[i] > 0 {
			line.WriteString(strings.Repeat(" ", padding) + cell)
			padding = widths[i] - utf8.RuneCountInString(cell) + columnGap
		}
	}
	return line.String()
}

// foldedText returns the paragraphs that go below a row: the free text, and the other folded cells with their headings.
func (t *table) foldedText(row []string, widths []int) (paragraphs []string) {
	last := len(row) - 1
	if widths[last] == 0 {
		paragraphs = append(paragraphs, row[last])
	}

	var labeled []string
	for i, cell := range row[:last] {
		if widths[i] == 0 {
			labeled = append(labeled, strings.ToLower(t.headings[i])+": "+cell)
		}
	}
	if labeled != nil {
		paragraphs = append(paragraphs, strings.Join(labeled, ", "))
	}
	return paragraphs
}

// printWrapped prints label and text within width columns, where 0 means no limit. Further lines are indented.
func printWrapped(w io.Writer, label, text string, width int) {
	for _, line := range textwrap.Lines(label, text, len(foldIndent), width) {
		fmt.Fprintln(w, line)
	}
}
