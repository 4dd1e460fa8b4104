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
	substring, wholeWord, rowName *regexp.Regexp
}

var wordSeparatorRE = regexp.MustCompile(`\b[-\s]+\b`)

// newQuery compiles the patterns for text. They ignore case, and treat spaces and hyphens between words as equal.
func newQuery(text string) query {
	words := wordSeparatorRE.Split(strings.ToValidUTF8(strings.TrimSpace(text), "?"), -1)
	for i, w := range words {
		words[i] = regexp.QuoteMeta(w)
	}
	term := strings.Join(words, `[- ]`)
	return query{
		substring: regexp.MustCompile(`(?i)` + term),
		wholeWord: regexp.MustCompile(`(?i)(^|\W)` + term + `s?($|\W)`),
		rowName:   regexp.MustCompile("(?i)^\\| `([^`]*\\.)?" + term + "` "),
	}
}

// Find searches pages for text. It returns the best match of each page, sorted by relevance.
func Find(pages []Page, text string) (found []Match) {
	q := newQuery(text)
	indexed := map[string]bool{}
	for _, g := range Index() {
		for _, e := range g.Entries {
			indexed[e.Topic] = q.wholeWord.MatchString(e.Subjects)
		}
	}
	for _, p := range pages {
		best := q.bestSection(p)
		if best.weight == 0 {
			continue
		}
		if indexed[p.Topic] {
			best.weight += weightIndex
		}
		found = append(found, best)
	}
	slices.SortStableFunc(found, func(a, b Match) int { return cmp.Compare(b.weight, a.weight) })
	return found
}

// bestSection returns the section of p that matches best. Its weight is 0 if no section matches.
func (q query) bestSection(p Page) Match {
	var best Match
	current, inFence := Match{Topic: p.Topic}, false
	lines := strings.Split(strings.TrimSuffix(p.Text, Config()), "\n")
	for len(lines) > 0 {
		// Search whole paragraphs, because a phrase can span a line break.
		first, n := lines[0], 1
		inFence = inFence != isFence(first)
		for !inFence && !strings.HasPrefix(first, "|") && n < len(lines) && continuesBlock(first, lines[n]) {
			n++
		}
		text := strings.Join(strings.Fields(strings.Join(lines[:n], " ")), " ")
		text, lines = linkRE.ReplaceAllString(text, "$1"), lines[n:]
		isHeading := !inFence && strings.HasPrefix(first, "#")
		if isHeading {
			current = Match{Topic: p.Topic, Heading: strings.TrimLeft(text, "# ")}
		}
		weight := q.weigh(text, isHeading)
		if weight > 0 && (current.Line == "" || weight == weightRowName && current.weight < weight) {
			current.Line = excerpt(text, q.substring)
		}
		if current.weight += weight; current.weight > best.weight {
			best = current
		}
	}
	return best
}

// weigh returns the weight of a heading, paragraph, table row or line of code.
func (q query) weigh(text string, isHeading bool) int {
	switch {
	case !q.substring.MatchString(text):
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
