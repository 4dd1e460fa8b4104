package diagnose

import (
	"regexp"
	"sync"
)

// pattern returns a regular expression that is compiled when it is first used. mxshieldctl starts for each ban of fail2ban, and to compile
// those of this package would take most of its time.
func pattern(text string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(text) })
}
