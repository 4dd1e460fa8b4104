// Package screen draws full-screen pages on a terminal and reads key presses.
//
// It uses the main screen, not the alternate one, and scrolls the existing contents out of view. The last frame
// therefore stays readable after the program exits. Between frames the terminal keeps its usual settings, except that
// echo and line buffering are off. Close restores these two; if the program is killed instead, bash and zsh do.
//
// Draw escapes control characters, so text cannot inject terminal commands.
package screen

import (
	"cmp"
	"fmt"
	"os"
	"os/signal"
	"strings"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

// Style is the escape sequence that sets the appearance of a line. The zero value is plain text.
type Style string

// These styles are supported by every terminal (ECMA-48, SGR).
const (
	Bold    Style = "\x1b[1m"
	Reverse Style = "\x1b[7m" // reverse video across the full screen width
)

// These are control sequences of ECMA-48 and DEC, which xterm, screen, tmux and the Linux console support.
const (
	moveTo      = "\x1b[%d;%dH" // format string that takes the row and the column, from 1
	clearScreen = "\x1b[H\x1b[2J"
	eraseLine   = "\x1b[K" // from the cursor to the end of the line
	resetStyle  = "\x1b[0m"
	beginFrame  = "\x1b[?25l\x1b[?7l" // hide the cursor and turn autowrap off
	endFrame    = "\x1b[?7h\x1b[?25h" // turn autowrap on and show the cursor
)

// Line is one line of a page, with its style.
type Line struct {
	Text  string
	Style Style
}

// Screen is a terminal that Open has prepared for drawing.
type Screen struct {
	// Keys delivers key presses. Keys that arrive in one read are delivered together, so typed keys come one by one and
	// pasted text comes as a batch. The channel is closed when the terminal is closed.
	Keys chan []Key
	// Resized signals when to call Resize: after the terminal size changed, or after the suspended program was resumed.
	Resized chan os.Signal

	Width, Height int // terminal size as of the last Resize

	in, out      *os.File
	savedTermios *unix.Termios
	lastFrame    []Line // what the screen shows now; nil if it must be cleared first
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

	s := &Screen{in: in, out: out, savedTermios: saved, Keys: make(chan []Key), Resized: make(chan os.Signal, 1)}
	if err := s.Resize(); err != nil {
		return nil, err
	}
	signal.Notify(s.Resized, unix.SIGWINCH, unix.SIGCONT)
	go s.readKeys()

	_, err = out.WriteString(strings.Repeat("\n", s.Height)) // Move the existing contents into the scrollback.
	return s, err
}

// Resize reads the terminal size, and makes the next Draw redraw everything. It also applies the terminal settings
// again, because the shell resets them while the program is suspended.
func (s *Screen) Resize() (err error) {
	termios := *s.savedTermios
	termios.Lflag &^= unix.ICANON | unix.ECHO // Turn off line buffering and echo.
	termios.Iflag &^= unix.IXON               // Otherwise Ctrl-S would freeze the output.
	termios.Cc[unix.VMIN] = 1                 // A read returns as soon as there is one byte.
	termios.Cc[unix.VTIME] = 0
	if err := unix.IoctlSetTermios(int(s.in.Fd()), unix.TCSETS, &termios); err != nil {
		return fmt.Errorf("cannot change the terminal settings: %w", err)
	}

	s.lastFrame = nil
	s.Width, s.Height, err = term.GetSize(int(s.out.Fd()))
	if err != nil {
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
	frame := s.renderFrame(page[:min(len(page), s.Height)])
	_, err := s.out.WriteString(frame)
	return err
}

// Close restores the terminal settings and clears the last line for the shell prompt.
func (s *Screen) Close() error {
	signal.Stop(s.Resized)
	_, writeErr := fmt.Fprintf(s.out, moveTo+eraseLine, s.Height, 1)
	restoreErr := unix.IoctlSetTermios(int(s.in.Fd()), unix.TCSETS, s.savedTermios)
	return cmp.Or(restoreErr, writeErr)
}

// renderFrame returns the output that updates the screen to page, for a single write, and records page as s.lastFrame.
// It skips unchanged lines to avoid flicker.
func (s *Screen) renderFrame(page []Line) string {
	var frame strings.Builder
	frame.WriteString(beginFrame)
	if s.lastFrame == nil {
		frame.WriteString(clearScreen)
	}

	for row := range max(len(page), len(s.lastFrame)) {
		var line Line
		if row < len(page) {
			line = page[row]
		}
		if row < len(s.lastFrame) && s.lastFrame[row] == line {
			continue
		}

		text := Clip(line.Text, s.Width)
		if line.Style == Reverse {
			text = Pad(text, s.Width)
		}
		fmt.Fprintf(&frame, moveTo, row+1, 1)
		frame.WriteString(string(line.Style) + text + resetStyle)
		// Erase the rest of the line, unless the text fills it. In a full line the cursor stays on the last character,
		// which would be erased too.
		if Width(text) < s.Width {
			frame.WriteString(eraseLine)
		}
	}

	// Leave the cursor after the last line, where a prompt expects its reply.
	if n := len(page); n > 0 {
		column := min(Width(page[n-1].Text)+1, s.Width)
		fmt.Fprintf(&frame, moveTo, n, column)
	}
	frame.WriteString(endFrame)

	s.lastFrame = append([]Line{}, page...) // not nil, even for an empty page
	return frame.String()
}
