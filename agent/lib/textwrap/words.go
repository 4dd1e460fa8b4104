package textwrap

import (
	"regexp"
	"strings"
)

var (
	// wordRE matches a word with the spaces before it, or the spaces at the end of a text. Spaces between backquotes do
	// not end a word.
	wordRE = regexp.MustCompile(" *(?:`[^`]*`|[^ ])+| +")

	// commandRE matches the start of the commands that messages suggest without backquotes.
	commandRE = regexp.MustCompile(`^ *(?:(?:mxshieldctl|mxshield-agent|systemctl|doveadm|chmod|rm) |find ['/])`)
	// introductionRE matches a word that introduces such a command.
	introductionRE = regexp.MustCompile(`(?::|\b(?:run|see|use))$`)
	// pipelineRE matches a text that is only a pipeline, such as "xzcat mail.log.xz | mxshield-agent replay -".
	pipelineRE = regexp.MustCompile("^[^(`]+ \\| mxshield-agent ")
	// helpTitleRE matches the title of a help text, such as "mxshieldctl list - list blocks", which is no command.
	helpTitleRE = regexp.MustCompile(`^[\w -]+ - \w`)
)

// splitWords splits text before each run of spaces at which a line may break. A command counts as one word.
func splitWords(text string) []string {
	if pipelineRE.MatchString(text) {
		return []string{text}
	}

	words := wordRE.FindAllString(text, -1)
	rest := text
	mayStartCommand := !helpTitleRE.MatchString(text)
	for i, word := range words {
		if mayStartCommand && commandRE.MatchString(rest) {
			return append(words[:i], rest)
		}
		mayStartCommand = introductionRE.MatchString(word)
		rest = strings.TrimPrefix(rest, word)
	}
	return words
}
