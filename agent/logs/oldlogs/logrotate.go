package oldlogs

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// This file reads from logrotate's config where it puts the rotated files of each log, and how it names them; see
// logrotate(8).
//
//	olddir archive               # applies to all later rules
//	include /etc/logrotate.d
//
//	/var/log/mail.log /var/log/exim4/*log {
//	    olddir /srv/logs
//	    dateformat -%Y%m%d.log
//	}
//
// It also reads the files that logrotate skips, such as rsyslog.dpkg-old. Their olddir may still have rotated files.

// A logrotateRule is the part of logrotate's config that applies to some logs.
type logrotateRule struct {
	patterns []string
	logrotateSettings
}

// logrotateSettings has the arguments of some directives. Each is empty if the directive is absent.
type logrotateSettings struct {
	oldDir       string // absolute, or relative to the log's directory
	dateFormat   string
	extension    string
	addExtension string
}

func (r logrotateRule) matches(log string) bool {
	return slices.ContainsFunc(r.patterns, func(pattern string) bool {
		matches, _ := filepath.Match(pattern, log) // an invalid pattern matches nothing
		return matches
	})
}

// rotatedLocations returns where the rule puts the rotated files of the log at l. It includes the namings with a number
// and with a date, because older files may be from before a change of dateext.
func (r logrotateRule) rotatedLocations(l Location) []Location {
	if filepath.IsAbs(r.oldDir) {
		l.Dir = filepath.Clean(r.oldDir)
	} else {
		l.Dir = filepath.Join(l.Dir, r.oldDir)
	}

	// Split the name where logrotate inserts the number or the date.
	stem := strings.TrimSuffix(l.Base, r.addExtension)
	ext := r.addExtension
	if r.extension != "" && strings.HasSuffix(stem, r.extension) {
		stem = strings.TrimSuffix(stem, r.extension)
		ext = r.extension
	}

	date := exampleDate.Replace(cmp.Or(r.dateFormat, "-%Y%m%d"))
	return []Location{l, l.WithNamingOf(stem + ".1" + ext), l.WithNamingOf(stem + date + ext)}
}

// exampleDate replaces the specifiers that logrotate allows in dateformat.
var exampleDate = strings.NewReplacer(
	"%Y", "2026", "%m", "01", "%d", "31", "%H", "12", "%M", "00", "%S", "00", "%V", "05", "%s", "1769860800",
)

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
	rules   []logrotateRule
	global  logrotateSettings
	visited map[string]bool // paths that have been included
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
	settings := &p.global // what a directive sets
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
			settings.oldDir = words[1]
		case directive == "noolddir":
			settings.oldDir = ""
		case directive == "dateformat" && len(words) > 1:
			settings.dateFormat = words[1]
		case directive == "extension" && len(words) > 1:
			settings.extension = words[1]
		case directive == "addextension" && len(words) > 1:
			settings.addExtension = words[1]
		case filepath.IsAbs(directive):
			rule.patterns = append(rule.patterns, words...) // a brace among them matches no log
		}

		if slices.Contains(words, "{") {
			rule.logrotateSettings = p.global
			settings = &rule.logrotateSettings
		}
		if slices.Contains(words, "}") {
			p.rules = append(p.rules, rule)
			rule = logrotateRule{}
			settings = &p.global
		}
	}
}
