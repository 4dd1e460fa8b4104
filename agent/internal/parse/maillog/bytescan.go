package maillog

import "bytes"

func hasPrefix(b []byte, prefix string) bool {
	return len(b) >= len(prefix) && string(b[:len(prefix)]) == prefix
}

func cutPrefix(b []byte, prefix string) ([]byte, bool) {
	if hasPrefix(b, prefix) {
		return b[len(prefix):], true
	}
	return b, false
}

// cutSpace splits b at its first space. It fails if there is none or b starts with one.
func cutSpace(b []byte) (word, rest []byte, ok bool) {
	i := bytes.IndexByte(b, ' ')
	if i <= 0 {
		return nil, nil, false
	}
	return b[:i], b[i+1:], true
}

// wordLen returns the index of the first space in b, or len(b) if there is none.
func wordLen(b []byte) int {
	if i := bytes.IndexByte(b, ' '); i >= 0 {
		return i
	}
	return len(b)
}

// lastIndex returns the index of the last occurrence of word in b, or -1.
func lastIndex(b []byte, word string) int { return bytes.LastIndex(b, []byte(word)) }

// lastAtSign returns the index of the last @ in b, or -1.
func lastAtSign(b []byte) int { return bytes.LastIndexByte(b, '@') }

// matchesLayout reports whether the start of b matches form, in which '0' matches a digit, 'a' matches a letter or
// digit, and any other byte matches itself.
func matchesLayout(b []byte, form string) bool {
	if len(b) < len(form) {
		return false
	}
	for i, f := range []byte(form) {
		if c := b[i]; c != f && (f != '0' || !isDigit(c)) && (f != 'a' || !isAlnum(c)) {
			return false
		}
	}
	return true
}

// containsFold reports whether b contains any of the words, ignoring case. The words must be lower case.
func containsFold(b []byte, words ...string) bool {
	for _, w := range words {
		if indexFold(b, w) >= 0 {
			return true
		}
	}
	return false
}

// indexFold returns the index of the first case-insensitive occurrence of word in b, or -1. word must be lower case.
func indexFold(b []byte, word string) int {
	for i := 0; i+len(word) <= len(b); i++ {
		if b[i]|0x20 == word[0] && hasPrefixFold(b[i:], word) {
			return i
		}
	}
	return -1
}

// hasPrefixFold reports whether b begins with word, ignoring case. word must be lower case and no longer than b.
func hasPrefixFold(b []byte, word string) bool {
	if b[0]|0x20 != word[0] {
		return false
	}
	for j := 1; j < len(word); j++ {
		if b[j] != word[j] && !(isUpper(b[j]) && b[j]|0x20 == word[j]) {
			return false
		}
	}
	return true
}

// equalFold reports whether b equals word, ignoring case. word must be lower case.
func equalFold(b []byte, word string) bool { return len(b) == len(word) && indexFold(b, word) == 0 }

// trimAngleBrackets removes the angle brackets that enclose b, if any.
func trimAngleBrackets(b []byte) []byte {
	if len(b) > 1 && b[0] == '<' && b[len(b)-1] == '>' {
		return b[1 : len(b)-1]
	}
	return b
}

// untilClosingAngle returns the part of b before the first ">", or nil if there is none.
func untilClosingAngle(b []byte) []byte {
	if n := bytes.IndexByte(b, '>'); n >= 0 {
		return b[:n]
	}
	return nil
}

// cutAfter returns the part of b after the first occurrence of marker.
func cutAfter(b, marker []byte) ([]byte, bool) {
	_, rest, ok := bytes.Cut(b, marker)
	return rest, ok
}

// indexAngleBracket returns the index of the first < or > in b, or len(b) if there is none.
func indexAngleBracket(b []byte) int {
	for i, c := range b {
		if c == '<' || c == '>' {
			return i
		}
	}
	return len(b)
}
