package commands

import (
	"strings"

	"github.com/mxshield/mxshield/ctl/internal/screen"
)

// textPage shows a text that may be longer than the screen.
type textPage struct {
	title string
	lines []string
	first int // the line at the top
	last  int // the highest value of first, as of the last draw
}

func newTextPage(title, text string) *textPage {
	return &textPage{title: title, lines: strings.Split(text, "\n")}
}

func (p *textPage) draw(width, height int) []screen.Line {
	var body []screen.Line
	for _, l := range p.lines {
		for _, part := range screen.Wrap(l, width) {
			body = append(body, screen.Line{Text: part})
		}
	}
	room := max(height-3, 0) // the title, a line below it, and the keys
	p.last = max(len(body)-room, 0)
	p.first = min(p.first, p.last)
	page := append([]screen.Line{{Text: p.title, Look: screen.Bold}, {}}, body[p.first:min(p.first+room, len(body))]...)
	for len(page) < height-1 {
		page = append(page, screen.Line{})
	}
	keys := "q back "
	if p.last > 0 {
		keys = "j, k, space scroll  q back "
	}
	return append(page[:max(height-1, 0)], screen.Line{Text: keys})
}

// press scrolls, or says that the page is to be closed.
func (p *textPage) press(k screen.Key, height int) bool {
	switch k {
	case 'q', screen.Escape, screen.Enter:
		return quit
	case 'j', screen.Down:
		p.first++
	case 'k', screen.Up:
		p.first--
	case ' ', screen.PageDown:
		p.first += height - 4
	case 'b', screen.PageUp:
		p.first -= height - 4
	case screen.Home, 'g':
		p.first = 0
	case screen.End, 'G':
		p.first = p.last
	}
	p.first = max(0, min(p.first, p.last))
	return !quit
}
