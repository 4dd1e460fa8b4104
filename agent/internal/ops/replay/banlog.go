package replay

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// This file finds fail2ban's log, for --against without a FILE.

// ownBanLog is the value of --against that stands for fail2ban's own log, wherever that is.
const ownBanLog = "fail2ban"

// AloneAgainst gives --against this value if it has none: the command line ends there, or another flag follows. Package flag knows
// no values that may be left out.
func AloneAgainst(args []string) []string {
	for i, a := range args {
		if a == "--" {
			break
		}
		last := i+1 == len(args)
		if (a == "--against" || a == "-against") && (last || len(args[i+1]) > 1 && args[i+1][0] == '-') {
			return slices.Insert(slices.Clone(args), i+1, ownBanLog)
		}
	}
	return args
}

// findBans takes fail2ban's log, with what it was rotated to, in place of ownBanLog. settings is the folder with fail2ban's settings.
func (o *replayOptions) findBans(against []string, settings string) ([]string, error) {
	i := slices.Index(against, ownBanLog)
	if i < 0 {
		return against, nil
	}
	if _, err := os.Stat(ownBanLog); err == nil { // a file of this name
		return against, nil
	}
	var in tail.Input = tail.NewJournal([]string{"fail2ban.service"}, tail.JournalOptions{})
	target := logTarget(settings)
	if filepath.IsAbs(target) {
		in = tail.NewFile(target, tail.FileOptions{})
	}
	var f foundLogs
	switch o.find(&f, in); {
	case len(f.names) > 0:
		return slices.Replace(slices.Clone(against), i, i+1, f.names...), nil
	case len(f.closed) > 0:
		return nil, f.permission("mxshield-agent replay --against")
	}
	return nil, hint.New("name its log: --against FILE", "there is no log of fail2ban at %s", target)
}

// targetLine says in fail2ban's settings where it logs. Options may follow in brackets.
var targetLine = regexp.MustCompile(`(?m)^logtarget\s*[=:]\s*([^\s\[]+)`)

// logTarget returns where fail2ban logs: a path, or a word such as SYSTEMD-JOURNAL. The later ones of its files overrule the others.
func logTarget(folder string) string {
	target := "/var/log/fail2ban.log"
	for _, pattern := range []string{"fail2ban.conf", "fail2ban.d/*.conf", "fail2ban.local", "fail2ban.d/*.local"} {
		files, _ := filepath.Glob(filepath.Join(folder, pattern))
		for _, name := range files {
			text, _ := os.ReadFile(name)
			for _, m := range targetLine.FindAllSubmatch(text, -1) {
				target = string(m[1])
			}
		}
	}
	return target
}
