package manual

import (
	"cmp"
	"math"
	"slices"
	"strings"
)

// This file ranks the pages of the manual for a search such as "unban an ip".
//
// The search text and the pages are reduced to terms, which are normalized words and pairs of adjacent words. Each
// section of a page gets a weight for the terms that it shares with the search. A term counts for more if few pages
// have it (its rarity), and most of all if it is one of the page's subjects: a phrase from its title or its
// keywords. A page ranks by its best section.
//
// A search for an exact name, such as a config key, is treated differently: it finds the table row that defines the
// name.

// A Match is the section of a page that best matches a search.
type Match struct {
	Topic   string `json:"topic"`
	Heading string `json:"heading"`
	Line    string `json:"line"` // excerpt of the line that matches best

	weight float64 // relevance; 0 if nothing matches
}

// These weights rank a page by where a search term occurs. Each is multiplied by the rarity of the term.
const (
	weightTopic   = 1.5 // in the name of a guide, in addition to weightSubject
	weightSubject = 6.0 // in the page's title or its keywords
	weightHeading = 2.0
	weightSection = 1.0 // the limit for many occurrences in the best section
	weightPage    = 1.0 // the limit for many occurrences in the whole page
)

const (
	// referenceFactor reduces the weight of the text of reference and contributor pages, which mention most terms.
	referenceFactor = 0.2
	// pairFactor reduces the weight of a pair of words, because each word also counts on its own.
	pairFactor = 0.5
	// otherFormFactor reduces the weight of a subject that is only another form of a search word. It is so low that the
	// text of a page cannot make up the difference.
	otherFormFactor = 0.25
	// weightSubstring is the weight of a section that contains the search text, if only as part of a word.
	weightSubstring = 0.01
)

// Find searches pages for the words of text, in any order and any form. It returns the best match of each page, sorted
// by relevance. Guides rank above reference and contributor pages, unless text is one of the subjects of such a page,
// or text is a config key, metric, flag, route or warning.
func Find(pages []Page, text string) []Match { return newCorpus(pages).find(text) }

// find implements Find. Pages of equal weight stay in the order of the table of contents.
func (c *corpus) find(text string) (found []Match) {
	q := c.newQuery(text)
	for i := range c.documents {
		if m := c.documents[i].match(q); m.weight > 0 {
			found = append(found, m)
		}
	}

	slices.SortStableFunc(found, func(a, b Match) int { return cmp.Compare(b.weight, a.weight) })
	return found
}

// match returns the section of d that defines the search text, or else the one with the highest weight. The weight of
// the result is 0 if nothing matches.
func (d *document) match(q query) Match {
	subjectWeights := d.weighSubjects(q)

	var best *section
	var bestWeight float64
	for i := range d.sections {
		s := &d.sections[i]
		if weight, row := d.weighDefinition(s, q); weight > 0 {
			return Match{Topic: d.topic, Heading: s.title(), Line: excerpt(row, 0), weight: weight}
		}
		if weight := d.weigh(s, q, subjectWeights); weight > bestWeight {
			best = s
			bestWeight = weight
		}
	}
	if best == nil {
		return Match{}
	}

	// Quote the best line of that section, around its best word.
	line := plainText(best.lines[q.bestOf(best.lines)])
	bestWord := q.bestOf(strings.Fields(line))
	return Match{Topic: d.topic, Heading: best.title(), Line: excerpt(line, bestWord), weight: bestWeight}
}

// weighSubjects returns the weight of each term in the subjects of d. A subject counts in full only if the search has
// all of its terms: "proxy" is a better match for the subject "proxy" than for "reverse proxy".
func (d *document) weighSubjects(q query) map[string]float64 {
	weights := map[string]float64{}
	for i, subject := range d.subjects {
		// shared holds the terms of the search that this subject has.
		shared := slices.DeleteFunc(slices.Clone(q.terms), func(t queryTerm) bool { return subject[t.text] == 0 })

		weight := weightSubject * float64(len(shared)) / float64(len(subject))
		namesTopic := i == 0 && len(shared) == len(subject) // The first subject is the topic.
		if d.isGuide && namesTopic {
			weight += weightTopic
		}

		for _, t := range shared {
			weights[t.text] = max(weights[t.text], weight)
		}
	}

	// Words with one stem can have different meanings, such as "firewall" and "firewalled". Prefer the exact match.
	for _, word := range q.exactSubjects {
		if d.hasOnlyOtherForm(word) {
			for _, term := range splitWords(word) {
				weights[term] *= otherFormFactor
			}
		}
	}
	return weights
}

