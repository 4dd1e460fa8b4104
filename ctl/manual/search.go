package manual

import (
	"cmp"
	_ "embed" // for the keywords
	"math"
	"regexp"
	"slices"
	"strings"
)

// A Match is the section of a page that best matches a search.
type Match struct {
	Topic   string `json:"topic"`
	Heading string `json:"heading"`
	Line    string `json:"line"` // excerpt of the line that matches best

	weight float64
}

// These weights rank a page by where a search term occurs. Each is multiplied by the rarity of the term.
const (
	weightTopic   = 1.5 // in the name of a guide, in addition to weightSubject
	weightSubject = 6.0 // in the page's title, its row of the table of contents or its keywords
	weightHeading = 2.0
	weightSection = 1.0 // the limit for many occurrences in the best section
	weightPage    = 1.0 // the limit for many occurrences in the whole page
)

const (
	// referenceFactor reduces the weight of the text of reference and contributor pages, which mention most terms.
	referenceFactor = 0.2
	// pairFactor reduces the weight of a pair of words, which have also counted separately.
	pairFactor = 0.5
	// weightSubstring is the weight of a section that contains the search text, if only as part of a word.
	weightSubstring = 0.01
)

// Find searches pages for the words of text, in any order and any form. It returns the best match of each page, sorted
// by relevance. Guides rank above reference and contributor pages, unless text is one of the subjects of
// such a page, or text is a config key, metric, flag, route or warning.
func Find(pages []Page, text string) []Match { return newCorpus(pages).find(text) }

//go:embed keywords.txt
var keywords string

// A corpus holds pages that are prepared for searching.
type corpus struct {
	documents []document // in the order of the table of contents
	pageCount termCounts // number of pages that contain each term
}

type document struct {
	topic    string
	position int // in the table of contents
	isGuide  bool
	subjects []termCounts // the first is the topic
	body     termCounts
	sections []section
}

type section struct {
	lines         []string // the heading, followed by the paragraphs, table rows and lines of code
	heading, body termCounts
}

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

var subjectSeparatorRE = regexp.MustCompile(`[,;:()]| and | or `)

func newDocument(p Page, index []Group) document {
	d := document{topic: p.Topic}
	subjects := p.Topic + "," + p.Title
	for line := range strings.Lines(keywords) {
		if list, ok := strings.CutPrefix(line, p.Topic+":"); ok {
			subjects += "," + list
		}
	}
	position := 0
	for _, g := range index {
		for _, e := range g.Entries {
			position++
			if e.Topic == p.Topic {
				d.position = position
				d.isGuide = g.Name != "Reference" && g.Name != "Contributing"
				subjects += "," + e.Subjects
			}
		}
	}
	phrases := subjectSeparatorRE.Split(subjects, -1)
	for _, phrase := range phrases {
		d.subjects = append(d.subjects, countTerms(phrase))
	}
	d.body = countTerms(phrases...)
	for _, lines := range splitSections(p) {
		s := section{lines: lines, heading: countTerms(lines[0]), body: countTerms(lines...)}
		for term, n := range s.body {
			d.body[term] += n
		}
		d.sections = append(d.sections, s)
	}
	return d
}

