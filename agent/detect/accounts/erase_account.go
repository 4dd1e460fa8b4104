package accounts

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/recent"
)

// Forget deletes all records of a login. It returns the login name and its aliases, even if there were no records.
func (tr *Tracker) Forget(login string) (names []string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	name := normalizeLogin([]byte(login))
	names = []string{name}
	if a := tr.accounts.find(name); a != nil {
		names = append([]string{a.Name}, a.Aliases...)
		tr.accounts.remove(a)
		tr.accounts.shardFor(a.Name).mustSaveNow = true
	}

	for _, name := range names {
		tr.failures.forget(name)
		tr.deleteCases(func(c control.AccountCase) bool { return c.Login == name })
	}

	// These are not searched by name, and are rebuilt from later logins.
	tr.attempts = attemptLimiter{}
	tr.aliases = aliasDetector{}
	tr.unknownNames = recent.LRU[source, []unknownName]{}
	return names
}

// redactedLogin replaces a login name in redacted text. It appears in JSON and in the state file, so it must not
// change.
const redactedLogin = "(forgotten)"

// RedactLogins replaces the given logins in text with a placeholder. It leaves a login that is part of a longer name
// unchanged. For the login "anna", the text "Anna and joanna" becomes "(forgotten) and joanna".
func RedactLogins(text string, logins []string) string {
	logins = slices.Clone(logins)
	slices.SortFunc(logins, func(a, b string) int { return len(b) - len(a) }) // longest first
	for _, login := range logins {
		if login != "" { // Forget returns "" for an invalid name
			text = redactLogin(text, login)
		}
	}
	return text
}

// redactLogin replaces one login, which must be in lower case and not empty.
func redactLogin(text, login string) string {
	lower := strings.ToLower(text)
	if !strings.Contains(lower, login) {
		return text
	}

	// A character and its lower case can differ in length, so each text has its own offset.
	var b strings.Builder
	end := 0 // offset in lower of the end of the last replaced login
	for start := range lower {
		_, size := utf8.DecodeRuneInString(text)
		switch {
		case start < end:
			// The character is a part of the replaced login.
		case strings.HasPrefix(lower[start:], login) && isWholeName(lower, start, start+len(login)):
			b.WriteString(redactedLogin)
			end = start + len(login)
		default:
			b.WriteString(text[:size])
		}
		text = text[size:]
	}
	return b.String()
}

// nameJoiners are the punctuation characters that connect the parts of a name, as in "anna.smith+news@example.org".
const nameJoiners = "@._+-"

// isWholeName reports whether text[start:end] is no part of a longer name. Punctuation makes a name longer only if it
// connects it to another letter or digit, and is neither an ellipsis nor a dash.
func isWholeName(text string, start, end int) bool {
	before := strings.TrimRight(text[:start], nameJoiners)
	previous, _ := utf8.DecodeLastRuneInString(before)
	if isNameChar(previous) && !separatesWords(text[len(before):start]) {
		return false
	}

	after := strings.TrimLeft(text[end:], nameJoiners)
	next, _ := utf8.DecodeRuneInString(after)
	return !isNameChar(next) || separatesWords(text[end:len(text)-len(after)])
}

func separatesWords(punctuation string) bool {
	return strings.Contains(punctuation, "..") || strings.Contains(punctuation, "--")
}

// isNameChar reports whether r is a letter, a digit or an accent. It accepts only Latin, Greek and Cyrillic letters. In
// many other scripts, a word or a particle may directly adjoin a name, which must still be erased.
func isNameChar(r rune) bool {
	isAccent := r >= '\u0300' && r <= '\u036f' // the block Combining Diacritical Marks
	return isAlphanumeric(r) || isAccent || unicode.In(r, unicode.Latin, unicode.Greek, unicode.Cyrillic)
}

// isAlphanumeric reports whether r is an ASCII letter or digit.
func isAlphanumeric(r rune) bool {
	return r <= unicode.MaxASCII && (unicode.IsLetter(r) || unicode.IsDigit(r))
}
