package mtaconf

import "strings"

// eximMacros holds the macros of an Exim config. Exim replaces them in the order of their definition, also within words
// and within the values of earlier macros. The time for that must not grow with the number of macros, so they are
// looked up by the text.
type eximMacros struct {
	list []eximMacro // in the order of their definition
	// prefixes has a key for each prefix of a name. Its value is the index in list of the macro with that name, or
	// noMacro.
	prefixes map[string]int
}

type eximMacro struct{ name, value string }

const noMacro = -1

// define adds a macro, or changes its value.
func (m *eximMacros) define(name, value string) {
	if i, ok := m.prefixes[name]; ok && i != noMacro {
		m.list[i].value = value
		return
	}

	if m.prefixes == nil {
		m.prefixes = map[string]int{}
	}
	for end := 1; end < len(name); end++ {
		if _, ok := m.prefixes[name[:end]]; !ok {
			m.prefixes[name[:end]] = noMacro
		}
	}
	m.prefixes[name] = len(m.list)
	m.list = append(m.list, eximMacro{name, value})
}

// find returns the lowest index of a macro that occurs in text, or noMacro. It ignores the indexes below first.
func (m *eximMacros) find(text string, first int) int {
	found := noMacro
	for start := range len(text) {
		for end := start + 1; end <= len(text); end++ {
			i, ok := m.prefixes[text[start:end]]
			if !ok {
				break
			}
			if i >= first && (found == noMacro || i < found) {
				found = i
			}
		}
	}
	return found
}

// expand writes text to out, and replaces the macros from the index first on. It stops when the budget is exhausted.
func (m *eximMacros) expand(out *strings.Builder, text string, first int, budget *configBudget) {
	for !budget.isExhausted() {
		// A name starts with a capital letter and lies within one word, so each word is expanded by itself.
		start := strings.IndexAny(text, "ABCDEFGHIJKLMNOPQRSTUVWXYZ")
		if start < 0 {
			out.WriteString(text)
			return
		}
		out.WriteString(text[:start])
		word, rest := cutName(text[start:])
		text = rest

		i := m.find(word, first)
		if i == noMacro {
			out.WriteString(word)
			continue
		}

		macro := m.list[i]
		newSize := len(word) + strings.Count(word, macro.name)*(len(macro.value)-len(macro.name))
		if budget.spend(newSize) {
			m.expand(out, strings.ReplaceAll(word, macro.name, macro.value), i+1, budget)
		}
	}
}
