package control

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// An Explanation is the text of an answer, divided into what can be read to a caller and the rest.
type Explanation struct {
	// Headline has at most two sentences: the result with its reason, and any doubt that may change it.
	Headline string   `json:"headline,omitempty"`
	Details  []Detail `json:"details,omitempty"` // what the full text says beyond the headline
}

// A Detail is a remark on one topic of an answer.
type Detail struct {
	Label string `json:"label"` // the topic, in a word or two
	Text  string `json:"text"`  // the remark
}

// A Statement collects the parts of an answer, and is the only place that puts them together. [Statement.Text] returns
// the full text, and [Statement.Explanation] the headline and its details.
type Statement struct {
	Result string // the sentence with the result and its reason

	brief   string   // replaces Result in the headline, if set
	omitted []Detail // what Result says beyond brief
	doubts  []string
	preface []Detail // precedes Result in the full text
	details []Detail
}

// maxDoubts limits the doubts in a headline.
const maxDoubts = 2

// Add adds sentences that follow the result. It ignores an empty text.
func (s *Statement) Add(label, text string) {
	if text = strings.TrimSpace(text); text != "" {
		s.details = append(s.details, Detail{label, text})
	}
}

// Prepend is like Add, for sentences with which the full text begins.
func (s *Statement) Prepend(label, text string) {
	if text = strings.TrimSpace(text); text != "" {
		s.preface = slices.Insert(s.preface, 0, Detail{label, text})
	}
}

// AddDoubt adds a clause to the headline about a fact that may change the answer. The most important doubts must come
// first. The full text has no doubts, so the caller must also describe the fact with Add. AddDoubt ignores an empty
// clause.
func (s *Statement) AddDoubt(clause string) {
	if clause != "" && len(s.doubts) < maxDoubts && !slices.Contains(s.doubts, clause) {
		s.doubts = append(s.doubts, clause)
	}
}

// Shorten sets a form of the result that fits the headline. omitted has the facts that this form lacks.
func (s *Statement) Shorten(brief string, omitted ...Detail) {
	s.brief = brief
	s.omitted = slices.DeleteFunc(omitted, func(d Detail) bool { return d.Text == "" })
}

// ReasonDetails returns what a reason says beyond brief, which is its form in the headline and may be empty.
func ReasonDetails(brief, reason string) []Detail {
	rest, isContinued := strings.CutPrefix(reason, brief)
	if brief == "" || !isContinued {
		return []Detail{{"because", reason}}
	}

	figures, rest := cutParentheses(rest)
	label := "note"
	if strings.HasPrefix(rest, ":") {
		label = "because"
	}
	return []Detail{{"evidence", figures}, {label, strings.TrimLeft(rest, ".,:; ")}}
}

// cutParentheses undoes [Parenthesize] at the start of text. If text begins otherwise, all of it is the rest.
func cutParentheses(text string) (inside, rest string) {
	const opening = " ("
	if !strings.HasPrefix(text, opening) {
		return "", text
	}

	depth := 0
	for i, c := range text {
		switch c {
		case '(':
			depth++
		case ')':
			depth--
			if depth == 0 {
				return text[len(opening):i], text[i+1:]
			}
		}
	}
	return "", text
}

// Introduce puts words before the result in the full text, but not in the headline.
func (s *Statement) Introduce(words string) {
	s.brief = cmp.Or(s.brief, s.Result)
	s.Result = words + s.Result
}

// Supersede makes another sentence the result. The former result becomes a detail, after the given prefix,
// and the doubts about it are dropped.
func (s *Statement) Supersede(result, label, prefix string) {
	former := *s
	*s = Statement{Result: result, details: former.preface}
	if former.Result != "" {
		s.Add(label, prefix+former.Result)
	}
	s.details = append(s.details, former.details...)
}

// Text returns the result and all details as one paragraph.
func (s *Statement) Text() string {
	text := ""
	for _, detail := range slices.Concat(s.preface, []Detail{{Text: s.Result}}, s.details) {
		text = AppendSentences(text, detail.Text)
	}
	return text
}

// Explanation returns the headline and the details.
func (s *Statement) Explanation() Explanation {
	headline := cmp.Or(s.brief, s.Result)
	if len(s.doubts) > 0 {
		headline = AppendSentences(headline, "However, "+strings.Join(s.doubts, ", and ")+".")
	}
	return Explanation{Headline: headline, Details: slices.Concat(s.omitted, s.preface, s.details)}
}

// AppendSentences appends more, which may be empty, to a text that may lack its final period.
func AppendSentences(text, more string) string {
	if text == "" || more == "" {
		return text + more
	}
	return strings.TrimSuffix(text, ".") + ". " + more
}

// WithReason appends a reason, which may be empty, to a clause.
func WithReason(clause, reason string) string {
	if reason == "" {
		return clause
	}
	return clause + ": " + reason
}

// MayBeDelayed is the predicate of a headline about a client that flood protection may delay.
const MayBeDelayed = "may be delayed because the mail server is flooded with connections"

// StateBlock describes the block of a prefix, and why this node does not enforce it, if it does not.
func (w *Why) StateBlock(now time.Time) Statement {
	passes := ""
	if w.PassReason != "" {
		passes = "; " + w.PassReason
	}
	statement := Statement{Result: w.DescribeBlock(now) + passes}

	// The headline has only the deciding block.
	if mx := w.Decision.MXBlock; mx != nil {
		deciding := *w
		deciding.Decision.MXBlock = nil
		other := fmt.Sprintf("a manual block of %s also closes the MX ports %s",
			ShortPrefix(mx.Prefix), describeEnd(mx.Until, now))
		statement.Shorten(deciding.DescribeBlock(now)+passes, Detail{"also", other})
	}
	return statement
}
