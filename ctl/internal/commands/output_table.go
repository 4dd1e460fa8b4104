package commands

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode/utf8"
)

// table aligns tab-separated rows like a tabwriter, and prints them on Flush. If the table is wider than the terminal,
// it drops the year and seconds from times, and then moves the last columns to a labeled line below each row. Output to
// a file or pipe is never shortened.
//
// A long table can be flushed in parts. Column widths carry over between flushes and grow when a wider cell arrives.
type table struct {
	bytes.Buffer
	out          io.Writer
	termWidth    int // terminal width; 0 if the output is not a terminal
	header       []string
	columnWidths []int // width of the widest cell so far in each column
	wrapsRows    bool
}

const (
	columnGap  = 2 // spaces between columns
	foldIndent = "    "
)

// fullTimestampRE matches a time in the format of formatTimeCell.
var fullTimestampRE = regexp.MustCompile(`\b\d{4}-(\d\d-\d\d \d\d:\d\d):\d\d\b`)

// Flush prints the rows that were written since the last Flush.
func (t *table) Flush() {
	text := t.String()
	t.Reset()
	if !t.wrapsRows && t.termWidth > 0 && lineWidth(t.growColumns(splitCells(text))) > t.termWidth {
		t.wrapsRows = true
		t.columnWidths = nil
	}
	if t.wrapsRows {
		text = fullTimestampRE.ReplaceAllString(text, "$1")
	}
	rows := splitCells(text)
	if len(rows) == 0 {
		return
	}
	columns := t.growColumns(rows)
	first := t.header == nil
	if first {
		t.header = rows[0]
	}
	var b bytes.Buffer
	for i, row := range rows {
		if t.wrapsRows {
			t.writeFoldedRow(&b, row, columns, first && i == 0)
		} else {
			fmt.Fprintln(&b, alignRow(row, columns))
		}
	}
	_, _ = t.out.Write(b.Bytes())
}

// growColumns widens the columns to fit rows, and returns the width of each column.
func (t *table) growColumns(rows [][]string) []int {
	for _, row := range rows {
		for i, cell := range row {
			if i == len(t.columnWidths) {
				t.columnWidths = append(t.columnWidths, 0)
			}
			t.columnWidths[i] = max(t.columnWidths[i], utf8.RuneCountInString(cell))
		}
	}
	return t.columnWidths
}

// alignRow pads the cells of a row to their column widths. The last cell is not padded.
func alignRow(row []string, columns []int) string {
	var b strings.Builder
	for i, cell := range row {
		b.WriteString(cell)
		if i < len(row)-1 {
			b.WriteString(strings.Repeat(" ", columns[i]+columnGap-utf8.RuneCountInString(cell)))
		}
	}
	return b.String()
}

func splitCells(text string) (rows [][]string) {
	for line := range strings.Lines(text) {
		rows = append(rows, strings.Split(strings.TrimSuffix(line, "\n"), "\t"))
	}
	return rows
}

func lineWidth(columns []int) (sum int) {
	for i, w := range columns {
		sum += w
		if i > 0 {
			sum += columnGap
		}
	}
	return sum
}

// writeFoldedRow writes a row, and puts the columns that exceed the terminal width on an indented line below it.
func (t *table) writeFoldedRow(b *bytes.Buffer, row []string, columns []int, isHeader bool) {
	visible := len(columns)
	for visible > 1 && lineWidth(columns[:visible]) > t.termWidth {
		visible--
	}
	fmt.Fprintln(b, strings.TrimRight(alignRow(row[:min(visible, len(row))], columns), " "))
	if isHeader || len(row) <= visible {
		return
	}
	var rest []string
	for i, cell := range row[visible:] {
		if cell != "" && cell != "-" {
			rest = append(rest, strings.ToLower(t.header[visible+i])+" "+cell)
		}
	}
	if rest != nil {
		fmt.Fprintln(b, foldIndent+strings.Join(rest, ", "))
	}
}
