package manual

import (
	"regexp"
	"strings"

	"github.com/mxshield/mxshield/ctl/internal/screen"
)

// This file renders a manual page for a terminal. It supports the subset of Markdown that the pages use: headings,
// paragraphs, lists, tables, indented and fenced code, **bold**, `code` and [links](to.md). It omits images.
//
// Rendering has three steps. writeBlock finds the lines of the next block, such as a paragraph. parseInline turns its
// text into words, each with its escape sequences and its visible width. wrapWords fills lines with those words.

// These escape sequences begin and end bold type.
const (
	sgrBold  = "\x1b[1m"
	sgrReset = "\x1b[m"
)

const (
	minLineWidth = 20
	maxLineWidth = 100 // wider text is hard to read, even if the terminal has room
	codeIndent   = "    "
)

// Terminal renders the page for a terminal that is width columns wide.
func (p *Page) Terminal(width int) string {
	r := renderer{width: max(minLineWidth, min(width, maxLineWidth))}
	// The config page ends with the sample config, which is YAML and not Markdown.
	text, hasConfig := strings.CutSuffix(p.Text, Config())

	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	for len(lines) > 0 {
		consumed := r.writeBlock(lines)
		lines = lines[consumed:]
	}

	if hasConfig {
		r.out.WriteByte('\n')
		r.writeConfig(Config())
	}
	return r.out.String()
}

// A renderer collects the lines of a page, which it wraps at width columns.
type renderer struct {
	out   strings.Builder
	width int
}

var (
	listItemRE = regexp.MustCompile(`^(- |\d+\. )`)
	linkRE     = regexp.MustCompile(`\[([^\]]*)\]\(([^)]*)\)`)
	imageRE    = regexp.MustCompile(`(?m)^!\[.*\)$`)
)

// writeBlock renders the Markdown block at the start of lines, and returns the number of lines consumed.
func (r *renderer) writeBlock(lines []string) int {
	first := lines[0]
	switch {
	case first == "" || isCodeLine(first):
		r.out.WriteString(first + "\n")
		return 1
	case isFence(first):
		return r.writeFencedCode(lines)
	case imageRE.MatchString(first):
		return min(2, len(lines)) // also skips the blank line after the image
	case first[0] == '#':
		heading := strings.TrimLeft(first, "# ")
		r.writeParagraph("", parseInline("**"+heading+"**"))
		return 1
	}

	n := blockLen(lines)
	if first[0] == '|' {
		r.writeTable(lines[:n])
		return n
	}

	// The block is a list item, or a paragraph if it has no marker.
	marker := listItemRE.FindString(first)
	text := strings.Join(lines[:n], " ")
	r.writeParagraph(marker, parseInline(text[len(marker):]))
	return n
}

// writeFencedCode writes the fenced code block at the start of lines as indented code, and returns the number of lines
// consumed.
func (r *renderer) writeFencedCode(lines []string) int {
	for i, line := range lines[1:] {
		if isFence(line) {
			return i + 2 // the code and both fences
		}
		r.out.WriteString(strings.TrimRight(codeIndent+line, " ") + "\n")
	}
	return len(lines)
}

func isFence(line string) bool { return strings.HasPrefix(line, "```") }

func isCodeLine(line string) bool { return strings.HasPrefix(line, codeIndent) }

// isRunningText reports whether line is part of a paragraph, a list or a table.
func isRunningText(line string) bool {
	return line != "" && line[0] != '#' && !isCodeLine(line) && !isFence(line)
}

// blockLen returns the number of lines in the Markdown block at the start of lines. Only a paragraph, a list item or a
// table has more than one.
func blockLen(lines []string) int {
	if !isRunningText(lines[0]) {
		return 1
	}

	isTable := lines[0][0] == '|'
	for n := 1; n < len(lines); n++ {
		line := lines[n]
		if !isRunningText(line) || listItemRE.MatchString(line) || (line[0] == '|') != isTable {
			return n
		}
	}
	return len(lines)
}

// A word is a unit of text that is never split across lines. wrapWords also uses it for a finished line.
type word struct {
	text  string // text including any escape sequences for bold
	width int    // visible columns
}

// parseInline splits text into words and applies the inline Markdown: links, bold and code.
func parseInline(text string) (words []word) {
	text = linkRE.ReplaceAllStringFunc(text, renderLink)

	var style inlineStyle
	for field := range strings.FieldsSeq(text) {
		words = append(words, style.renderWord(field))
	}
	return words
}

// renderLink returns the text of a Markdown link, followed by its target if that is a URL or a page of the manual. For
// example, "[trial](scoring.md)" becomes "trial (manual scoring)".
func renderLink(link string) string {
	m := linkRE.FindStringSubmatch(link)
	text, target := m[1], m[2]
	if strings.Contains(target, "://") {
		return text + " (" + target + ")"
	}

	path, _, _ := strings.Cut(target, "#")
	topic, isMarkdown := strings.CutSuffix(path, ".md")
	if isMarkdown && !strings.Contains(topic, "/") {
		return text + " (manual " + topic + ")"
	}
	return text
}

// An inlineStyle holds the markup that is open, which can span several words.
type inlineStyle struct{ inStrong, inCode bool }

// renderWord replaces the markup in text by escape sequences, and updates s for the next word. Both bold type and code
// are shown in bold.
func (s *inlineStyle) renderWord(text string) (w word) {
	for text != "" {
		if rest, ok := strings.CutPrefix(text, "`"); ok {
			s.inCode = !s.inCode
			text = rest
			continue
		}
		if rest, ok := strings.CutPrefix(text, "**"); ok && !s.inCode {
			s.inStrong = !s.inStrong
			text = rest
			continue
		}

		// Copy the text up to the next character that may be markup.
		part := text
		if i := strings.IndexAny(text[1:], "`*"); i >= 0 {
			part = text[:1+i]
		}
		text = text[len(part):]

		w.width += screen.Width(part)
		if s.inStrong || s.inCode {
			part = sgrBold + part + sgrReset
		}
		w.text += part
	}
	return w
}

// wrapWords joins words into lines of at most width columns. A longer word gets a line of its own.
func wrapWords(words []word, width int) (lines []word) {
	for _, w := range words {
		last := len(lines) - 1
		if last < 0 || lines[last].width+1+w.width > width {
			lines = append(lines, w)
			continue
		}
		lines[last].text += " " + w.text
		lines[last].width += 1 + w.width
	}
	return lines
}

// writeParagraph writes words as wrapped lines. The first line starts with marker, such as a list bullet, and later
// lines are indented to match.
func (r *renderer) writeParagraph(marker string, words []word) {
	for _, line := range wrapWords(words, r.width-len(marker)) {
		r.out.WriteString(marker + line.text + "\n")
		marker = strings.Repeat(" ", len(marker))
	}
}

// writeConfig writes the sample config. It rewraps the comments and leaves all other lines unchanged.
func (r *renderer) writeConfig(text string) {
	var comment []word
	flush := func() {
		for _, line := range wrapWords(comment, r.width-len("# ")) {
			r.out.WriteString("# " + line.text + "\n")
		}
		comment = nil
	}

	for line := range strings.Lines(text) {
		prose, isComment := strings.CutPrefix(line, "# ")
		if !isComment || prose[0] == ' ' { // an indented comment is an example
			flush()
			r.out.WriteString(line)
			continue
		}

		for field := range strings.FieldsSeq(prose) {
			comment = append(comment, word{text: field, width: screen.Width(field)})
		}
	}
	flush()
}
