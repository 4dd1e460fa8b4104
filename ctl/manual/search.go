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
	weightHeading   = 100
	weightConfigKey = 50 // the term appears as a config key, followed by a colon
	weightWholeWord = 2
	weightSubstring = 1
)

// Find searches pages for text. It returns the best match of each page, sorted by relevance.
func Find(pages []Page, text string) (found []Match) {
	quoted := regexp.QuoteMeta(strings.TrimSpace(text))
	part, whole := regexp.MustCompile("(?i)"+quoted), regexp.MustCompile(`(?i)\b`+quoted+`s?\b`)
	key := regexp.MustCompile(`(?i)^\s+(- )?[^ :]*\{?` + quoted + `:`)
	for _, p := range pages {
		var best, current Match
		endSection := func() {
			if current.weight > best.weight {
				best = current
			}
		}
		text, hasConfig := strings.CutSuffix(p.Text, Config())
		if hasConfig { // Keep YAML comments from being parsed as headings.
			text += strings.ReplaceAll("\n"+Config(), "\n#", "\n  ")
		}
		for line := range strings.Lines(text) {
			line = strings.TrimRight(line, "\n")
			heading := strings.HasPrefix(line, "#")
			if heading {
				endSection()
				current = Match{Topic: p.Topic, Heading: strings.TrimLeft(line, "# ")}
			}
			weight := 0
			switch {
			case !part.MatchString(line):
				continue
			case heading:
				weight = weightHeading
			case key.MatchString(line):
				weight = weightConfigKey
			case whole.MatchString(line):
				weight = weightWholeWord
			default:
				weight = weightSubstring
			}
			if current.weight += weight; current.Line == "" || weight == weightConfigKey {
				current.Line = excerpt(line, part)
			}
		}
		endSection()
		// Halve the weight of the config page. The sample config mentions every feature, but the other pages have more
		// detail.
		if hasConfig {
			best.weight = (best.weight + 1) / 2
		}
		if best.weight > 0 {
			found = append(found, best)
		}
	}
	slices.SortStableFunc(found, func(a, b Match) int { return cmp.Compare(b.weight, a.weight) })
	return found
}

// excerpt returns the part of line around the match of word, without Markdown syntax.
func excerpt(line string, word *regexp.Regexp) string {
	line = linkRE.ReplaceAllString(strings.Trim(line, "# |"), "$1")
	line = strings.NewReplacer("`", "", "**", "", " | ", " ").Replace(line)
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
