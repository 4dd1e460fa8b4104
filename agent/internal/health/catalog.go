package health

import (
	_ "embed"
	"strings"
	"sync"
)

//go:embed catalog.txt
var catalogText string

// A CatalogRow describes one warning. The comment at the top of catalog.txt explains the fields.
type CatalogRow struct {
	Section string
	Keys    []string
	Topic   string
	Excerpt string
	Help    []string // meaning and remedy
}

// Catalog returns the rows of catalog.txt. The caller must not modify them.
var Catalog = sync.OnceValue(func() (rows []CatalogRow) {
	var section string
	for line := range strings.SplitSeq(catalogText, "\n") {
		switch {
		case strings.HasPrefix(line, "## "):
			section = line[len("## "):]
		case line == "" || line[0] == '#':
		case line[0] == '\t':
			last := &rows[len(rows)-1]
			last.Help = append(last.Help, line[1:])
		default:
			keys, rest, _ := strings.Cut(line, " | ")
			topic, excerpt, _ := strings.Cut(rest, " | ")
			rows = append(rows, CatalogRow{
				Section: section,
				Keys:    strings.Split(keys, ", "),
				Topic:   topic,
				Excerpt: excerpt,
			})
		}
	}
	return rows
})

// TopicOf returns the notification topic of the warning with the given key, or "" if the warning raises no alert.
func TopicOf(key string) (topic string) {
	longest := 0
	for _, row := range Catalog() {
		for _, pattern := range row.Keys {
			prefix, isVariable := strings.CutSuffix(pattern, "*")
			matchesPrefix := isVariable && strings.HasPrefix(key, prefix)
			matches := key == pattern || matchesPrefix
			if matches && len(prefix) > longest {
				topic = row.Topic
				longest = len(prefix)
			}
		}
	}

	// A topic in parentheses is that of an alert which is raised in another way.
	if topic == "none" || strings.HasPrefix(topic, "(") {
		return ""
	}
	return topic
}
