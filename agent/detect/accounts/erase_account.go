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
	if len(lower) != len(text) { // lowercasing changed the length, so offsets would not match
		return strings.ReplaceAll(text, login, redactedLogin)
	}

	var b strings.Builder
	for {
		i := strings.Index(lower, login)
		if i < 0 {
			b.WriteString(text)
			return b.String()
		}

		end := i + len(login)
		b.WriteString(text[:i])
		before, _ := utf8.DecodeLastRuneInString(text[:i])
		if isNameChar(before) || continuesName(text[end:]) {
			b.WriteString(text[i:end])
		} else {
			b.WriteString(redactedLogin)
		}

		text = text[end:]
		lower = lower[end:]
	}
}

// continuesName reports whether text is the continuation of a preceding name. A dot counts only if a name character
// follows, because it may end a sentence.
func continuesName(text string) bool {
	next, _ := utf8.DecodeRuneInString(strings.TrimPrefix(text, "."))
	return isNameChar(next)
}

// isNameChar accepts the letters only of scripts that have spaces between words. In others, a name may follow a word.
func isNameChar(r rune) bool {
	isLetter := unicode.In(r, unicode.Latin, unicode.Greek, unicode.Cyrillic)
	return isLetter || isAlphanumeric(r) || strings.ContainsRune("@._+-", r)
}

// isAlphanumeric reports whether r is an ASCII letter or digit.
func isAlphanumeric(r rune) bool {
	return r <= unicode.MaxASCII && (unicode.IsLetter(r) || unicode.IsDigit(r))
}
