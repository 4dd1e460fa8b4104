package textwrap

import (
	"strings"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// A fakeTerminal collects output, and is 30 columns wide.
type fakeTerminal struct{ strings.Builder }

func (*fakeTerminal) Columns() int { return 30 }

func TestPrintWrapsOnlyForTerminal(t *testing.T) {
	for _, tt := range []struct{ name, text, want string }{
		{"exact fit", "this line has just 30 columns.\n\n", "this line has just 30 columns.\n\n"},
		{"one column more", "this line has just 31 columns..\n", "this line has just 31\n    columns..\n"},
		{"indented", "  the agent will retry the DNS lookup", "  the agent will retry the DNS\n      lookup"},
		{"list item", "  --long  show all details of a block", "  --long  show all details of\n          a block"},
		{"prompt", "Remove all 12 blocks on all nodes? [y/N] ", "Remove all 12 blocks on all\n    nodes? [y/N] "},
		{"wide characters", "客户客户客户客户 客户客户客户客户", "客户客户客户客户\n    客户客户客户客户"},
		{"long word", "in /var/lib/mxshield/old/state.db now", "in\n    /var/lib/mxshield/old/state.db\n    now"},
		{"backquotes", "it is off (run `mxshieldctl on`) now", "it is off (run\n    `mxshieldctl on`) now"},
		{"single backquote", "a ` does not join the other words", "a ` does not join the other\n    words"},
		{"program name", "older than mxshieldctl and cannot list", "older than mxshieldctl and\n    cannot list"},
		{"help title", "mxshieldctl list - list blocks, newest", "mxshieldctl list - list\n    blocks, newest"},
	} {
		var terminal fakeTerminal
		Print(&terminal, tt.text)
		if got := terminal.String(); got != tt.want {
			t.Errorf("%s: the terminal got %q, want %q", tt.name, got, tt.want)
		}

		var pipe strings.Builder
		Print(&pipe, tt.text)
		if got := pipe.String(); got != tt.text {
			t.Errorf("%s: the pipe got %q, want %q", tt.name, got, tt.text)
		}
	}
}

func TestPrintFieldAlignsValue(t *testing.T) {
	for value, want := range map[string]string{
		"":                              "action    \n",
		"find the script and remove it": "action    find the script and\n          remove it\n",
		"mxshieldctl why 192.0.2.7":     "action\n     mxshieldctl why 192.0.2.7\n",
		"mxshieldctl unblock 192.0.2.7": "action    mxshieldctl unblock 192.0.2.7\n",
	} {
		var terminal fakeTerminal
		PrintField(&terminal, "action    ", value)
		if got := terminal.String(); got != want {
			t.Errorf("PrintField(%q) wrote %q, want %q", value, got, want)
		}
	}
}

func TestCommandStaysWholeAtEveryWidth(t *testing.T) {
	for before, command := range map[string]string{
		"":                          "xzcat mail.log.xz | mxshield-agent replay -",
		"To unblock it, run: ":      "mxshieldctl unblock 192.0.2.7 192.0.2.8",
		"BLOCKED; see ":             "mxshieldctl why 192.0.2.7",
		"stop the agent first: ":    "systemctl stop mxshield-agent; mxshieldctl off --purge",
		"remove its mail: ":         "mxshieldctl accounts queue 'a`  b' | postsuper -d -",
		"list changed files with: ": "find '/srv/my site' -type f -mtime -30 -ls",
		"for the reason, check ":    "`journalctl -u 'mxshield-watch@*'`",
	} {
		for columns := 1; columns <= 100; columns++ {
			got := strings.Join(Lines("hint: ", before+command, 6, columns), "\n")
			if !strings.Contains(got, command) {
				t.Fatalf("at %d columns, got\n%s\nwant %q on one line", columns, got, command)
			}
		}
	}
}
