package commands

import (
	"bytes"
	"io"
	"strings"
	"testing"
)

// TestUnknownCommandSuggestsAlternative checks that a command name from another tool, or a typo, produces a hint with
// the correct command line.
func TestUnknownCommandSuggestsAlternative(t *testing.T) {
	for line, want := range map[string]string{
		"ban 192.0.2.7 --for 3h": "here it is called mxshieldctl block 192.0.2.7 --for 3h",
		"stop":                   "here it is called mxshieldctl off",
		"Find 192.0.2.7":         "here it is called mxshieldctl why 192.0.2.7",
		"del 192.0.2.7":          "here it is called mxshieldctl unblock 192.0.2.7",
		"unban 192.0.2.7":        "here it is called mxshieldctl unblock 192.0.2.7",
		"banned":                 "here it is called mxshieldctl list",
		"whitelist 192.0.2.7":    "here it is called mxshieldctl allow add 192.0.2.7",
		"allow del 192.0.2.7":    "here it is called mxshieldctl allow remove 192.0.2.7",
		"allow 192.0.2.7":        "mxshieldctl allow add 192.0.2.7",
		"feed ls":                "here it is called mxshieldctl feed list",
		"unblok 192.0.2.7":       "do you mean mxshieldctl unblock 192.0.2.7?",
		"cluster key lst":        "do you mean mxshieldctl cluster key list?",
		"ban $(x)":               "here it is called mxshieldctl block",
		"mna":                    "mxshieldctl help shows the commands", // The hidden man command is never suggested.
	} {
		var out bytes.Buffer
		code := run(t.Context(), append([]string{"mxshieldctl"}, strings.Fields(line)...), io.Discard, &out)
		if code != exitUsage || !strings.HasSuffix(out.String(), "\nhint: "+want+"\n") {
			t.Errorf("%s: exit %d, %s", line, code, &out)
		}
	}
}
