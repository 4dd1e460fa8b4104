package commands

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"
)

// This file builds the suggestions that are printed for an unknown or misspelled command.

// commandSynonyms maps command names from other tools to the equivalent mxshieldctl commands.
var commandSynonyms = map[string]string{
	"ban": "block", "banip": "block", "deny": "block", "drop": "block", "add": "block", "reject": "block", "blacklist": "block", "blocklist": "block", "denylist": "block",
	"clear": "unblock", "unban": "unblock", "unbanip": "unblock", "release": "unblock", "remove": "unblock", "rm": "unblock", "delete": "unblock", "del": "unblock", "undo": "unblock", "flush": "unblock",
	"whitelist": "allow add", "allowlist": "allow add", "unallow": "allow remove", "disallow": "allow remove",
	"explain": "why", "show": "why", "info": "why", "check": "why", "search": "why", "find": "why", "grep": "why", "history": "why",
	"ls": "list", "blocks": "list", "blocked": "list", "banned": "list", "bans": "list", "decisions": "list", "dump": "list",
	"members": "peers", "nodes": "peers", "suspend": "origin suspend", "resume": "origin resume", "key": "cluster key",
	"stop": "off", "disable": "off", "pause": "off", "kill": "off", "shutdown": "off", "start": "on", "enable": "on",
	"dnsbl": "lookup", "rbl": "lookup", "stats": "status", "ping": "status", "health": "status", "metrics": "status",
	"docs": "manual", "config": "manual config", "spam": "complain", "abuse": "report",
}

// hintsForOtherTasks holds the hints for tasks that no mxshieldctl command performs.
var hintsForOtherTasks = map[string]string{
	"check":      checkConfigHint + ", `mxshieldctl status --check` to check the agent, or `mxshieldctl why ADDRESS` to check a sender",
	"configtest": checkConfigHint,
	"validate":   checkConfigHint,
	"test":       checkConfigHint + ", or `mxshield-agent replay` to see what would be blocked",
	"replay":     "use `mxshield-agent replay`",
	"run":        "use `systemctl start mxshield-agent`, which executes `mxshield-agent run`",
	"reload":     "use `systemctl reload mxshield-agent`",
	"restart":    "use `systemctl restart mxshield-agent`",
	"log":        agentLogHint,
	"logs":       agentLogHint,
	"version":    "use `mxshieldctl --version`; `mxshieldctl status` shows the version of the running agent",
}

const (
	checkConfigHint = "use `mxshield-agent check` to validate the config"
	agentLogHint    = "use `journalctl -u mxshield-agent`"
)

// subcommandSynonyms maps subcommand names from other tools to the equivalent mxshieldctl subcommands.
var subcommandSynonyms = map[string]string{
	"del": "remove", "delete": "remove", "rm": "remove", "unset": "remove", "show": "list", "ls": "list", "create": "new", "generate": "new",
	"stop": "suspend", "ban": "suspend", "start": "resume", "unban": "resume",
}

// unknownCommandError returns a usage error that suggests the intended command. Synonyms take precedence over spelling
// corrections: "ban" must not suggest "man", and "stop", which users type in an emergency, must not suggest "top".
func unknownCommandError(x *cli.Context, commands []*cli.Command) error {
	word := x.Args().First()
	rest := formatTrailingArgs(x.Args().Tail())
	path := strings.Join(commandPath(x), " ")
	text := fmt.Sprintf("unknown command %.40q", word)
	low := strings.ToLower(word)
	if path != "" {
		text += " for " + path
	}
	other := subcommandSynonyms[low]
	if path == "" {
		other = commandSynonyms[low]
	} else if findCommand(commands, other) == nil {
		other = ""
	}
	help := helpHint(x)
	// `check 192.0.2.7` asks about a sender, whereas `check` and `check --config FILE` do not.
	isSynonymWithOperand := other != "" && x.NArg() > 1 && !strings.HasPrefix(x.Args().Get(1), "-")
	if task, ok := hintsForOtherTasks[low]; ok && path == "" && !isSynonymWithOperand {
		help = task
	} else if other != "" {
		help = "use mxshieldctl " + strings.TrimSpace(path+" "+other) + rest
	} else if near := closestCommand(word, commands); near != "" {
		help = "did you mean mxshieldctl " + strings.TrimSpace(path+" "+near) + rest + "?"
	} else if path == "allow" {
		help = fmt.Sprintf("use mxshieldctl allow add %.64s", word)
	}
	return newUsageError(help, "%s", text)
}

// formatTrailingArgs joins args so that they can be appended to a suggested command. It returns "" if they are long or
// would need quoting.
func formatTrailingArgs(args []string) string {
	text := strings.Join(args, " ")
	if text == "" || len(text) > 100 || strings.Trim(strings.ToLower(text), "abcdefghijklmnopqrstuvwxyz0123456789-_.:/@=, ") != "" {
		return ""
	}
	return " " + text
}

// commandPath returns the names of the current command and its parents, outermost first.
func commandPath(x *cli.Context) (words []string) {
	for _, up := range x.Lineage() {
		if c := up.Command; c != nil && c.Name != "" && c.Name != "mxshieldctl" {
			words = append([]string{c.Name}, words...)
		}
	}
	return words
}

func helpHint(x *cli.Context) string {
	if words := commandPath(x); len(words) > 0 {
		return fmt.Sprintf("see `mxshieldctl %s --help`", strings.Join(words, " "))
	}
	return "run `mxshieldctl help` to list the commands"
}

// closestCommand returns the command name that is closest in spelling to word, or "" if none is close.
func closestCommand(word string, commands []*cli.Command) (name string) {
	best := 3
	for _, c := range commands {
		if c.Hidden {
			continue
		}
		if d := editDistance(strings.ToLower(word), c.Name); d < best && d < len(c.Name)-1 {
			best = d
			name = c.Name
		}
	}
	return name
}

// editDistance returns the Levenshtein distance between a and b: the number of insertions, deletions and substitutions
// needed.
func editDistance(a, b string) int {
	if len(a) > 40 {
		return len(a)
	}
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			d := diagonal
			if a[i] != b[j] {
				d = 1 + min(d, row[j], row[j+1])
			}
			diagonal = row[j+1]
			row[j+1] = d
		}
	}
	return row[len(b)]
}
