package commands

import (
	"strings"
	"testing"
)

// TestUnknownCommandSuggestsAlternative checks that a command name from another tool, or a typo, produces a hint with
// the correct command line.
func TestUnknownCommandSuggestsAlternative(t *testing.T) {
	for line, want := range map[string]string{
		"ban 192.0.2.7 --for 3h": "use mxshieldctl block 192.0.2.7 --for 3h",
		"stop":                   "use mxshieldctl off",
		"Find 192.0.2.7":         "use mxshieldctl why 192.0.2.7",
		"del 192.0.2.7":          "use mxshieldctl unblock 192.0.2.7",
		"unban 192.0.2.7":        "use mxshieldctl unblock 192.0.2.7",
		"banned":                 "use mxshieldctl list",
		"whitelist 192.0.2.7":    "use mxshieldctl allow add 192.0.2.7",
		"allow del 192.0.2.7":    "use mxshieldctl allow remove 192.0.2.7",
		"allow 192.0.2.7":        "use mxshieldctl allow add 192.0.2.7",
		"feed ls":                "use mxshieldctl feed list",
		"unblok 192.0.2.7":       "did you mean mxshieldctl unblock 192.0.2.7?",
		"cluster key lst":        "did you mean mxshieldctl cluster key list?",
		"ban $(x)":               "use mxshieldctl block",
		// The hidden man command is never suggested.
		"mna": "run `mxshieldctl help` to list the commands",
	} {
		got := runCtl(t, strings.Fields(line)...)
		if got.code != exitUsage || !strings.HasSuffix(got.stderr, "\nhint: "+want+"\n") {
			t.Errorf("%s: exit %d with %q, want exit %d and the hint %q", line, got.code, got.stderr, exitUsage, want)
		}
	}
}

func TestUnknownCommandPointsToOtherProgram(t *testing.T) {
	for line, want := range map[string]string{
		"check":                 "`mxshield-agent check`",
		"check --config x.yaml": "`mxshield-agent check`",
		"check 192.0.2.7":       "mxshieldctl why 192.0.2.7",
		"replay mail.log":       "`mxshield-agent replay`",
		"run":                   "`mxshield-agent run`",
		"Reload":                "`systemctl reload mxshield-agent`",
		"restart":               "`systemctl restart mxshield-agent`",
		"version":               "`mxshieldctl --version`",
		"feed reload":           "`mxshieldctl feed --help`",
	} {
		got := runCtl(t, strings.Fields(line)...)
		if got.code != exitUsage || !strings.Contains(got.stderr, want) {
			t.Errorf("%s: exit %d with %q, want exit %d and a hint with %q",
				line, got.code, got.stderr, exitUsage, want)
		}
	}
}

func TestClosestCommandCorrectsTypos(t *testing.T) {
	app := newTestApp()
	for word, want := range map[string]string{
		"unblok":     "unblock",
		"blcok":      "block",
		"lst":        "list",
		"satus":      "status",
		"peer":       "peers",
		"looku":      "lookup",
		"of":         "off",
		"frobnicate": "",
		"x":          "",

		strings.Repeat("block", 1000): "",
	} {
		if got := closestCommand(word, app.Commands); got != want {
			t.Errorf("closestCommand(%.40q) = %q, want %q", word, got, want)
		}
	}
}

// A synonym must lead to a command, and must not be one itself.
func TestSynonymsLeadToCommands(t *testing.T) {
	app := newTestApp()
	for synonym, target := range commandSynonyms {
		if app.Command(synonym) != nil {
			t.Errorf("synonym %s is itself a command", synonym)
		}

		name, argument, _ := strings.Cut(target, " ")
		command := app.Command(name)
		if command == nil {
			t.Errorf("synonym %s leads to %s, which is not a command", synonym, name)
		} else if argument != "" && command.Subcommands == nil && command.ArgsUsage == "" {
			t.Errorf("synonym %s leads to %q, but %s takes no arguments", synonym, target, name)
		}
	}
}
