package screen

import "unicode/utf8"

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

// readKeys sends key presses to s.Keys until the terminal is closed.
func (s *Screen) readKeys() {
	defer close(s.Keys)

	buf := make([]byte, 4096)
	for {
		n, err := s.in.Read(buf)
		if err != nil || n == 0 {
			return
		}
		if keys := decodeKeys(buf[:n]); len(keys) > 0 {
			s.Keys <- keys
		}
	}
}

// escapeSequences maps terminal escape sequences, without the leading "ESC [" or "ESC O", to keys. See ECMA-48 and
// "XTerm Control Sequences".
var escapeSequences = map[string]Key{
	"A": Up, "B": Down, "H": Home, "F": End, "5~": PageUp, "6~": PageDown, "1~": Home, "4~": End, "7~": Home, "8~": End,
}

// esc is the character that the Escape key sends, and that starts an escape sequence.
const esc = 0x1b

// escapePrefixLen is the length of the "ESC [" or "ESC O" at the start of an escape sequence.
const escapePrefixLen = 2

// decodeKeys converts terminal input to keys. For example, "j\x1b[A" becomes 'j' and Up. It ignores unknown escape
// sequences. An esc at the very end of the input is the Escape key.
func decodeKeys(input []byte) (keys []Key) {
	for len(input) > 0 {
		if input[0] == esc && len(input) > 1 {
			n := escapeLength(input)
			name := input[escapePrefixLen:n]
			if k, ok := escapeSequences[string(name)]; ok {
				keys = append(keys, k)
			}
			input = input[n:]
			continue
		}

		r, n := utf8.DecodeRune(input)
		input = input[n:]
		switch r {
		case esc:
			keys = append(keys, Escape)
		case '\r', '\n':
			keys = append(keys, Enter)
		default:
			keys = append(keys, Key(r))
		}
	}
	return keys
}

// escapeLength returns the length of the escape sequence at the start of input, which has at least two bytes.
func escapeLength(input []byte) int {
	if input[1] != '[' && input[1] != 'O' {
		return escapePrefixLen // Alt and a character
	}
	for i := escapePrefixLen; i < len(input); i++ {
		if isFinalByte := '@' <= input[i] && input[i] <= '~'; isFinalByte {
			return i + 1
		}
	}
	return len(input)
}
