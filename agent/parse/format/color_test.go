package format

import (
	"strings"
	"testing"
)

func TestAppendWithoutColor(t *testing.T) {
	long := strings.Repeat("\x1b[m", 300)
	for line, want := range map[string]string{
		"":                              "",
		"plain":                         "plain",
		"\x1b[32;1mINFO\x1b[0m a\x1b[m": "INFO a",

		// Other escape sequences and incomplete ones stay.
		"\x1b[2J \x1b\x1b[0m \x1b[3": "\x1b[2J \x1b \x1b[3",

		// A line that may have been truncated keeps its length.
		long + "end": "end" + strings.Repeat(" ", len(long)),
	} {
		b := []byte(line)
		if got := string(AppendWithoutColor(b[:0], b)); got != want {
			t.Errorf("AppendWithoutColor(%q) in place = %q, want %q", line, got, want)
		}
	}
}
