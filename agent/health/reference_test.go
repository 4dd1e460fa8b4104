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
	rows := map[string][][]string{}
	for _, row := range Catalog() {
		if rows[row.Section] == nil {
			sections = append(sections, row.Section)
		}
		alert := "-"
		if row.Topic != "none" {
			alert = "`" + strings.Trim(row.Topic, "()") + "`"
		}
		cells := slices.Concat([]string{row.Excerpt}, row.Help, []string{alert})
		rows[row.Section] = append(rows[row.Section], cells)
	}

	header := []string{"The warning contains", "Meaning", "Remedy", "Alert"}
	var text strings.Builder
	for _, section := range sections {
		text.WriteString("## " + section + "\n\n")
		text.WriteString(reference.Table(header, rows[section]) + "\n")
	}
	reference.Check(t, "warnings", "warnings", text.String())
}
