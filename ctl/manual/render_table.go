package manual

import (
	"slices"
	"strings"
)

// columnGap separates the columns of a table.
const columnGap = "  "

// A tableRow holds the words of each cell in a row.
type tableRow [][]word

// writeTable writes a Markdown table. It narrows the widest columns and wraps their cells until the table fits. If even
// the longest words do not fit side by side, it writes each row as a list.
func (r *renderer) writeTable(lines []string) {
	rows := parseTable(lines)

	widths, ok := r.fitColumns(rows)
	if !ok {
		r.writeRowsAsLists(rows)
		return
	}
	for _, row := range rows {
		r.writeRow(row, widths)
	}
}

// parseTable returns the rows of a Markdown table. The first has the column headings, in bold.
func parseTable(lines []string) (rows []tableRow) {
	for i, line := range lines {
		if i == 1 {
			continue // Skip the |---| separator row.
		}

		var row tableRow
		for _, cell := range splitCells(line) {
			if i == 0 && cell != "" {
				cell = "**" + cell + "**"
			}
			row = append(row, parseInline(cell))
		}
		rows = append(rows, row)
	}
	return rows
}

// splitCells returns the cells of a table row. A pipe after a backslash is part of its cell.
func splitCells(row string) (cells []string) {
	const placeholder = "\x00"
	row = strings.ReplaceAll(row, `\|`, placeholder)

	for cell := range strings.SplitSeq(strings.Trim(row, "|"), "|") {
		cell = strings.ReplaceAll(cell, placeholder, "|")
		cells = append(cells, strings.TrimSpace(cell))
	}
	return cells
}

// measureColumns returns for each column the width of its longest cell, and that of its longest word.
func measureColumns(rows []tableRow) (widths, minWidths []int) {
	for _, row := range rows {
		for i, cell := range row {
			if i == len(widths) {
				widths = append(widths, 0)
				minWidths = append(minWidths, 0)
			}

			cellWidth := len(cell) - 1 // the spaces between the words
			for _, w := range cell {
				cellWidth += w.width
				minWidths[i] = max(minWidths[i], w.width)
			}
			widths[i] = max(widths[i], cellWidth)
		}
	}
	return widths, minWidths
}

// fitColumns returns the width of each column. ok is false if the columns cannot fit the terminal width.
func (r *renderer) fitColumns(rows []tableRow) (widths []int, ok bool) {
	widths, minWidths := measureColumns(rows)

	tableWidth := len(columnGap) * (len(widths) - 1)
	for _, width := range widths {
		tableWidth += width
	}

	// Narrow the widest column that can still wrap, by one character at a time.
	for ; tableWidth > r.width; tableWidth-- {
		widest := -1
		for i, width := range widths {
			canWrap := width > minWidths[i]
			if canWrap && (widest < 0 || width > widths[widest]) {
				widest = i
			}
		}
		if widest < 0 {
			return nil, false
		}
		widths[widest]--
	}
	return widths, true
}

// writeRow writes a row on as many lines as its highest cell needs. The widths are those of the columns.
func (r *renderer) writeRow(row tableRow, widths []int) {
	wrapped := make([][]word, len(row)) // the lines of each cell
	height := 0
	for i, cell := range row {
		wrapped[i] = wrapWords(cell, widths[i])
		height = max(height, len(wrapped[i]))
	}

	for lineIndex := range height {
		line := ""
		for i, lines := range wrapped {
			var part word // empty if the cell has fewer lines
			if lineIndex < len(lines) {
				part = lines[lineIndex]
			}
			line += part.text + strings.Repeat(" ", widths[i]-part.width) + columnGap
		}
		r.out.WriteString(strings.TrimRight(line, " ") + "\n")
	}
}

// writeRowsAsLists writes each table row as a list of its cells, labeled with their column headings.
func (r *renderer) writeRowsAsLists(rows []tableRow) {
	headings := rows[0]
	for _, row := range rows[1:] {
		for i, cell := range row {
			if i == 0 {
				r.writeParagraph("", cell)
			} else if len(cell) > 0 {
				heading := headings[min(i, len(headings)-1)]
				r.writeParagraph(columnGap, slices.Concat(heading, cell))
			}
		}
	}
}
