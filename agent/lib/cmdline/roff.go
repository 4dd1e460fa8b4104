// Package cmdline generates man pages and shell completion for bash, zsh and fish from a program's command and flag
// definitions, so that neither can become outdated.
package cmdline

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// A Page builds a man page in the man(7) format of roff. Its methods take plain text and set words between backticks in
// bold.
//
// In roff, a line that starts with a dot is a macro: .TH is the title, .SH a section, .PP a paragraph and .TP a term
// with its description. Within text, \fB selects bold, \fI italics, and \fR the regular font.
type Page struct{ buf strings.Builder }

// NewPage starts a man page for the named program or file, with the given manual section, version and one-line
// description.
func NewPage(name string, section int, version, about string) *Page {
	p := new(Page)
	title := quote(strings.ToUpper(name))
	source := quote("mxshield " + version)
	fmt.Fprintf(&p.buf, ".TH %s %d %s %s mxshield\n", title, section, pageDate(), source)

	p.Section("NAME")
	fmt.Fprintf(&p.buf, "%s \\- %s\n", escape(name), escape(about))
	return p
}

// pageDate returns the date for the page header. It uses SOURCE_DATE_EPOCH if set, which makes builds reproducible
// (reproducible-builds.org), and today's date otherwise.
func pageDate() string {
	date := time.Now()
	if seconds, err := strconv.ParseInt(os.Getenv("SOURCE_DATE_EPOCH"), 10, 64); err == nil {
		date = time.Unix(seconds, 0)
	}
	return date.UTC().Format(time.DateOnly)
}

func (p *Page) String() string { return p.buf.String() }

// writeLine writes one line of roff source, whose text must already be escaped.
func (p *Page) writeLine(line string) { p.buf.WriteString(line + "\n") }

func quote(s string) string { return `"` + escape(s) + `"` }

// Section starts a section with the given title.
func (p *Page) Section(title string) { p.writeLine(".SH " + quote(title)) }

// Text writes s as paragraphs, which are separated by blank lines in s.
func (p *Page) Text(s string) {
	for i, part := range strings.Split(strings.TrimSpace(s), "\n\n") {
		if i > 0 {
			p.writeLine(".PP")
		}
		p.writeWrappedText(part)
	}
}

// Item writes a term and its description. The term is set in bold, except for upper-case placeholders.
func (p *Page) Item(term, text string) {
	p.writeLine(".TP")
	p.writeLine(formatSynopsis(term))
	p.writeWrappedText(text)
}

// Indent calls f and nests the items that f writes under the previous item.
func (p *Page) Indent(f func()) {
	p.writeLine(".RS") // start of an indented part
	f()
	p.writeLine(".RE")
}

// Example writes lines verbatim, without rewrapping them.
func (p *Page) Example(lines ...string) {
	p.writeLine(".PP")
	p.writeLine(".nf") // stop filling lines until .fi
	for _, line := range lines {
		p.writeLine(escapeLeadingDot(escape(line)))
	}
	p.writeLine(".fi")
}

// maxLineLength is the maximum length of a line of generated roff source.
const maxLineLength = 78

// writeWrappedText writes text in lines of at most maxLineLength bytes. Only a single longer word exceeds that.
func (p *Page) writeWrappedText(text string) {
	line := ""
	for _, word := range strings.Fields(markupBackticks(text)) {
		switch {
		case line == "":
			line = escapeLeadingDot(word)
		case len(line+" "+word) <= maxLineLength:
			line += " " + word
		default:
			p.writeLine(line)
			line = escapeLeadingDot(word)
		}
	}

	if line != "" {
		p.writeLine(line)
	}
}

// markupBackticks escapes text for roff and sets the parts between backticks in bold.
func markupBackticks(text string) string {
	parts := strings.Split(text, "`")
	for i, part := range parts {
		switch {
		case i%2 == 0: // outside backticks
			parts[i] = escape(part)
		case i == len(parts)-1: // unmatched final backtick
			parts[i] = escape("`" + part)
		default:
			parts[i] = `\fB` + escape(part) + `\fR`
		}
	}
	return strings.Join(parts, "")
}

// formatSynopsis formats a term for roff, with literal words in bold and upper-case placeholders in italics.
func formatSynopsis(term string) string {
	words := strings.Fields(term)
	for i, word := range words {
		isPlaceholder := word == strings.ToUpper(word) && word != strings.ToLower(word)
		font := `\fB`
		if isPlaceholder {
			font = `\fI`
		}
		words[i] = font + escape(word) + `\fR`
	}
	return strings.Join(words, " ")
}

// roffEscaper escapes the characters that have a special meaning in roff (groff_char(7), "Basic Latin").
var roffEscaper = strings.NewReplacer(
	`\`, `\e`,
	`-`, `\-`,
	`'`, `\(aq`,
	`"`, `\(dq`,
	"`", `\(ga`,
	`^`, `\(ha`,
	`~`, `\(ti`,
)

// escape returns s as ASCII text that roff renders literally.
func escape(s string) string {
	var b strings.Builder
	for _, r := range roffEscaper.Replace(s) {
		if r <= unicode.MaxASCII {
			b.WriteRune(r)
		} else {
			fmt.Fprintf(&b, `\[u%04X]`, r)
		}
	}
	return b.String()
}

// escapeLeadingDot prevents roff from interpreting a line that starts with a dot as a macro.
func escapeLeadingDot(s string) string {
	if strings.HasPrefix(s, ".") {
		return `\&` + s
	}
	return s
}
