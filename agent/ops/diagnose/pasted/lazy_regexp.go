package pasted

import (
	"regexp"
	"sync"
)

// lazyRegexp returns a regular expression that is compiled on first use. fail2ban starts mxshieldctl for each ban, and
// compiling all patterns of this package would take most of its run time.
func lazyRegexp(text string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(text) })
}

// lazyRegexpsIgnoreCase returns a case-insensitive lazyRegexp for each pattern.
func lazyRegexpsIgnoreCase(patterns ...string) (list []func() *regexp.Regexp) {
	for _, pattern := range patterns {
		list = append(list, lazyRegexp(`(?i)`+pattern))
	}
	return list
}
