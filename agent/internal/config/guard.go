package config

import (
	"fmt"
	"strings"

	"github.com/goccy/go-yaml/token"
)

// The library cuts a text into tokens in a time that grows with its length. What it does with the tokens may take hours and all
// memory: 200 kB of [ took 18 seconds and 4.6 GB in 1.19.2. So the tokens are looked at first, and what no config has is refused.
const (
	maxDepth = 16   // of lists and mappings in each other; the deepest key there is, a code of a list, stands 6 deep
	maxKeys  = 1000 // of one mapping; a list in dns.lists has at most 256 codes
)

// signs are what a value cannot begin with unless it is quoted, and what YAML takes them for.
var signs = map[byte]string{
	'!': "marks the type of a value",
	'*': "stands for a value that was named with & before",
	'@': "is reserved",
	'`': "is reserved",
	'%': "begins a line about the file itself",
}

// A guard looks at the tokens of a text.
type guard struct {
	lines   []string
	flow    int    // brackets and braces that are open
	nests   []nest // lists and mappings that are open because of their indentation
	anchors map[string]bool
	aside   int  // line that speaks about the file itself
	begun   bool // something was said
	ended   bool // by a line of hyphens or dots
}

// A nest is a list or mapping whose items or keys stand in a column.
type nest struct{ column, keys int }

func newGuard(text string) *guard {
	return &guard{lines: strings.Split(text, "\n"), anchors: map[string]bool{}}
}

func (g *guard) check(tokens token.Tokens) error {
	for _, t := range tokens {
		if err := g.character(t); err != nil {
			return err
		}
		if err := g.meaning(t); err != nil {
			return err
		}
		if err := g.document(t); err != nil {
			return err
		}
		if err := g.shape(t); err != nil {
			return err
		}
	}
	return nil
}

// document refuses a second document. YAML allows several in a file, but only the first one would be read.
func (g *guard) document(t *token.Token) error {
	switch {
	case t.Type == token.CommentType:
	case t.Type == token.DirectiveType:
		g.aside = t.Position.Line
	case t.Type == token.DocumentHeaderType || t.Type == token.DocumentEndType:
		g.ended = g.begun
	case g.ended:
		return &Error{Line: t.Position.Line, Text: "a second document begins here, which nothing would read", Hint: "a line that begins with --- or ... ends the first one: take it out"}
	case t.Position.Line != g.aside:
		g.begun = true
	}
	return nil
}

// character refuses characters that look like others. Comments and quoted text may contain any character.
func (g *guard) character(t *token.Token) error {
	text := t.Value
	switch t.Type {
	case token.CommentType:
		return nil
	case token.SingleQuoteType, token.DoubleQuoteType:
		text = strings.Join(strings.FieldsFunc(t.Origin, func(r rune) bool { return r != 0 && r != '\ufffd' }), "")
	}
	r, what := strange(text)
	if what == "" {
		return nil
	}
	line := t.Position.Line
	for i := line - 1; i < len(g.lines); i++ { // a text may go over several lines
		if strings.ContainsRune(g.lines[i], r) {
			line = i + 1
			break
		}
	}
	return &Error{Line: line, Text: fmt.Sprintf("this line %s (%U)", what, r), Hint: strangeHint(r)}
}

// meaning refuses characters with a special meaning in YAML that were meant as text. The library would silently read
// !192.0.2.7 as an empty value.
func (g *guard) meaning(t *token.Token) error {
	sign := strings.TrimSpace(t.Origin)
	switch t.Type {
	case token.AnchorType:
		if t.Next != nil {
			g.anchors[t.Next.Value] = true
		}
		return nil
	case token.AliasType:
		if t.Next != nil && g.anchors[t.Next.Value] {
			return nil
		}
	case token.TagType:
		if _, known := token.ReservedTagKeywordMap[token.ReservedTagKeyword(t.Value)]; known {
			return nil
		}
	case token.DirectiveType:
		if t.Position.Column == 1 {
			return nil
		}
	case token.InvalidType:
		if sign != "@" && sign != "`" { // the library says what it is
			return nil
		}
	default:
		return nil
	}
	word := g.word(t.Position)
	hint := fmt.Sprintf("quote the value if it is meant as it stands: \"%s\"", word)
	if sign[0] == '!' {
		hint += "; there is no sign for \"not\""
	}
	return &Error{Line: t.Position.Line, Text: fmt.Sprintf("%.60s begins with %c, which in YAML %s", word, sign[0], signs[sign[0]]), Hint: hint}
}

// word is what stands at a place up to the next blank, comma or bracket.
func (g *guard) word(at *token.Position) string {
	if at.Line > len(g.lines) {
		return ""
	}
	line := []rune(g.lines[at.Line-1])
	word := strings.TrimLeft(string(line[min(len(line), at.Column-1):]), " \t")
	if i := strings.IndexAny(word, " \t,]}"); i > 0 {
		word = word[:i]
	}
	return fmt.Sprintf("%.60s", word)
}

// shape limits the depth of lists and mappings, and the number of keys in a mapping.
func (g *guard) shape(t *token.Token) error {
	switch t.Type {
	case token.SequenceStartType, token.MappingStartType:
		g.flow++
	case token.SequenceEndType, token.MappingEndType:
		g.flow--
	case token.SequenceEntryType, token.MappingKeyType:
		g.nest(t.Position.Column)
	case token.MappingValueType:
		if g.flow > 0 {
			return nil
		}
		column := t.Position.Column
		if t.Prev != nil && t.Prev.Position.Line == t.Position.Line {
			column = t.Prev.Position.Column // of the key
		}
		n := g.nest(column)
		if n.keys++; n.keys > maxKeys {
			return &Error{Line: t.Position.Line, Text: fmt.Sprintf("more than %d keys stand in one mapping", maxKeys), Hint: "a list of addresses has a hyphen in front of each; " + keysHint}
		}
	}
	if g.flow+len(g.nests) > maxDepth {
		return &Error{Line: t.Position.Line, Text: fmt.Sprintf("lists and mappings stand more than %d deep in each other", maxDepth), Hint: "look for brackets that are not closed; " + keysHint}
	}
	return nil
}

// nest finds the list or mapping that goes on in a column, or begins there.
func (g *guard) nest(column int) *nest {
	for len(g.nests) > 0 && g.nests[len(g.nests)-1].column > column {
		g.nests = g.nests[:len(g.nests)-1]
	}
	if len(g.nests) == 0 || g.nests[len(g.nests)-1].column < column {
		g.nests = append(g.nests, nest{column: column})
	}
	return &g.nests[len(g.nests)-1]
}
