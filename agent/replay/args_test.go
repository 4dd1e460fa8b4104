package replay

import (
	"strings"
	"testing"
)

// RewriteArgs moves the flags of replay before its files, and gives --against its default value if it has none.
func TestRewriteArgs(t *testing.T) {
	for args, want := range map[string]string{
		"replay a --no-dns":                     "replay --no-dns a",
		"replay a -o json - --year=2026 b":      "replay -o json --year=2026 a - b",
		"--config replay replay a --mta exim":   "--config replay replay --mta exim a",
		"--log-level=info replay a --unknown b": "--log-level=info replay --unknown a b",
		"replay a --events -- -b --against":     "replay --events -- a -b --against",
		"replay a --year":                       "replay --year",
		"replay a --against":                    "replay --against fail2ban a",
		"replay -against --no-dns a":            "replay -against fail2ban --no-dns a",
		"replay a --against - b":                "replay --against - a b",
		"replay --against -- a":                 "replay --against fail2ban -- a",
		"replay --against=a b":                  "replay --against=a b",
		"check replay --against":                "check replay --against",
		"--config":                              "--config",
	} {
		rewritten := RewriteArgs(strings.Fields("agent " + args))
		if got := strings.Join(rewritten[1:], " "); got != want {
			t.Errorf("RewriteArgs(%q) = %q, want %q", args, got, want)
		}
	}
}
