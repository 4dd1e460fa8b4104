package manual

import "strings"

// writeTable writes a Markdown table. It narrows the widest columns and wraps their cells until the table fits. If even
// the longest words do not fit side by side, it writes each row as a list.
func (r *renderer) writeTable(lines []string) {
	var rows [][][]word
	for i, l := range lines {
		if i == 1 {
			continue // Skip the |---| separator row.
		}
		var row [][]word
		for _, cell := range splitCells(l) {
			if i == 0 && strings.TrimSpace(cell) != "" {
				cell = "**" + strings.TrimSpace(cell) + "**"
			}
			row = append(row, parseInline(cell))
		}
		rows = append(rows, row)
	}
	widths, ok := r.fitColumns(rows)
	if !ok {
		r.writeRowsAsLists(rows)
		return
	}
	for _, row := range rows {
		r.writeRow(row, widths)
	}
}

// splitCells returns the cells of a table row. A pipe after a backslash is part of its cell.
func splitCells(row string) []string {
	const placeholder = "\x00"
	cells := strings.Split(strings.Trim(strings.ReplaceAll(row, `\|`, placeholder), "|"), "|")
	for i := range cells {
		cells[i] = strings.ReplaceAll(cells[i], placeholder, "|")
	}
	return cells
}

// fitColumns returns the width of each column. ok is false if the columns cannot fit the terminal width.
func (r *renderer) fitColumns(rows [][][]word) (widths []int, ok bool) {
	var minWidths []int
	for _, row := range rows {
		for i, cell := range row {
			if i == len(widths) {
				widths = append(widths, 0)
				minWidths = append(minWidths, 0)
			}
			whole := -1
			for _, w := range cell {
				minWidths[i] = max(minWidths[i], w.width)
				whole += 1 + w.width
			}
			widths[i] = max(widths[i], whole)
		}
	}
	available := r.width - len(columnGap)*(len(widths)-1)
	for {
		sum := 0
		widestCol := -1
		for i, w := range widths {
			sum += w
			if w > minWidths[i] && (widestCol < 0 || w > widths[widestCol]) {
				widestCol = i
			}
		}
		if sum <= available {
			return widths, true
		}
		if widestCol < 0 {
			return nil, false
		}
		widths[widestCol]--
	}
}

func (r *renderer) writeRow(row [][]word, widths []int) {
	cells := make([][]word, len(row))
	height := 0
	for i, cell := range row {
		cells[i] = wrapWords(cell, widths[i])
		height = max(height, len(cells[i]))
	}
	for y := range height {
		var line strings.Builder
		padding := 0 // spaces to write before the next cell
		for i := range cells {
			if y < len(cells[i]) {
				line.WriteString(strings.Repeat(" ", padding) + cells[i][y].text)
				padding = -cells[i][y].width
			}
			padding += widths[i] + len(columnGap)
		}
		r.out.WriteString(line.String() + "\n")
	}
}

// writeRowsAsLists writes each table row as a list of its cells, labeled with their column headings.
func (r *renderer) writeRowsAsLists(rows [][][]word) {
	for _, row := range rows[1:] {
		for i, cell := range row {
			if i == 0 {
				r.writeParagraph("", cell)
			} else if len(cell) > 0 {
				r.writeParagraph(columnGap, append(append([]word{}, rows[0][min(i, len(rows[0])-1)]...), cell...))
			}
		}
	}
}
