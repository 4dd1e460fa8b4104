package commands

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/mxshield/mxshield/agent/lib/textwrap"
)

// A table aligns rows in columns, and prints them on flush. If the table is wider than the terminal, it is "folded": it
// drops the year and seconds from times, and moves the columns that still do not fit to a line below each row:
//
//	PREFIX     CAUSE       SINCE (UTC)
//	192.0.2.7  dictionary  11-22 11:00
//	    drops 3, node mx1
//
// Output to a file or pipe is never folded.
//
// A long table can be flushed in parts. Column widths carry over between flushes and grow when a wider cell arrives.
type table struct {
	out       io.Writer
	termWidth int // terminal width; 0 if the output is not a terminal

	header       []string   // nil if the table has none
	pending      [][]string // rows that were added since the last flush
	columnWidths []int      // width of the widest cell so far in each column
	isFolded     bool       // whether the table has turned out to be wider than the terminal
}

const (
	columnGap  = 2 // spaces between columns
	foldIndent = "    "
)

// fullTimestampRE matches a time such as "2026-11-22 11:00:00", and captures "11-22 11:00".
var fullTimestampRE = regexp.MustCompile(`\b\d{4}-(\d\d-\d\d \d\d:\d\d):\d\d\b`)

// newTable returns a table that is limited to the width of the terminal. The headings of the columns that hold times
// get the name of the local time zone, which formatTimeCell omits.
func (t *terminal) newTable(header ...string) *table {
	for i, heading := range header {
		switch heading {
		case "SINCE", "UNTIL", "WHEN", "CHECKED":
			header[i] += " (" + zoneName(time.Now()) + ")"
		}
	}

	return &table{out: t.out, termWidth: t.width(), header: header}
}

// addRow adds a row, and formats each of its cells like [fmt.Sprint].
func (t *table) addRow(cells ...any) {
	row := make([]string, len(cells))
	for i, cell := range cells {
		if text, isText := cell.(string); isText {
			row[i] = text
		} else {
			row[i] = fmt.Sprint(cell)
		}
	}
	t.pending = append(t.pending, row)
}

// flush prints the rows that were added since the last flush.
func (t *table) flush() {
	rows := t.pending
	t.pending = nil
	startsWithHeader := t.header != nil && t.columnWidths == nil // true only in the first flush
	if startsWithHeader {
		rows = slices.Insert(rows, 0, t.header)
	}

	// Measure the rows. Once the table is too wide, it stays folded, and is measured again with the shorter times.
	if !t.isFolded {
		t.growColumns(rows)
		if t.termWidth > 0 && lineWidth(t.columnWidths) > t.termWidth {
			t.isFolded = true
			t.columnWidths = nil
		}
	}
	if t.isFolded {
		shortenTimes(rows)
		t.growColumns(rows)
	}

	var buf bytes.Buffer
	for i, row := range rows {
		if t.isFolded {
			t.writeFoldedRow(&buf, row, startsWithHeader && i == 0)
		} else {
			buf.Write(t.appendAligned(buf.AvailableBuffer(), row))
			buf.WriteByte('\n')
		}
	}
	_, _ = t.out.Write(buf.Bytes())
}

// shortenTimes removes the year and the seconds from the times in rows.
func shortenTimes(rows [][]string) {
	for _, row := range rows {
		for i, cell := range row {
			row[i] = fullTimestampRE.ReplaceAllString(cell, "$1")
		}
	}
}

// growColumns widens the columns to fit rows.
func (t *table) growColumns(rows [][]string) {
	for _, row := range rows {
		for i, cell := range row {
			if i == len(t.columnWidths) {
				t.columnWidths = append(t.columnWidths, 0)
			}
			t.columnWidths[i] = max(t.columnWidths[i], utf8.RuneCountInString(cell))
		}
	}
}

// align pads the cells of a row to their column widths. The last cell is not padded.
func (t *table) align(row []string) string { return string(t.appendAligned(nil, row)) }

// appendAligned appends the result of align to b.
func (t *table) appendAligned(b []byte, row []string) []byte {
	last := len(row) - 1
	for i, cell := range row[:last] {
		b = append(b, cell...)
		for range t.columnWidths[i] + columnGap - utf8.RuneCountInString(cell) {
			b = append(b, ' ')
		}
	}
	return append(b, row[last]...)
}

// lineWidth returns the width of a row with the given column widths, including the gaps.
func lineWidth(columnWidths []int) (sum int) {
	for _, w := range columnWidths {
		sum += w + columnGap
	}
	return sum - columnGap // No gap follows the last column.
}

// writeFoldedRow writes a row, and puts the columns that exceed the terminal width on an indented line below it.
func (t *table) writeFoldedRow(buf *bytes.Buffer, row []string, isHeader bool) {
	visible := len(t.columnWidths)
	for visible > 1 && lineWidth(t.columnWidths[:visible]) > t.termWidth {
		visible--
	}
	line := t.align(row[:min(visible, len(row))])
	fmt.Fprintln(buf, strings.TrimRight(line, " "))
	if isHeader || len(row) <= visible {
		return
	}

	// Label each remaining cell with its heading, and leave out the empty ones.
	var overflow []string
	for i, cell := range row[visible:] {
		if cell == "" || cell == "-" {
			continue
		}
		if t.header != nil {
			cell = strings.ToLower(t.header[visible+i]) + " " + cell
		}
		overflow = append(overflow, cell)
	}
	if overflow != nil {
		lines := textwrap.Lines(foldIndent, strings.Join(overflow, ", "), len(foldIndent), t.termWidth)
		fmt.Fprintln(buf, strings.Join(lines, "\n"))
	}
}
