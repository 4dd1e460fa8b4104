package record

import (
	"bytes"
	"strings"
)

// This file tells a search when it can look for words in the records themselves, and decode only those that match.

// dependentMarkers are the texts that make a line differ from its record in more than escapes, or affect later lines.
var dependentMarkers = [][]byte{
	[]byte("\x1b"), []byte(`\u001b`), // the start of a color code, which the Decoder removes
	[]byte("[info] "), // see isFromNginxMailProxy
}

// AreIndependent reports whether each of the records yields the same line by itself as after the others. That requires
// that none is a fragment, and that none makes its stream forgeable.
func AreIndependent(f Format, records []byte) bool {
	for _, marker := range dependentMarkers {
		if bytes.Contains(records, marker) {
			return false
		}
	}

	for b := range bytes.Lines(records) {
		if !isWholeLine(f, b) {
			return false
		}
	}
	return true
}

// isWholeLine reports whether the record b certainly ends a line.
func isWholeLine(f Format, b []byte) bool {
	switch f {
	case Docker:
		// The text cannot contain this separator, because its quotes are escaped.
		text, _, found := bytes.Cut(b, []byte(`","stream":"`))
		return found && bytes.HasSuffix(text, []byte(`\n`)) && !bytes.HasSuffix(text, []byte(`\\n`))
	case CRI:
		r, ok := parseCRI(b)
		return ok && !r.partial
	}
	return false
}

// IsVerbatim reports whether a word in a line is certain to be in its record too. JSON escapes some characters, and the
// Decoder replaces control characters with spaces and question marks.
func IsVerbatim(word []byte) bool {
	mayDiffer := func(c rune) bool { return c <= ' ' || c > '~' || strings.ContainsRune(`"\<>&?`, c) }
	return !bytes.ContainsFunc(word, mayDiffer)
}
