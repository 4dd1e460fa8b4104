package health

import (
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/reference"
)

// The manual's page of warnings must match the catalog, with one table for each section.
func TestReferenceListsWarnings(t *testing.T) {
	var sections []string
	rows := map[string][]CatalogRow{}
	for _, row := range Catalog() {
		if rows[row.Section] == nil {
			sections = append(sections, row.Section)
		}
		rows[row.Section] = append(rows[row.Section], row)
	}

	var text strings.Builder
	for _, section := range sections {
		text.WriteString(formatSection(rows[section]))
	}
	reference.Check(t, "warnings", "warnings", text.String())
}

// formatSection returns the heading, the introduction and the table for the rows of one section. If all rows have the
// same alert, the introduction names it.
func formatSection(rows []CatalogRow) string {
	first := rows[0]
	alertsDiffer := slices.ContainsFunc(rows, func(row CatalogRow) bool { return alertOf(row) != alertOf(first) })

	intro := first.Intro
	if !alertsDiffer && alertOf(first) != "" {
		intro += " The alert for these warnings is " + alertOf(first) + "."
	}

	var cells [][]string
	for _, row := range rows {
		sentences := slices.DeleteFunc(slices.Clone(row.Help), func(help string) bool { return help == "-" })
		if alertsDiffer && alertOf(row) != "" {
			sentences = append(sentences, "Alert: "+alertOf(row)+".")
		}
		cells = append(cells, []string{row.Excerpt, strings.Join(sentences, " ")})
	}

	text := "## " + first.Section + "\n\n"
	if intro != "" {
		text += strings.TrimSpace(intro) + "\n\n"
	}
	return text + reference.Table([]string{"The warning contains", "Meaning and remedy"}, cells) + "\n"
}

// alertOf returns the notification topic of a row as a code span, or "" if the warning causes no alert.
func alertOf(row CatalogRow) string {
	if row.Topic == "none" {
		return ""
	}
	return "`" + strings.Trim(row.Topic, "()") + "`"
}
