// Package screen draws full-screen pages on a terminal and reads key presses.
//
// It uses the main screen, not the alternate one, and scrolls the existing contents out of view. Between frames the
// terminal keeps its usual settings, except that echo and line buffering are off. The last frame therefore stays
// readable after the program exits, and little needs restoring. Close restores the settings, and bash and zsh do so
// after a kill -9.
//
// Draw escapes control characters, so text cannot inject terminal commands.
package screen

import (
	"fmt"
	"os"
	"os/signal"
	"strings"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

// Style is the escape sequence that sets the appearance of a line.
type Style string

// These styles are supported by every terminal (ECMA-48, SGR).
const (
	Plain   Style = ""
	Bold    Style = "\x1b[1m"
	Reverse Style = "\x1b[7m" // reverse video across the full screen width
)

// Line is one line of a page, with its style.
type Line struct {
	Text  string
	Style Style
}

// Screen is a terminal that Open has prepared for drawing.
type Screen struct {
	in, out       *os.File
	savedTermios  *unix.Termios
	keys          chan []Key
	resizeSignals chan os.Signal

	Width, Height int // terminal size as of the last Resize
	lastFrame     []Line
}

// IsInteractive reports whether in and out are a terminal that supports drawing pages and reading keys.
func IsInteractive(in, out *os.File) bool {
	switch os.Getenv("TERM") {
	case "", "dumb", "unknown":
		return false
	}
	return in != nil && out != nil && term.IsTerminal(int(in.Fd())) && term.IsTerminal(int(out.Fd()))
}

// Open prepares a terminal for drawing and starts reading keys. The caller must call Close, even after a panic.
func Open(in, out *os.File) (*Screen, error) {
	saved, err := unix.IoctlGetTermios(int(in.Fd()), unix.TCGETS)
	if err != nil {
		return nil, fmt.Errorf("cannot read the terminal settings: %w", err)
	}
	s := &Screen{in: in, out: out, savedTermios: saved, keys: make(chan []Key), resizeSignals: make(chan os.Signal, 1)}
	if err := s.Resize(); err != nil {
		return nil, err
	}
	signal.Notify(s.resizeSignals, unix.SIGWINCH, unix.SIGCONT)
	go s.readKeys()
	_, err = out.WriteString(strings.Repeat("\n", s.Height)) // Move the existing contents into the scrollback.
	return s, err
}

// ResizeSignals returns a channel that signals when to call Resize: after the terminal size changed, or after the
// suspended program was resumed.
func (s *Screen) ResizeSignals() <-chan os.Signal { return s.resizeSignals }

// Resize reapplies the terminal settings and reads the terminal size. The next frame is redrawn in full.
func (s *Screen) Resize() (err error) {
	t := *s.savedTermios
	t.Lflag &^= unix.ICANON | unix.ECHO
	t.Iflag &^= unix.IXON // Otherwise Ctrl-S would freeze the output.
	t.Cc[unix.VMIN], t.Cc[unix.VTIME] = 1, 0
	if err := unix.IoctlSetTermios(int(s.in.Fd()), unix.TCSETS, &t); err != nil {
		return fmt.Errorf("cannot change the terminal settings: %w", err)
	}
	s.lastFrame = nil
	if s.Width, s.Height, err = term.GetSize(int(s.out.Fd())); err != nil {
		return fmt.Errorf("cannot read the terminal size: %w", err)
	}
	if s.Width == 0 || s.Height == 0 { // A serial console reports no size.
		s.Width = 80
		s.Height = 24
	}
	return nil
}

// Draw displays a page and leaves the cursor at the end of its last line.
func (s *Screen) Draw(page []Line) error {
	_, err := s.out.WriteString(s.renderFrame(page[:min(len(page), s.Height)]))
	return err
}

// Close restores the terminal settings and clears the last line for the shell prompt.
func (s *Screen) Close() error {
	signal.Stop(s.resizeSignals)
	_, err := fmt.Fprintf(s.out, "\x1b[%d;1H\x1b[K", s.Height)
	if restoreErr := unix.IoctlSetTermios(int(s.in.Fd()), unix.TCSETS, s.savedTermios); restoreErr != nil {
		return restoreErr
	}
	return err
}

// renderFrame returns the output that updates the screen to page, for a single write. It skips unchanged lines to avoid
// flicker. It uses ECMA-48 sequences and the DEC modes for cursor visibility (25) and autowrap (7), which xterm,
// screen, tmux and the Linux console support.
func (s *Screen) renderFrame(page []Line) string {
	var b strings.Builder
	b.WriteString("\x1b[?25l\x1b[?7l")
	if s.lastFrame == nil {
		b.WriteString("\x1b[H\x1b[2J")
	}
	for row := range max(len(page), len(s.lastFrame)) {
		var l Line
		if row < len(page) {
			l = page[row]
		}
		if row < len(s.lastFrame) && s.lastFrame[row] == l {
			continue
		}
		text := Clip(l.Text, s.Width)
		if l.Style == Reverse {
			text = Pad(text, s.Width)
		}
		fmt.Fprintf(&b, "\x1b[%d;1H%s%s\x1b[0m", row+1, l.Style, text)
		// Erase the rest of the line, unless the text fills it. In a full line the cursor stays on the last character,
		// which would be erased too.
		if Width(text) < s.Width {
			b.WriteString("\x1b[K")
		}
	}
	if n := len(page); n > 0 {
		fmt.Fprintf(&b, "\x1b[%d;%dH", n, min(Width(page[n-1].Text)+1, s.Width))
	}
	b.WriteString("\x1b[?7h\x1b[?25h")
	s.lastFrame = append([]Line{}, page...)
	return b.String()
}
