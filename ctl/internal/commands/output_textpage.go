package commands

import "github.com/mxshield/mxshield/ctl/internal/screen"

// textPage is a scrollable view of a text.
type textPage struct {
	title           string
	lines           []string
	scrollOffset    int // index of the first visible line
	maxScrollOffset int // largest valid scroll offset, as of the last draw
}

func (p *textPage) draw(width, height int) []screen.Line {
	var body []screen.Line
	for _, l := range p.lines {
		for _, part := range screen.Wrap(l, width) {
			body = append(body, screen.Line{Text: part})
		}
	}

	bodyHeight := max(height-3, 0) // Reserve lines for the title, a blank line and the key help.
	p.maxScrollOffset = max(len(body)-bodyHeight, 0)
	p.scrollOffset = min(p.scrollOffset, p.maxScrollOffset)
	visible := body[p.scrollOffset:min(p.scrollOffset+bodyHeight, len(body))]
	page := append([]screen.Line{{Text: p.title, Style: screen.Bold}, {}}, visible...)

	keys := "q back "
	if p.maxScrollOffset > 0 {
		keys = "j, k, space scroll  q back "
	}
	return withFooter(page, screen.Line{Text: keys}, height)
}

// withFooter truncates or pads page so that footer is on the last line of a screen of the given height.
func withFooter(page []screen.Line, footer screen.Line, height int) []screen.Line {
	lines := make([]screen.Line, max(height-1, 0))
	copy(lines, page)
	return append(lines, footer)
}

// handleKey scrolls the text for a key press, and reports whether to close the view.
func (p *textPage) handleKey(k screen.Key, height int) (done bool) {
	switch k {
	case 'q', screen.Escape, screen.Enter:
		return true
	case 'j', screen.Down:
		p.scrollOffset++
	case 'k', screen.Up:
		p.scrollOffset--
	case ' ', screen.PageDown:
		p.scrollOffset += height - 4
	case 'b', screen.PageUp:
		p.scrollOffset -= height - 4
	case screen.Home, 'g':
		p.scrollOffset = 0
	case screen.End, 'G':
		p.scrollOffset = p.maxScrollOffset
	}

	p.scrollOffset = max(0, min(p.scrollOffset, p.maxScrollOffset))
	return false
}
