package replay

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// This file locates fail2ban's log when --against is given without a file.

// defaultAgainstValue is the --against value that selects fail2ban's log at its configured location.
const defaultAgainstValue = "fail2ban"

// expandFail2banLogs replaces the keyword "fail2ban" among the --against values with fail2ban's log and its rotated
// files. The log's location is read from fail2ban's configuration in configDir.
func (o *options) expandFail2banLogs(against []string, configDir string) ([]string, error) {
	i := slices.Index(against, defaultAgainstValue)
	if i < 0 {
		return against, nil
	}
	if _, err := os.Stat(defaultAgainstValue); err == nil { // a file named "fail2ban" takes precedence
		return against, nil
	}

	var in stream.Input = journal.New([]string{"fail2ban.service"}, journal.Options{})
	target := fail2banLogTarget(configDir)
	if filepath.IsAbs(target) {
		in = tail.NewFile(target, tail.FileOptions{})
	}
	var logs discoveredLogs
	o.addInputLogs(&logs, in)

	const command = "mxshield-agent replay --against"
	switch {
	case len(logs.names) > 0:
		if len(logs.unreadable) > 0 {
			o.discoveryErrors = append(o.discoveryErrors, logs.permissionError(command))
		}
		return slices.Replace(slices.Clone(against), i, i+1, logs.names...), nil
	case len(logs.unreadable) > 0:
		return nil, logs.permissionError(command)
	}
	return nil, hint.New("specify the log with --against FILE", "no fail2ban log found at %s", target)
}

// logTargetPattern matches the logtarget setting in fail2ban's configuration. Options in brackets may follow the value.
var logTargetPattern = regexp.MustCompile(`(?m)^logtarget\s*[=:]\s*([^\s\[]+)`)

// fail2banLogTarget returns where fail2ban logs: a path, or a keyword such as SYSTEMD-JOURNAL. Later configuration
// files override earlier ones.
func fail2banLogTarget(configDir string) string {
	target := "/var/log/fail2ban.log"
	for _, pattern := range []string{"fail2ban.conf", "fail2ban.d/*.conf", "fail2ban.local", "fail2ban.d/*.local"} {
		files, _ := filepath.Glob(filepath.Join(configDir, pattern))
		for _, name := range files {
			text, _ := os.ReadFile(name)
			for _, m := range logTargetPattern.FindAllSubmatch(text, -1) {
				target = string(m[1])
			}
		}
	}
	return target
}
