package commands

import "github.com/mxshield/mxshield/ctl/internal/screen"

// textPage is a scrollable view of a text. The interactive top view shows its help and the output of commands in one.
type textPage struct {
	title           string
	lines           []string
	scrollOffset    int // index of the first visible line
	maxScrollOffset int // largest valid scroll offset, as of the last draw
}

// textPageFrame is the number of lines of a textPage that are not text: the title, a blank line and the key help.
const textPageFrame = 3

// draw returns the lines of the page for a screen of the given size. It also updates the limit for scrolling, which
// depends on how the text wraps.
func (p *textPage) draw(width, height int) []screen.Line {
	var body []screen.Line
	for _, l := range p.lines {
		for _, part := range screen.Wrap(l, width) {
			body = append(body, screen.Line{Text: part})
		}
	}

	bodyHeight := max(height-textPageFrame, 0)
	p.maxScrollOffset = max(len(body)-bodyHeight, 0)
	p.scrollOffset = min(p.scrollOffset, p.maxScrollOffset)
	visible := body[p.scrollOffset:min(p.scrollOffset+bodyHeight, len(body))]
	page := append([]screen.Line{{Text: p.title, Style: screen.Bold}, {}}, visible...)

	keyHelp := "q back "
	if p.maxScrollOffset > 0 {
		keyHelp = "j, k, space scroll  q back "
	}
	return withFooter(page, screen.Line{Text: keyHelp}, height)
}

// withFooter truncates or pads page so that footer is on the last line of a screen of the given height.
func withFooter(page []screen.Line, footer screen.Line, height int) []screen.Line {
	lines := make([]screen.Line, max(height-1, 0))
	copy(lines, page)
	return append(lines, footer)
}

// handleKey scrolls the text for a key press, and reports whether to close the view.
func (p *textPage) handleKey(key screen.Key, height int) (done bool) {
	pageStep := height - textPageFrame - 1 // One line of the previous page stays visible.
	switch key {
	case 'q', screen.Escape, screen.Enter:
		return true
	case 'j', screen.Down:
		p.scrollOffset++
	case 'k', screen.Up:
		p.scrollOffset--
	case ' ', screen.PageDown:
		p.scrollOffset += pageStep
	case 'b', screen.PageUp:
		p.scrollOffset -= pageStep
	case screen.Home, 'g':
		p.scrollOffset = 0
	case screen.End, 'G':
		p.scrollOffset = p.maxScrollOffset
	}

	p.scrollOffset = max(0, min(p.scrollOffset, p.maxScrollOffset))
	return false
}
