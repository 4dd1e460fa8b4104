//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"regexp"
)

// logFiles maps the names of the saved logs to their paths in the lab's directory. No cell has all of them.
var logFiles = map[string]string{
	"mail.log":     "mta/log/mail.log",
	"mainlog":      "mta/log/exim/mainlog",
	"agent.log":    "agent/agent.log",
	"fail2ban.log": "fail2ban/log/fail2ban.log",
	"queues.log":   "queues/log/mail.log",
}

// nameSeparators matches the parts of a cell's name that become a hyphen in the name of its directory.
var nameSeparators = regexp.MustCompile(`[^\w.=]+`)

// guessPattern matches once in each line that Postfix or Exim logs for a bot's unknown recipient or for a failed login.
// The legitimate clients cause neither.
var guessPattern = regexp.MustCompile(`(to=|rejected RCPT )<unknown|authenticat(ion|or) failed`)

// countLogged returns the number of matches of pattern in a log file.
func countLogged(path string, pattern *regexp.Regexp) (int, error) {
	log, err := os.ReadFile(path)
	return len(pattern.FindAllIndex(log, -1)), err
}

// saveLogs writes the logs and the result of a cell to a subdirectory of its LogDir, if it has one.
func saveLogs(c cell, labDir string, res result) error {
	if c.LogDir == "" {
		return nil
	}

	dir := filepath.Join(c.LogDir, nameSeparators.ReplaceAllString(c.String(), "-"))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for name, path := range logFiles {
		text, err := os.ReadFile(filepath.Join(labDir, path))
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o644); err != nil {
			return err
		}
	}

	text, err := json.MarshalIndent(res, "", "\t")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "result.json"), text, 0o644)
}
