package config

import (
	"fmt"
	"strings"
	"testing"
)

// invisibleChars has the no-break, en, thin, narrow no-break, ideographic and zero-width spaces, the word joiner and
// the soft hyphen.
const invisibleChars = "\u00a0\u2002\u2009\u202f\u3000\u200b\u2060\u00ad"

func TestInvisibleCharacterIsReportedOnItsLine(t *testing.T) {
	for _, tt := range []struct {
		src  string // "~" stands for the character
		line int
	}{
		{"dry_run:~true\nallow: [192.0.2.1]\n", 1},
		{"dry_run: true\nattach:~tcx\n\n# office\nallow: [192.0.2.1]\n", 2},
		{"# the~office\ncontact: 'IT~desk'\nattach:~tcx\ndry_run: true\n# the~end\n", 3},
		{"contact: \"desk\"~# comment\ndry_run: true\n", 1},
		{"\"dry_run\":~true\nattach: tcx\n", 1},
		{"allow:\n  - 192.0.2.1\n  -~192.0.2.2\ndry_run:~true\nattach: tcx\n", 3},
		{"dry_run: true\n~\nattach: tcx\n", 2},
		{"block:\n  for: 1h\n~  max: 2h\n  ipv6_prefix: 56\n", 3},
	} {
		for _, r := range invisibleChars {
			wantErrorAt(t, strings.ReplaceAll(tt.src, "~", string(r)), tt.line, fmt.Sprintf("%U", r))
		}

		const latin1NoBreakSpace = "\xa0"
		if !strings.Contains(tt.src, "IT~desk") { // invalid UTF-8 is an error in a quoted value too
			wantErrorAt(t, strings.ReplaceAll(tt.src, "~", latin1NoBreakSpace), tt.line, "not valid UTF-8")
		}
	}
}

func TestValidInvisibleCharacterIsNotBlamedForAnotherError(t *testing.T) {
	for _, valid := range []string{
		"# the~office\n#\n",
		"contact: \"IT~desk\"\n\n",
		"contact: \"IT\n  help~desk\"\n",
		"contact: >-\n  IT~desk\n",
	} {
		for _, r := range invisibleChars {
			start := strings.ReplaceAll(valid, "~", string(r))
			wantErrorAt(t, start+"allow: a: b\n", 3, "not allowed")
			wantErrorAt(t, start+"dry_run: true\ndry_run: true\n", 4, "already defined")
		}
	}
}
