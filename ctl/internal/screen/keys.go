package screen

import (
	"unicode/utf8"
)

// Key is a typed character, or one of the negative constants for special keys.
type Key rune

// These constants represent the keys that have no character.
const (
	Up Key = -1 - iota
	Down
	PageUp
	PageDown
	Home
	End
	Enter
	Escape
)

// Keys returns a channel of key presses. Keys that arrive in one read are delivered together, so typed keys come one by
// one and pasted text comes as a batch. The channel is closed when the terminal is closed.
func (s *Screen) Keys() <-chan []Key { return s.keys }

func (s *Screen) readKeys() {
	defer close(s.keys)
	b := make([]byte, 4096)
	for {
		n, err := s.in.Read(b)
		if err != nil || n == 0 {
			return
		}
		if keys := decodeKeys(b[:n]); len(keys) > 0 {
			s.keys <- keys
		}
	}
}

// escapeSequences maps terminal escape sequences, without the leading "ESC [" or "ESC O", to keys. See ECMA-48 and
// "XTerm Control Sequences".
var escapeSequences = map[string]Key{
	"A": Up, "B": Down, "H": Home, "F": End, "5~": PageUp, "6~": PageDown, "1~": Home, "4~": End, "7~": Home, "8~": End,
}

// decodeKeys converts terminal input to keys. It ignores unknown escape sequences.
func decodeKeys(b []byte) (keys []Key) {
	for len(b) > 0 {
		if b[0] == 0x1b && len(b) > 1 {
			end := 2
			if b[1] == '[' || b[1] == 'O' {
				for end < len(b) && (b[end] < '@' || b[end] > '~') {
					end++
				}
				end = min(end+1, len(b))
			}
			if k, ok := escapeSequences[string(b[2:end])]; ok {
				keys = append(keys, k)
			}
			b = b[end:]
			continue
		}
		r, n := utf8.DecodeRune(b)
		b = b[n:]
		switch r {
		case 0x1b:
			keys = append(keys, Escape)
		case '\r', '\n':
			keys = append(keys, Enter)
		default:
			keys = append(keys, Key(r))
		}
	}
	return keys
}
