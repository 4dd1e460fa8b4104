package maillog

import (
	"bytes"
	"slices"
)

// Log lines are byte slices, and the text that the parsers look for is in strings. The first functions in this file are
// therefore like those of package bytes, but take a string as their second argument.

func hasPrefix(b []byte, prefix string) bool { return bytes.HasPrefix(b, []byte(prefix)) }
func hasSuffix(b []byte, suffix string) bool { return bytes.HasSuffix(b, []byte(suffix)) }
func contains(b []byte, text string) bool    { return bytes.Contains(b, []byte(text)) }

func index(b []byte, text string) int     { return bytes.Index(b, []byte(text)) }
func lastIndex(b []byte, text string) int { return bytes.LastIndex(b, []byte(text)) }

func trimPrefix(b []byte, prefix string) []byte { return bytes.TrimPrefix(b, []byte(prefix)) }
func trimSuffix(b []byte, suffix string) []byte { return bytes.TrimSuffix(b, []byte(suffix)) }

func cutPrefix(b []byte, prefix string) ([]byte, bool) { return bytes.CutPrefix(b, []byte(prefix)) }
func cutSuffix(b []byte, suffix string) ([]byte, bool) { return bytes.CutSuffix(b, []byte(suffix)) }

func cut(b []byte, sep string) (before, after []byte, found bool) { return bytes.Cut(b, []byte(sep)) }

// cutLast is like cut for the last occurrence of sep.
func cutLast(b []byte, sep string) (before, after []byte, found bool) {
	i := lastIndex(b, sep)
	if i < 0 {
		return b, nil, false
	}
	return b[:i], b[i+len(sep):], true
}

// cutUnique is like cut, but reports false unless sep occurs exactly once. A second occurrence may be forged.
func cutUnique(b []byte, sep string) (before, after []byte, ok bool) {
	before, after, ok = cut(b, sep)
	return before, after, ok && lastIndex(b, sep) == len(before)
}

// cutWithin is like cut, but searches only the first limit bytes of b.
func cutWithin(b []byte, sep string, limit int) (before, after []byte, found bool) {
	if !contains(truncate(b, limit), sep) {
		return b, nil, false
	}
	return cut(b, sep)
}

// cutAnyPrefix removes the first of the prefixes that b begins with.
func cutAnyPrefix(b []byte, prefixes ...string) (rest []byte, found bool) {
	for _, prefix := range prefixes {
		if hasPrefix(b, prefix) {
			return b[len(prefix):], true
		}
	}
	return b, false
}

func hasAnyPrefix(b []byte, prefixes ...string) bool {
	_, found := cutAnyPrefix(b, prefixes...)
	return found
}

func hasAnySuffix(b []byte, suffixes ...string) bool {
	return slices.ContainsFunc(suffixes, func(suffix string) bool { return hasSuffix(b, suffix) })
}

func containsAny(b []byte, texts ...string) bool {
	return slices.ContainsFunc(texts, func(text string) bool { return contains(b, text) })
}

func isOneOf(word []byte, words ...string) bool { return slices.Contains(words, string(word)) }

// truncate returns at most the first limit bytes of b.
func truncate(b []byte, limit int) []byte { return b[:min(len(b), limit)] }

// textBefore returns the part of b before the first sep, or all of b if there is none.
func textBefore(b []byte, sep string) []byte {
	before, _, _ := cut(b, sep)
	return before
}

// textAfter returns the part of b after the first sep, or nil if there is none.
func textAfter(b []byte, sep string) []byte {
	_, after, _ := cut(b, sep)
	return after
}

// cutSpace splits b at its first space. It fails if there is none or b starts with one.
func cutSpace(b []byte) (word, rest []byte, ok bool) {
	word, rest, ok = cut(b, " ")
	if !ok || len(word) == 0 {
		return nil, nil, false
	}
	return word, rest, true
}

// firstWord returns the part of b before the first space.
func firstWord(b []byte) []byte { return textBefore(b, " ") }

// skipWord returns the part of b from the first space on.
func skipWord(b []byte) []byte { return b[wordLen(b):] }

// wordLen returns the index of the first space in b, or len(b) if there is none.
func wordLen(b []byte) int { return len(firstWord(b)) }

// isEnclosed reports whether b begins with the byte left and ends with the byte right, which must differ.
func isEnclosed(b []byte, left, right byte) bool {
	return len(b) > 1 && b[0] == left && b[len(b)-1] == right
}

// trimAngleBrackets removes the angle brackets that enclose b, if any.
func trimAngleBrackets(b []byte) []byte {
	if isEnclosed(b, '<', '>') {
		return b[1 : len(b)-1]
	}
	return b
}

// untilClosingAngle returns the part of b before the first ">", or nil if there is none.
func untilClosingAngle(b []byte) []byte {
	if before, _, ok := cut(b, ">"); ok {
		return before
	}
	return nil
}

// containsFold reports whether b contains any of the words, ignoring case. The words must be lower case.
func containsFold(b []byte, words ...string) bool {
	return slices.ContainsFunc(words, func(word string) bool { return indexFold(b, word) >= 0 })
}

// indexFold returns the index of the first case-insensitive occurrence of word in b, or -1. word must be lower case.
func indexFold(b []byte, word string) int {
	for i := 0; i+len(word) <= len(b); i++ {
		if b[i]|caseBit == word[0] && hasPrefixFold(b[i:], word) {
			return i
		}
	}
	return -1
}

// hasPrefixFold reports whether b begins with word, ignoring case. word must be lower case and not empty.
func hasPrefixFold(b []byte, word string) bool {
	if len(b) < len(word) || b[0]|caseBit != word[0] {
		return false
	}

	for i := 1; i < len(word); i++ {
		if toLower(b[i]) != word[i] {
			return false
		}
	}
	return true
}

// equalFold reports whether b equals word, ignoring case. word must be lower case and not empty.
func equalFold(b []byte, word string) bool { return len(b) == len(word) && hasPrefixFold(b, word) }

// endsOrContinuesWith reports whether rest is empty or begins with one of the prefixes.
func endsOrContinuesWith(rest []byte, prefixes ...string) bool {
	return len(rest) == 0 || hasAnyPrefix(rest, prefixes...)
}
