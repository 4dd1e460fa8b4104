package health

import (
	_ "embed"
	"strings"
	"sync"
)

//go:embed catalog.txt
var catalogText string

// A CatalogRow describes one warning that the status can show. The rows are in catalog.txt, from which the manual is
// generated too. A row looks like this:
//
//	## Section
//	> Introduction of the section.
//	key, other key * | topic | part of the warning's text
//	<tab>Meaning.
//	<tab>Remedy.
type CatalogRow struct {
	Section string   // heading in the manual
	Intro   string   // what the rows of the section have in common
	Keys    []string // keys under which the warning is raised; a final "*" matches any text
	Topic   string   // topic of the notification that the warning causes, or "none"
	Excerpt string   // part of the warning's text
	Help    []string // meaning and remedy
}

// Catalog returns the rows of catalog.txt. The caller must not modify them.
var Catalog = sync.OnceValue(func() (rows []CatalogRow) {
	var section, intro string
	for line := range strings.SplitSeq(catalogText, "\n") {
		switch {
		case strings.HasPrefix(line, "## "):
			section = line[len("## "):]
			intro = ""
		case strings.HasPrefix(line, "> "):
			intro = line[len("> "):]
		case line == "" || line[0] == '#': // comment
		case line[0] == '\t': // help for the previous row
			last := &rows[len(rows)-1]
			last.Help = append(last.Help, line[1:])
		default:
			keys, rest, _ := strings.Cut(line, " | ")
			topic, excerpt, _ := strings.Cut(rest, " | ")
			rows = append(rows, CatalogRow{
				Section: section,
				Intro:   intro,
				Keys:    strings.Split(keys, ", "),
				Topic:   topic,
				Excerpt: excerpt,
			})
		}
	}
	return rows
})

// TopicOf returns the notification topic of the warning with the given key, or "" if the warning raises no alert. If
// several patterns in the catalog match the key, the longest one applies.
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
