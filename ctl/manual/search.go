package manual

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// A Match is a section of the manual that contains a search term.
type Match struct {
	Topic   string `json:"topic"`
	Heading string `json:"heading"`
	Line    string `json:"line"` // excerpt of the line that contains the term

	weight int
}

// These weights rank a match by how the search term occurs.
const (
	weightIndex     = 1000 // the table of contents lists the term for the page
	weightHeading   = 100
	weightRowName   = 50 // the term names a table row, such as that of a config key or a metric
	weightWholeWord = 2
	weightSubstring = 1
)

// A query holds the patterns for one search term.
type query struct {
	firstWord                     string // in lower case; a cheap test before the patterns run
	substring, wholeWord, rowName *regexp.Regexp
}

var wordSeparatorRE = regexp.MustCompile(`\b[-\s]+\b`)

// newQuery compiles the patterns for text. They ignore case, and treat spaces and hyphens between words as equal.
func newQuery(text string) query {
	words := wordSeparatorRE.Split(strings.ToValidUTF8(strings.TrimSpace(text), "?"), -1)
	firstWord := strings.ToLower(words[0])
	for i, w := range words {
		words[i] = regexp.QuoteMeta(w)
	}
	term := strings.Join(words, `[- ]`)
	return query{
		firstWord: firstWord,
		substring: regexp.MustCompile(`(?i)` + term),
		wholeWord: regexp.MustCompile(`(?i)(^|\W)` + term + `s?($|\W)`),
		rowName:   regexp.MustCompile("(?i)^\\| `([^`]*\\.)?" + term + "` "),
	}
}

// Find searches pages for text. It returns the best match of each page, sorted by relevance. If no page contains text as
// a phrase, Find looks for sections that contain all of its words.
func Find(pages []Page, text string) []Match {
	found := findAll(pages, []query{newQuery(text)})
	if words := strings.Fields(text); len(found) == 0 && len(words) > 1 && len(words) <= maxQueryWords {
		var queries []query
		for _, w := range words {
			queries = append(queries, newQuery(w))
		}
		return findAll(pages, queries)
	}
	return found
}

// maxQueryWords limits the cost of a search for separate words.
const maxQueryWords = 8

// findAll returns, for each page, the best section that matches all queries.
func findAll(pages []Page, queries []query) (found []Match) {
	subjects := map[string]string{}
	for _, g := range Index() {
		for _, e := range g.Entries {
			subjects[e.Topic] = e.Subjects
		}
	}
	for _, p := range pages {
		var best Match
		for _, s := range splitSections(p) {
			if m := s.match(queries); m.weight > best.weight {
				best = m
			}
		}
		if best.weight == 0 {
			continue
		}
		if !slices.ContainsFunc(queries, func(q query) bool { return !q.wholeWord.MatchString(subjects[p.Topic]) }) {
			best.weight += weightIndex
		}
		best.Topic = p.Topic
		found = append(found, best)
	}
	slices.SortStableFunc(found, func(a, b Match) int { return cmp.Compare(b.weight, a.weight) })
	return found
}

// A section is a heading followed by its paragraphs, table rows and lines of code, each on a single line.
type section []string

// splitSections joins the lines of each paragraph, because a phrase can span a line break.
func splitSections(p Page) (sections []section) {
	inFence := false
	for lines := strings.Split(strings.TrimSuffix(p.Text, Config()), "\n"); len(lines) > 0; {
		first, n := lines[0], 1
		inFence = inFence != isFence(first)
		for !inFence && !strings.HasPrefix(first, "|") && n < len(lines) && continuesBlock(first, lines[n]) {
			n++
		}
		if len(sections) == 0 || !inFence && strings.HasPrefix(first, "#") {
			sections = append(sections, nil)
		}
		text := strings.Join(strings.Fields(strings.Join(lines[:n], " ")), " ")
		if strings.Contains(text, "](") {
			text = linkRE.ReplaceAllString(text, "$1")
		}
		sections[len(sections)-1], lines = append(sections[len(sections)-1], text), lines[n:]
	}
	return sections
}

// match returns a Match without a topic. Its weight is 0 unless the section matches every query.
func (s section) match(queries []query) Match {
	m := Match{Heading: strings.TrimLeft(s[0], "# ")}
	for _, q := range queries {
		before := m.weight
		for i, text := range s {
			weight := q.weigh(text, i == 0)
			if weight > 0 && (m.Line == "" || weight == weightRowName && m.weight < weight) {
				m.Line = excerpt(text, q.substring)
			}
			m.weight += weight
		}
		if m.weight == before {
			return Match{}
		}
	}
	return m
}

// weigh returns the weight of a heading, paragraph, table row or line of code.
func (q query) weigh(text string, isHeading bool) int {
	switch {
	case !strings.Contains(strings.ToLower(text), q.firstWord) || !q.substring.MatchString(text):
		return 0
	case !q.wholeWord.MatchString(text):
		return weightSubstring
	case isHeading:
		return weightHeading
	case q.rowName.MatchString(text):
		return weightRowName
	}
	return weightWholeWord
}

// excerpt returns the part of line around the match of word, without Markdown syntax.
func excerpt(line string, word *regexp.Regexp) string {
	line = strings.NewReplacer("`", "", "**", "", " | ", " ").Replace(strings.Trim(line, "# |"))
	const contextLen, maxLen = 30, 70
	at := word.FindStringIndex(line)
	if at == nil || len(line) <= maxLen {
		return line
	}
	from := 0
	if at[0] > contextLen {
		from = at[0] - contextLen + strings.IndexByte(line[at[0]-contextLen:at[0]], ' ') + 1
	}
	if line = line[from:]; len(line) > maxLen {
		line = line[:max(0, strings.LastIndexByte(line[:maxLen], ' '))] + " ..."
	}
	if from > 0 {
		line = "... " + line
	}
	return line
}
