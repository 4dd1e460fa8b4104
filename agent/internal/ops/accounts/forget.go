package accounts

import (
	"slices"
	"strings"
)

// Forget deletes what is known of a login. It returns the names that were deleted, which are at least the given one.
func (b *Tracker) Forget(login string) (names []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	name := clean([]byte(login))
	names = []string{name}
	if a := b.people.find(name); a != nil {
		names = append([]string{a.Name}, a.Also...)
		b.people.remove(a)
		b.people.shard(a.Name).urgent = true
	}
	for _, name := range names {
		b.tallies.forget(name)
		b.forgetCases(name)
	}
	b.tries, b.twins = nil, twins{}
	return names
}

// forgotten stands in a text where a login was.
const forgotten = "(forgotten)"

// Without returns a text without these logins. A login that is a part of a longer name stays.
func Without(text string, logins []string) string {
	logins = slices.Clone(logins)
	slices.SortFunc(logins, func(a, b string) int { return len(b) - len(a) })
	for _, login := range logins {
		text = without(text, login)
	}
	return text
}

func without(text, login string) string {
	lower := strings.ToLower(text)
	if login == "" || len(lower) != len(text) { // some letters change their length: nothing can be found by its place
		return strings.ReplaceAll(text, login, forgotten)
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
		if i > 0 && inName(text[i-1]) || goesOn(text[end:]) {
			b.WriteString(text[i:end])
		} else {
			b.WriteString(forgotten)
		}
		text, lower = text[end:], lower[end:]
	}
}

// goesOn says whether a name goes on with this text. A full stop may end a sentence.
func goesOn(text string) bool {
	return text != "" && (text[0] != '.' && inName(text[0]) || text[0] == '.' && len(text) > 1 && inName(text[1]))
}

func inName(c byte) bool {
	return c >= '0' && c <= '9' || c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= 0x80 || strings.IndexByte("@._+-", c) >= 0
}
