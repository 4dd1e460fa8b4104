package oldlogs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// This file reads from logrotate's config where it puts the rotated files of each log; see logrotate(8).
//
//	olddir archive               # applies to all later rules
//	include /etc/logrotate.d
//
//	/var/log/mail.log /var/log/exim4/*log {
//	    olddir /srv/logs
//	}
//
// It also reads the files that logrotate skips, such as rsyslog.dpkg-old. Their olddir may still have rotated files.

// A logrotateRule is the part of logrotate's config that applies to some logs.
type logrotateRule struct {
	patterns []string
	oldDir   string // absolute, or relative to the log's directory; empty without olddir
}

func (r logrotateRule) matches(log string) bool {
	return slices.ContainsFunc(r.patterns, func(pattern string) bool {
		matches, _ := filepath.Match(pattern, log) // an invalid pattern matches nothing
		return matches
	})
}

// rotatedLocation returns where the rule puts the rotated files of the log at l.
func (r logrotateRule) rotatedLocation(l Location) Location {
	if filepath.IsAbs(r.oldDir) {
		return Location{filepath.Clean(r.oldDir), l.Base}
	}
	return Location{filepath.Join(l.Dir, r.oldDir), l.Base}
}

// logrotateConfigPath is changed by tests.
var logrotateConfigPath = "/etc/logrotate.conf"

// logrotateCacheTime is how long the rules are cached. Each poll of an empty log needs them.
const logrotateCacheTime = time.Minute

var logrotateCache struct {
	mu     sync.Mutex
	readAt time.Time
	rules  []logrotateRule
}

// logrotateRules returns the rules in logrotate's config, as far as it can be read.
func logrotateRules() []logrotateRule {
	logrotateCache.mu.Lock()
	defer logrotateCache.mu.Unlock()

	if time.Since(logrotateCache.readAt) > logrotateCacheTime {
		parser := logrotateParser{visited: map[string]bool{}}
		parser.include(logrotateConfigPath)
		logrotateCache.rules = parser.rules
		logrotateCache.readAt = time.Now()
	}
	return logrotateCache.rules
}

type logrotateParser struct {
	rules        []logrotateRule
	globalOldDir string
	visited      map[string]bool // paths that have been included
}

// include parses a file, or the files in a directory.
func (p *logrotateParser) include(path string) {
	entries, err := os.ReadDir(path)
	if err != nil {
		p.parseFile(path)
	}
	for _, e := range entries {
		p.parseFile(filepath.Join(path, e.Name()))
	}
}

// logrotateWord matches a word in quotes, a brace, or any other word. An equal sign may follow a directive.
var logrotateWord = regexp.MustCompile(`"[^"]*"|'[^']*'|[{}]|[^\s{}=]+`)

func (p *logrotateParser) parseFile(path string) {
	fi, err := os.Stat(path)
	if err != nil || !fi.Mode().IsRegular() || p.visited[path] {
		return
	}
	p.visited[path] = true
	text, _ := os.ReadFile(path) // an unreadable file has no rules

	var rule logrotateRule
	oldDir := &p.globalOldDir // what an olddir directive sets
	isInScript := false
	for line := range strings.Lines(string(text)) {
		words := logrotateWord.FindAllString(line, -1)
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		if isInScript {
			isInScript = words[0] != "endscript"
			continue
		}

		for i := range words {
			words[i] = strings.Trim(words[i], `"'`)
		}
		switch directive := words[0]; {
		case slices.Contains([]string{"firstaction", "prerotate", "postrotate", "preremove", "lastaction"}, directive):
			isInScript = true
		case directive == "include" && len(words) > 1:
			p.include(words[1])
		case directive == "olddir" && len(words) > 1:
			*oldDir = words[1]
		case directive == "noolddir":
			*oldDir = ""
		case filepath.IsAbs(directive):
			rule.patterns = append(rule.patterns, words...) // a brace among them matches no log
		}

		if slices.Contains(words, "{") {
			rule.oldDir = p.globalOldDir
			oldDir = &rule.oldDir
		}
		if slices.Contains(words, "}") {
			p.rules = append(p.rules, rule)
			rule = logrotateRule{}
			oldDir = &p.globalOldDir
		}
	}
}
