// Package manual embeds the pages of the manual, searches them and renders them for a terminal. The pages are part of
// the binary, because an operator in an emergency may have no browser.
package manual

import (
	"embed"
	"regexp"
	"strings"
)

//go:embed *.md
var files embed.FS

//go:embed mxshield.yaml
var sampleConfig string

// Page is the Markdown text of one topic of the manual.
type Page struct {
	Topic string `json:"topic"`
	Title string `json:"title"`
	Text  string `json:"text,omitempty"`
}

// Config returns the sample config, which lists and explains all keys.
func Config() string { return sampleConfig }

// markerRE matches the comment that begins or ends a generated section, with the blank line that follows it.
var markerRE = regexp.MustCompile(`(?m)^<!-- .* -->\n\n?`)

// Pages returns all pages, sorted by topic. The sample config is appended to the config page.
func Pages() (all []Page, err error) {
	entries, err := files.ReadDir(".")
	if err != nil {
		return nil, err
	}

	for _, entry := range entries {
		if entry.Name() == indexFile {
			continue
		}

		data, err := files.ReadFile(entry.Name())
		if err != nil {
			return nil, err
		}

		topic := strings.TrimSuffix(entry.Name(), ".md")
		text := markerRE.ReplaceAllString(string(data), "")
		if topic == "config" {
			text += "\n" + Config()
		}
		title, _, _ := strings.Cut(strings.TrimPrefix(text, "# "), "\n")
		all = append(all, Page{Topic: topic, Title: title, Text: text})
	}
	return all, nil
}
