package manual

import (
	"cmp"
	_ "embed" // for the keywords
	"regexp"
	"slices"
	"strings"
)

// This file prepares the pages for searching: it splits them into sections and counts their terms. The manual is small,
// so that is done again for each search.

// keywords lists further subjects under which a page is found, in lines such as "probation: parole, second chance".
//
//go:embed keywords.txt
var keywords string

// A corpus holds pages that are prepared for searching.
type corpus struct {
	documents []document // in the order of the table of contents
	pageCount termCounts // number of pages that contain each term
}

// A document holds the search terms of one page.
type document struct {
	topic    string
	position int  // in the table of contents
	isGuide  bool // false for reference and contributor pages

	subjects []termCounts // phrases that say what the page is about; the first is the topic
	body     termCounts   // terms of the whole page
	sections []section

	oneWordSubjects []string // in lower case, but not reduced to terms
}

// A section is the part of a page from one heading to the next.
type section struct {
	lines         []string // the heading, followed by the paragraphs, table rows and lines of code
	heading, body termCounts
}

func (s *section) title() string { return strings.TrimLeft(s.lines[0], "# ") }

func newCorpus(pages []Page) *corpus {
	c := &corpus{pageCount: termCounts{}}
	index := Index()

	for _, p := range pages {
		d := newDocument(p, index)
		for term := range d.body {
			c.pageCount[term]++
		}
		c.documents = append(c.documents, d)
	}

	slices.SortStableFunc(c.documents, func(a, b document) int { return cmp.Compare(a.position, b.position) })
	return c
}

// hasSubject reports whether word, exactly as it is written, is a subject of any page.
func (c *corpus) hasSubject(word string) bool {
	return slices.ContainsFunc(c.documents, func(d document) bool { return slices.Contains(d.oneWordSubjects, word) })
}

// subjectSeparatorRE splits a list such as "logs, rotation and the journal" into its phrases.
var subjectSeparatorRE = regexp.MustCompile(`[,;:()]| and | or `)

// newDocument counts the terms of a page. index is the table of contents.
func newDocument(page Page, index []Group) document {
	doc := document{topic: page.Topic}

	// The subjects of a page are its topic, its title and its keywords.
	subjects := page.Topic + "," + page.Title
	for line := range strings.Lines(keywords) {
		if list, ok := strings.CutPrefix(line, page.Topic+":"); ok {
			subjects += "," + list
		}
	}

	position := 0
	for _, group := range index {
		for _, entry := range group.Entries {
			position++
			if entry.Topic == page.Topic {
				doc.position = position
				doc.isGuide = group.Name != "Reference" && group.Name != "Contributing"
			}
		}
	}

	phrases := subjectSeparatorRE.Split(subjects, -1)
	for _, phrase := range phrases {
		doc.subjects = append(doc.subjects, countTerms(phrase))
		if words := literalWords(phrase); len(words) == 1 {
			doc.oneWordSubjects = append(doc.oneWordSubjects, words[0])
		}
	}

	// The body has the terms of the subjects and of all sections.
	doc.body = countTerms(phrases...)
	for _, lines := range splitSections(page) {
		s := section{lines: lines, heading: countTerms(lines[0]), body: countTerms(lines...)}
		for term, n := range s.body {
			doc.body[term] += n
		}
		doc.sections = append(doc.sections, s)
	}
	return doc
}

// splitSections returns the lines of each section. It joins the lines of a paragraph, because a phrase can span a line
// break. Table rows and lines of code stay separate.
func splitSections(page Page) (sections [][]string) {
	lines := strings.Split(strings.TrimSuffix(page.Text, Config()), "\n")
	inFence := false

	for len(lines) > 0 {
		first := lines[0]
		if isFence(first) {
			inFence = !inFence
		}

		isHeading := !inFence && strings.HasPrefix(first, "#") // In code, "#" starts a comment.
		if isHeading || len(sections) == 0 {
			sections = append(sections, nil)
		}

		lineCount := 1
		if !inFence && !strings.HasPrefix(first, "|") {
			lineCount = blockLen(lines)
		}
		last := len(sections) - 1
		sections[last] = append(sections[last], joinLines(lines[:lineCount]))
		lines = lines[lineCount:]
	}
	return sections
}

// joinLines returns lines as one line with single spaces, and without the targets of links.
func joinLines(lines []string) string {
	text := singleSpaced(strings.Join(lines, " "))
	if !strings.Contains(text, "](") {
		return text // most lines have no link, and the regular expression is slow
	}
	return linkRE.ReplaceAllString(text, "$1")
}

func singleSpaced(text string) string { return strings.Join(strings.Fields(text), " ") }
