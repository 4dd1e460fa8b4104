package manual

import (
	"regexp"
	"strings"

	"github.com/mxshield/mxshield/ctl/internal/screen"
)

// This file renders a manual page for a terminal. It supports the subset of Markdown that the pages use: headings,
// paragraphs, lists, tables, indented and fenced code, **bold**, `code` and [links](to.md). It omits images.

const (
	sgrBold, sgrReset = "\x1b[1m", "\x1b[m"
	maxLineWidth      = 100 // wider text is hard to read, even if the terminal has room
	columnGap         = "  "
)

// Terminal renders the page for a terminal that is width columns wide.
func (p *Page) Terminal(width int) string {
	r := renderer{width: max(20, min(width, maxLineWidth))}
	text, config := strings.CutSuffix(p.Text, Config())
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	for len(lines) > 0 {
		lines = lines[r.writeBlock(lines):]
	}
	if config {
		r.out.WriteByte('\n')
		r.writeConfig(Config())
	}
	return r.out.String()
}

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
	if isFence(first) {
		return r.writeFencedCode(lines)
	}
	if imageRE.MatchString(first) {
		return min(2, len(lines)) // also skips the blank line after the image
	}
	n := 1
	for n < len(lines) && continuesBlock(first, lines[n]) {
		n++
	}
	text := strings.Join(lines[:n], " ")
	switch marker := listItemRE.FindString(first); {
	case first == "" || isCodeLine(first):
		r.out.WriteString(first + "\n")
		return 1
	case first[0] == '#':
		r.writeParagraph("", parseInline("**"+strings.TrimLeft(first, "# ")+"**"))
		return 1
	case first[0] == '|':
		r.writeTable(lines[:n])
	default:
		r.writeParagraph(marker, parseInline(text[len(marker):]))
	}
	return n
}

// writeFencedCode writes the fenced code block at the start of lines as indented code, and returns the number of lines
// consumed.
func (r *renderer) writeFencedCode(lines []string) int {
	for i, line := range lines[1:] {
		if isFence(line) {
			return i + 2
		}
		r.out.WriteString(strings.TrimRight("    "+line, " ") + "\n")
	}
	return len(lines)
}

func isFence(line string) bool { return strings.HasPrefix(line, "```") }

func isCodeLine(line string) bool { return strings.HasPrefix(line, "    ") }

// continuesBlock reports whether line belongs to the Markdown block that starts with first.
func continuesBlock(first, line string) bool {
	if first == "" || line == "" || first[0] == '#' || isCodeLine(first) || isCodeLine(line) || isFence(line) {
		return false
	}
	return (first[0] == '|') == (line[0] == '|') && line[0] != '#' && !listItemRE.MatchString(line)
}

// A word is a unit of text that is never split across lines.
type word struct {
	text  string // text including any escape sequences for bold
	width int
}

// parseInline splits text into words and applies the inline Markdown: links, bold and code.
func parseInline(text string) (list []word) {
	text = linkRE.ReplaceAllStringFunc(text, func(l string) string {
		m := linkRE.FindStringSubmatch(l)
		if strings.Contains(m[2], "://") {
			return m[1] + " (" + m[2] + ")"
		}
		if page, _, _ := strings.Cut(m[2], "#"); strings.HasSuffix(page, ".md") && !strings.Contains(page, "/") {
			return m[1] + " (manual " + strings.TrimSuffix(page, ".md") + ")"
		}
		return m[1]
	})
	strong, code := false, false
	for _, w := range strings.Fields(text) {
		var b strings.Builder
		width := 0
		for w != "" {
			switch {
			case w[0] == '`':
				code = !code
				w = w[1:]
				continue
			case strings.HasPrefix(w, "**") && !code:
				strong = !strong
				w = w[2:]
				continue
			}
			end := strings.IndexAny(w[1:], "`*") + 1
			if end == 0 {
				end = len(w)
			}
			if strong || code {
				b.WriteString(sgrBold + w[:end] + sgrReset)
			} else {
				b.WriteString(w[:end])
			}
			width += screen.Width(w[:end])
			w = w[end:]
		}
		list = append(list, word{b.String(), width})
	}
	return list
}

// wrapWords joins words into lines of at most width columns. A longer word gets a line of its own.
func wrapWords(words []word, width int) (lines []word) {
	for _, w := range words {
		if n := len(lines) - 1; n >= 0 && lines[n].width+1+w.width <= width {
			lines[n].text += " " + w.text
			lines[n].width += 1 + w.width
		} else {
			lines = append(lines, w)
		}
	}
	return lines
}

// writeParagraph writes words as wrapped lines. The first line starts with marker, such as a list bullet, and later
// lines are indented to match.
func (r *renderer) writeParagraph(marker string, words []word) {
	for _, l := range wrapWords(words, r.width-len(marker)) {
		r.out.WriteString(marker + l.text + "\n")
		marker = strings.Repeat(" ", len(marker))
	}
}

// writeConfig writes the sample config. It rewraps the comments and leaves all other lines unchanged.
func (r *renderer) writeConfig(text string) {
	var comment []word
	flush := func() {
		for _, l := range wrapWords(comment, r.width-2) {
			r.out.WriteString("# " + l.text + "\n")
		}
		comment = nil
	}
	for l := range strings.Lines(text) {
		if about, ok := strings.CutPrefix(l, "# "); ok && about[0] != ' ' {
			for _, w := range strings.Fields(about) {
				comment = append(comment, word{w, screen.Width(w)})
			}
			continue
		}
		flush()
		r.out.WriteString(l)
	}
	flush()
}
