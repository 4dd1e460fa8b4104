package manual

import (
	"cmp"
	"math"
	"regexp"
	"slices"
	"strings"
)

// A query is a search text that is prepared for matching. Its terms find the sections about a subject, in any wording.
// Its literal text finds the table row that defines a name, such as a config key or a flag.
type query struct {
	text  string // in lower case, with single spaces
	terms []queryTerm
	name  *regexp.Regexp // matches a table cell that has text as its name

	exactSubjects []string // the words of text that are a subject of some page, exactly as they are written
}

// A queryTerm is a word of a query, or a pair of adjacent words.
type queryTerm struct {
	text   string
	rarity float64 // higher if fewer pages contain the term
}

// maxQueryWords limits the cost of a search.
const maxQueryWords = 32

// newQuery prepares a search text. It leaves out the terms that no page of c has.
func (c *corpus) newQuery(text string) query {
	q := query{text: singleSpaced(strings.ToLower(text))}

	// A table cell has the full name in backquotes, but the user may give only a part of it: "for" matches
	// `block.for`, "blocks" matches `mxshield_blocks`, and "/v1/why" matches `GET /v1/why`.
	q.name = regexp.MustCompile("^`(.*[ .]|mxshield_)?" + regexp.QuoteMeta(q.text) + "[` ,]")
	if strings.HasPrefix(q.text, "-") && !strings.Contains(q.text, " ") {
		return q // A flag matches only literally.
	}

	for _, word := range literalWords(text) {
		if c.hasSubject(word) && !slices.Contains(q.exactSubjects, word) {
			q.exactSubjects = append(q.exactSubjects, word)
		}
	}

	words := splitWords(text)
	words = words[:min(len(words), maxQueryWords)]
	for i, w := range words {
		words[i] = c.complete(w)
	}

	for i, term := range withPairs(words) {
		isRepeated := slices.ContainsFunc(q.terms, func(t queryTerm) bool { return t.text == term })
		if c.pageCount[term] == 0 || isRepeated {
			continue
		}

		rarity := math.Log(1 + float64(len(c.documents))/c.pageCount[term])
		isPair := i >= len(words) // withPairs returns the single words first.
		if isPair {
			rarity *= pairFactor
		}
		q.terms = append(q.terms, queryTerm{text: term, rarity: rarity})
	}
	return q
}

// complete returns word if the manual contains it, and otherwise the most common term that begins with it. That lets a
// user abbreviate a word to four letters or more.
func (c *corpus) complete(word string) string {
	const minLen = 4
	if c.pageCount[word] > 0 || len(word) < minLen {
		return word
	}

	best := word
	for term, n := range c.pageCount {
		if !strings.HasPrefix(term, word) {
			continue
		}
		// Prefer the more common term. The alphabet breaks a tie, so that the order of the map does not matter.
		if cmp.Or(cmp.Compare(n, c.pageCount[best]), cmp.Compare(best, term)) > 0 {
			best = term
		}
	}
	return best
}

// isDefinedBy reports whether line is a table row whose name is the search text. topic is that of the line's page.
func (q query) isDefinedBy(line, topic string) bool {
	row, isRow := strings.CutPrefix(line, "| ")
	if !isRow {
		return false
	}

	firstCell, _, _ := strings.Cut(strings.ToLower(row), " |")
	switch topic {
	case "warnings":
		return q.quotesWarning(firstCell)
	case "rules": // several columns hold names
		return strings.Contains(row, "| `"+q.text+"` |") || q.name.MatchString(firstCell)
	}
	return q.name.MatchString(firstCell)
}

// quotesWarning reports whether the search text quotes a warning. The warnings page lists only the characteristic part
// of each warning, so the user may have pasted more than that part, or typed less.
func (q query) quotesWarning(part string) bool {
	const (
		minWords       = 3  // fewer words, such as "the state file", name a subject rather than a warning
		minPastedWords = 10 // a search this long has been pasted from the output of a command
	)

	if strings.Contains(q.text, part) {
		return len(strings.Fields(part)) >= minWords || len(strings.Fields(q.text)) >= minPastedWords
	}
	return strings.Contains(part, q.text) && len(splitWords(q.text)) >= minWords
}

// isIn reports whether text contains the search text literally, ignoring case.
func (q query) isIn(text string) bool { return strings.Contains(strings.ToLower(text), q.text) }

// bestOf returns the index of the text whose search terms have the highest total rarity. The first text wins a tie.
func (q query) bestOf(texts []string) (best int) {
	var bestWeight float64
	for i, text := range texts {
		var weight float64
		if q.isIn(text) {
			weight = weightSubstring
		}
		counts := countTerms(text)
		for _, t := range q.terms {
			weight += t.rarity * min(counts[t.text], 1)
		}

		if weight > bestWeight {
			best = i
			bestWeight = weight
		}
	}
	return best
}
