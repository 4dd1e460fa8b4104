package maillog

import "bytes"

func has(b []byte, prefix string) bool {
	return len(b) >= len(prefix) && string(b[:len(prefix)]) == prefix
}

func cut(b []byte, prefix string) ([]byte, bool) {
	if has(b, prefix) {
		return b[len(prefix):], true
	}
	return b, false
}

// cutSpace splits b at its first blank, in front of which something must stand.
func cutSpace(b []byte) (word, rest []byte, ok bool) {
	i := bytes.IndexByte(b, ' ')
	if i <= 0 {
		return nil, nil, false
	}
	return b[:i], b[i+1:], true
}

// blank is where the first blank stands, len(b) if nowhere.
func blank(b []byte) int {
	if i := bytes.IndexByte(b, ' '); i >= 0 {
		return i
	}
	return len(b)
}

// last is where word stands last in b, -1 if nowhere.
func last(b []byte, word string) int { return bytes.LastIndex(b, []byte(word)) }

// lastAt is where the last @ of an address is, -1 if there is none.
func lastAt(b []byte) int { return bytes.LastIndexByte(b, '@') }

// shaped says that b begins with bytes like those of form: '0' stands for a digit, 'a' for a letter or digit, any other byte for itself.
func shaped(b []byte, form string) bool {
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

// containsFold says whether one of the words is in b, in any case. The words are in lower case.
func containsFold(b []byte, words ...string) bool {
	for _, w := range words {
		if indexFold(b, w) >= 0 {
			return true
		}
	}
	return false
}

// indexFold is where a word is first in b, in any case; -1 if nowhere. The word is in lower case.
func indexFold(b []byte, word string) int {
	for i := 0; i+len(word) <= len(b); i++ {
		if b[i]|0x20 == word[0] && hasPrefixFold(b[i:], word) {
			return i
		}
	}
	return -1
}

// hasPrefixFold says whether b begins with a word, in any case. b is not shorter than the word, which is in lower case.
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

// foldEqual says that b is a word in any case. The word is in lower case.
func foldEqual(b []byte, word string) bool { return len(b) == len(word) && indexFold(b, word) == 0 }

// bare takes off angle brackets.
func bare(b []byte) []byte {
	if len(b) > 1 && b[0] == '<' && b[len(b)-1] == '>' {
		return b[1 : len(b)-1]
	}
	return b
}

// upTo is b up to its first closing angle bracket; nil if it has none.
func upTo(b []byte) []byte {
	if n := bytes.IndexByte(b, '>'); n >= 0 {
		return b[:n]
	}
	return nil
}

// behind returns what follows the first mark.
func behind(b, mark []byte) ([]byte, bool) {
	_, rest, ok := bytes.Cut(b, mark)
	return rest, ok
}

// angle is where < or > stands first, len(b) if nowhere.
func angle(b []byte) int {
	for i, c := range b {
		if c == '<' || c == '>' {
			return i
		}
	}
	return len(b)
}