// hasOnlyOtherForm reports whether another form of word is a subject of d, and word itself is not.
func (d *document) hasOnlyOtherForm(word string) bool {
	hasSameStem := func(subject string) bool { return stem(subject) == stem(word) }
	return slices.ContainsFunc(d.oneWordSubjects, hasSameStem) && !slices.Contains(d.oneWordSubjects, word)
}

// weigh returns the relevance of the section s of d. subjectWeights is the result of weighSubjects.
func (d *document) weigh(s *section, q query, subjectWeights map[string]float64) float64 {
	// These numbers of occurrences earn half of weightSection and of weightPage.
	const halfInSection, halfInPage = 1, 4

	var weight, matchedRarity, totalRarity float64
	for _, term := range q.terms {
		termWeight := weightHeading * min(s.heading[term.text], 1)
		termWeight += weightSection * saturate(s.body[term.text], halfInSection)
		termWeight += weightPage * saturate(d.body[term.text], halfInPage)
		if !d.isGuide {
			termWeight *= referenceFactor
		}
		termWeight += subjectWeights[term.text]
		weight += termWeight * term.rarity

		totalRarity += term.rarity
		if s.body[term.text] > 0 || subjectWeights[term.text] > 0 {
			matchedRarity += term.rarity
		}
	}

	switch {
	case matchedRarity > 0:
		return weight * matchedRarity / totalRarity // a section that lacks a rare term ranks much lower
	case slices.ContainsFunc(s.lines, q.isIn):
		return weightSubstring
	}
	return 0
}

// saturate maps a count to a value from 0 to 1, so that further repetitions of a term add less and less. The result is
// 0.5 if count equals half.
func saturate(count, half float64) float64 { return count / (count + half) }

// weighDefinition looks in a section of a reference page for the table row that defines the search text. It returns the
// row and its weight, or 0 if there is none.
//
// The definition of an unmistakable name, such as "block.for", ranks first. A config key that is an ordinary word, such
// as "allow", ranks below the guide on that subject. Other definitions of ordinary words do not count.
func (d *document) weighDefinition(s *section, q query) (weight float64, row string) {
	if d.isGuide {
		return 0, ""
	}
	i := slices.IndexFunc(s.lines, func(line string) bool { return q.isDefinedBy(line, d.topic) })
	if i < 0 {
		return 0, ""
	}

	isSingleWord := !strings.ContainsAny(q.text, " ._/-")
	isMetricOrAlert := d.topic == "metrics" && strings.HasPrefix(q.text, "mxshield")
	switch {
	case !isSingleWord || isMetricOrAlert:
		return math.Inf(1), plainText(s.lines[i])
	case d.topic == "config" && len(q.terms) > 0:
		return weightSubject * q.terms[0].rarity, plainText(s.lines[i])
	}
	return 0, ""
}

var markupRemover = strings.NewReplacer("`", "", "**", "", " | ", " ", "| ", "")

// plainText removes the Markdown syntax from line.
func plainText(line string) string { return markupRemover.Replace(strings.Trim(line, "# |")) }

// excerpt returns the part of line around the word with the given index.
func excerpt(line string, wordIndex int) string {
	const (
		contextWords = 4 // words to keep before the given one
		maxLen       = 70
	)

	if len(line) > maxLen && wordIndex > contextWords {
		words := strings.Fields(line)
		line = "... " + strings.Join(words[wordIndex-contextWords:], " ")
	}
	if len(line) > maxLen {
		end := max(0, strings.LastIndexByte(line[:maxLen], ' '))
		line = line[:end] + " ..."
	}
	return line
}
