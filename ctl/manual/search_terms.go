package manual

import (
	"cmp"
	"slices"
	"strings"
	"unicode"
)

// This file reduces text to search terms, so that different wordings of a question match the same page. The pages and
// the search text pass through the same steps:
//
//	How do I unban IP addresses?   the text
//	how do i unban ip              in lower case, after spellings
//	unban ip                       without stopWords, and each word reduced to its stem
//	unblock ip                     after synonyms
//	unblock, ip, "unblock ip"      the terms: each word, and each pair of adjacent words

// stopWords say nothing about the subject of a search.
var stopWords = strings.Fields(`
	a about am an and any anyone anything are as at be been being by can could did do does everything for from
	get gets getting happens has have how i if in into is it its just keeps many me much my need of on or our
	please s should some somebody someone something that the their them there they this to use using want was we
	what when where which who will with you your`)

// spellings normalizes contractions, and phrases that are equivalent to one word. A trailing space makes a phrase match
// only at the end of a word.
var spellings = strings.NewReplacer(
	"cannot", "not", "can't", "not", "won't", "not", "n't", " not",
	"log in ", "login ", "logs in ", "login ", "logged in ", "login ", "sign in ", "login ",
	"set up ", "setup ", "roll back", "rollback", "bruteforce", "brute force", "ratelimit", "rate limit",
	"white list", "whitelist", "black list", "blacklist", "spam trap", "spamtrap", "help desk", "helpdesk",
	"ip addresses ", "ip ", "ip address ", "ip ", "how it works ", "overview ", "how does it work ", "overview ",
	"turn it off ", "disable ", "turn off ", "disable ", "turning off ", "disable ", "switch off ", "disable ",
)

// synonyms maps the stem of a word to the stem of the manual's term, which is the first word of each group.
var synonyms = mapToFirstStem(
	"block ban banip",
	"unblock unban unbanip",
	"allowlist whitelist safelist",
	"blocklist blacklist denylist",
	"dnsbl rbl",
	"spamtrap honeypot",
	"flood ddos",
	"compromised hacked stolen hijacked",
	"permanent forever",
	"config configure",
	"install installation",
	"notification notify",
	"remove delete removal",
	"mail email",
	"ip ips",
	"user customer",
	"network subnet cidr",
	"memory ram",
	"pattern regex regexp",
	"statistics stats",
	"journal journald",
	"kubernetes k8s",
)

// mapToFirstStem maps the stem of each word in a group to the stem of the group's first word.
func mapToFirstStem(groups ...string) map[string]string {
	first := map[string]string{}
	for _, group := range groups {
		words := strings.Fields(group)
		for _, w := range words {
			first[stem(w)] = stem(words[0])
		}
	}
	return first
}

// stem removes common English endings, so that "rotate", "rotated" and "rotations" are equal. The result need not be a
// word.
func stem(word string) string {
	const minLen = 3
	// The order matters, because a word can lose several endings: rotations, rotation, rotat, rot.
	for _, suffix := range []string{"s", "ly", "ing", "ed", "ion", "e", "at", "y", "i"} {
		if rest, ok := strings.CutSuffix(word, suffix); ok && len(rest) >= minLen {
			word = rest
		}
	}

	// A doubled letter comes from an ending, as in "banned".
	n := len(word)
	if n > minLen && word[n-1] == word[n-2] && unicode.IsLetter(rune(word[n-1])) {
		return word[:n-1]
	}
	return word
}

// literalWords returns the words of text in lower case, but otherwise as they are written.
func literalWords(text string) []string {
	isSeparator := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '\'' }
	return strings.FieldsFunc(strings.ToLower(text), isSeparator)
}

// splitWords returns the normalized words of text, without stop words.
func splitWords(text string) (words []string) {
	text = spellings.Replace(strings.Join(literalWords(text), " ") + " ")
	text = strings.ReplaceAll(text, "'", " ")

	for w := range strings.FieldsSeq(text) {
		if slices.Contains(stopWords, w) {
			continue
		}
		w = stem(w)
		words = append(words, cmp.Or(synonyms[w], w))
	}
	return words
}

// withPairs returns the search terms for words: each word, and each pair of adjacent words. The pairs make a phrase
// rank above the same words in separate places.
func withPairs(words []string) []string {
	terms := slices.Clone(words)
	for i := 1; i < len(words); i++ {
		terms = append(terms, words[i-1]+" "+words[i])
	}
	return terms
}

// termCounts holds how often each search term occurs in a text.
type termCounts map[string]float64

// countTerms counts the terms in texts. A pair of words never spans two texts.
func countTerms(texts ...string) termCounts {
	counts := termCounts{}
	for _, text := range texts {
		for _, term := range withPairs(splitWords(text)) {
			counts[term]++
		}
	}
	return counts
}
