package commands

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode/utf8"
)

// table is written as to a tabwriter, and prints itself with Flush. On a terminal it keeps within the lines: if it is too wide, times lose
// their year and seconds, and then the last columns stand under the row, with their names. What goes to a file or pipe is always whole.
//
// A long table is flushed in parts. Its columns keep their width from one to the next, unless a wider cell comes.
type table struct {
	bytes.Buffer
	out    io.Writer
	width  int // of the terminal; 0: there is none
	head   []string
	widest []int // cell of each column until now
	folded bool
}

const (
	gap    = 2 // between columns
	indent = "    "
)

// wholeTime is a time as column prints it.
var wholeTime = regexp.MustCompile(`\b\d{4}-(\d\d-\d\d \d\d:\d\d):\d\d\b`)

// Flush prints the rows that were written since the last Flush.
func (t *table) Flush() {
	text := t.String()
	t.Reset()
	if !t.folded && t.width > 0 && lineWidth(t.widen(cells(text))) > t.width {
		t.folded, t.widest = true, nil
	}
	if t.folded {
		text = wholeTime.ReplaceAllString(text, "$1")
	}
	rows := cells(text)
	if len(rows) == 0 {
		return
	}
	columns, first := t.widen(rows), t.head == nil
	if first {
		t.head = rows[0]
	}
	var b bytes.Buffer
	for i, row := range rows {
		if t.folded {
			t.fold(&b, row, columns, first && i == 0)
		} else {
			fmt.Fprintln(&b, align(row, columns))
		}
	}
	_, _ = t.out.Write(b.Bytes())
}

// widen makes room for these rows, and returns the width of each column.
func (t *table) widen(rows [][]string) []int {
	for _, row := range rows {
		for i, cell := range row {
			if i == len(t.widest) {
				t.widest = append(t.widest, 0)
			}
			t.widest[i] = max(t.widest[i], utf8.RuneCountInString(cell))
		}
	}
	return t.widest
}

// align puts the cells of a row into their columns. The last one is as wide as it is.
func align(row []string, columns []int) string {
	var b strings.Builder
	for i, cell := range row {
		b.WriteString(cell)
		if i < len(row)-1 {
			b.WriteString(strings.Repeat(" ", columns[i]+gap-utf8.RuneCountInString(cell)))
		}
	}
	return b.String()
}

func cells(text string) (rows [][]string) {
	for line := range strings.Lines(text) {
		rows = append(rows, strings.Split(strings.TrimSuffix(line, "\n"), "\t"))
	}
	return rows
}

func lineWidth(columns []int) (sum int) {
	for i, w := range columns {
		if sum += w; i > 0 {
			sum += gap
		}
	}
	return sum
}

// fold prints a row, with the columns that do not fit under it.
func (t *table) fold(b *bytes.Buffer, row []string, columns []int, head bool) {
	fit := len(columns)
	for fit > 1 && lineWidth(columns[:fit]) > t.width {
		fit--
	}
	fmt.Fprintln(b, strings.TrimRight(align(row[:min(fit, len(row))], columns), " "))
	if head || len(row) <= fit {
		return
	}
	var rest []string
	for i, cell := range row[fit:] {
		if cell != "" && cell != "-" {
			rest = append(rest, strings.ToLower(t.head[fit+i])+" "+cell)
		}
	}
	if rest != nil {
		fmt.Fprintln(b, indent+strings.Join(rest, ", "))
	}
}