// splitSections returns the lines of each section. It joins the lines of a paragraph, because a phrase can span a line
// break.
func splitSections(p Page) (sections [][]string) {
	inFence := false
	for lines := strings.Split(strings.TrimSuffix(p.Text, Config()), "\n"); len(lines) > 0; {
		first := lines[0]
		n := 1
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

type query struct {
	text  string // in lower case, with single spaces
	terms []queryTerm
	name  *regexp.Regexp // matches a table cell that has text as its name
}

type queryTerm struct {
	text   string
	rarity float64
}

// maxQueryWords limits the cost of a search.
const maxQueryWords = 32

func (c *corpus) newQuery(text string) query {
	q := query{text: strings.Join(strings.Fields(strings.ToLower(text)), " ")}
	// A name may lack the section of a key, the prefix of a metric, the method of a route or the argument of a flag.
	q.name = regexp.MustCompile("^`(.*[ .]|mxshield_)?" + regexp.QuoteMeta(q.text) + "[` ,]")
	if strings.HasPrefix(q.text, "-") && !strings.Contains(q.text, " ") {
		return q // A flag matches only literally.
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
		if i >= len(words) {
			rarity *= pairFactor
		}
		q.terms = append(q.terms, queryTerm{term, rarity})
	}
	return q
}

// complete returns word if the manual contains it, and otherwise the most common word that begins with it.
func (c *corpus) complete(word string) string {
	const minLen = 4
	if c.pageCount[word] > 0 || len(word) < minLen {
		return word
	}
	best := word
	for term, n := range c.pageCount {
		if strings.HasPrefix(term, word) && cmp.Or(cmp.Compare(n, c.pageCount[best]), cmp.Compare(best, term)) > 0 {
			best = term
		}
	}
	return best
}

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

// match returns the best section of d. Its weight is 0 if nothing matches.
func (d *document) match(q query) Match {
	subjects := d.weighSubjects(q)
	var best *section
	var weight float64
	for i := range d.sections {
		s := &d.sections[i]
		if w, row := d.weighDefinition(s, q); w > 0 {
			return Match{d.topic, s.title(), excerpt(row, 0), w}
		}
		if w := d.weigh(s, q, subjects); w > weight {
			best = s
			weight = w
		}
	}
	if best == nil {
		return Match{}
	}
	line := plainText(best.lines[q.bestOf(best.lines)])
	return Match{d.topic, best.title(), excerpt(line, q.bestOf(strings.Fields(line))), weight}
}

func (s *section) title() string { return strings.TrimLeft(s.lines[0], "# ") }

// weighSubjects returns the weight of each term in the subjects of d. A subject counts in full only if the search has
// all of its terms: "proxy" is a better match for the subject "proxy" than for "reverse proxy".
func (d *document) weighSubjects(q query) map[string]float64 {
	weights := map[string]float64{}
	for i, subject := range d.subjects {
		shared := slices.DeleteFunc(slices.Clone(q.terms), func(t queryTerm) bool { return subject[t.text] == 0 })
		for _, t := range shared {
			w := weightSubject * float64(len(shared)) / float64(len(subject))
			if d.isGuide && i == 0 && len(shared) == len(subject) {
				w += weightTopic
			}
			weights[t.text] = max(weights[t.text], w)
		}
	}
	return weights
}

// weigh returns the relevance of the section s of d. subjects is the result of weighSubjects.
func (d *document) weigh(s *section, q query, subjects map[string]float64) (weight float64) {
	var matched, total float64
	for _, t := range q.terms {
		w := weightHeading * min(s.heading[t.text], 1)
		w += weightSection * saturate(s.body[t.text], 1)
		w += weightPage * saturate(d.body[t.text], 4)
		if !d.isGuide {
			w *= referenceFactor
		}
		w += subjects[t.text]
		weight += w * t.rarity
		total += t.rarity
		if s.body[t.text] > 0 || subjects[t.text] > 0 {
			matched += t.rarity
		}
	}
	switch {
	case matched > 0:
		return weight * matched / total
	case slices.ContainsFunc(s.lines, q.isIn):
		return weightSubstring
	}
	return 0
}

// saturate maps a count to a value from 0 to 1, which is 0.5 if the count is half.
func saturate(count, half float64) float64 { return count / (count + half) }

// weighDefinition looks in a section of a reference page for the table row that defines the search text. That row ranks
// first, except that an ordinary word, such as the config key "allow", ranks below the guide on that subject.
func (d *document) weighDefinition(s *section, q query) (weight float64, row string) {
	if d.isGuide {
		return 0, ""
	}
	i := slices.IndexFunc(s.lines, func(line string) bool { return q.isDefinedBy(line, d.topic) })
	switch {
	case i < 0:
		return 0, ""
	case strings.ContainsAny(q.text, " ._/-") || d.topic == "metrics" && strings.HasPrefix(q.text, "mxshield"):
		return math.Inf(1), plainText(s.lines[i])
	case d.topic == "config" && len(q.terms) > 0:
		return weightSubject * q.terms[0].rarity, plainText(s.lines[i])
	}
	return 0, ""
}

// isDefinedBy reports whether line is a table row whose name is the search text.
func (q query) isDefinedBy(line, topic string) bool {
	row, ok := strings.CutPrefix(line, "| ")
	if !ok {
		return false
	}
	cell, _, _ := strings.Cut(strings.ToLower(row), " |")
	if topic == "warnings" {
		// The cell is a part of the warning, and the search may be a longer or a shorter part.
		// Fewer words, such as "the state file", name a subject rather than a warning.
		const minWords, minPastedWords = 3, 10
		if strings.Contains(q.text, cell) {
			return len(strings.Fields(cell)) >= minWords || len(strings.Fields(q.text)) >= minPastedWords
		}
		return strings.Contains(cell, q.text) && len(splitWords(q.text)) >= minWords
	}
	if topic == "rules" {
		return strings.Contains(row, "| `"+q.text+"` |") || q.name.MatchString(cell) // Several columns hold names.
	}
	return q.name.MatchString(cell)
}

func (q query) isIn(text string) bool { return strings.Contains(strings.ToLower(text), q.text) }

// bestOf returns the index of the first of texts that has the most of the search terms.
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

// plainText removes the Markdown syntax from line.
func plainText(line string) string {
	return strings.NewReplacer("`", "", "**", "", " | ", " ", "| ", "").Replace(strings.Trim(line, "# |"))
}

// excerpt returns the part of line around the word with the given index.
func excerpt(line string, word int) string {
	const contextWords, maxLen = 4, 70
	if len(line) > maxLen && word > contextWords {
		line = "... " + strings.Join(strings.Fields(line)[word-contextWords:], " ")
	}
	if len(line) > maxLen {
		line = line[:max(0, strings.LastIndexByte(line[:maxLen], ' '))] + " ..."
	}
	return line
}
