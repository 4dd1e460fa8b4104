package discover

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/logs/journal"
)

// This file decides whether the journal has all the lines of syslog's mail files. It goes by the configuration and not
// by the files, because any local user can write to those.

const rsyslogConfig = "/etc/rsyslog.conf"

var syslogNGConfigs = []string{"/etc/syslog-ng/syslog-ng.conf", "/etc/syslog-ng/conf.d/*.conf"}

// needsSyslogFiles returns why the journal cannot replace the syslog files, or "" if it can. hasOwnLog is set if an MTA
// writes its own log. That explains why the journal has no unit, unless another server receives the mail.
func needsSyslogFiles(opts *Options, inJournal journalState, hasOwnLog bool) string {
	rsyslog, isComplete := readConfig(opts, rsyslogConfig)
	syslogNG, _ := readConfig(opts, syslogNGConfigs...)

	switch {
	case inJournal.err != nil || journal.UnreadableFile(journal.Dirs) != "":
		return "the journal cannot be read"
	case opts.NeedsSyslog:
		return "a custom log format needs it"
	case !isComplete:
		return "rsyslog's configuration cannot be read"
	case hasOtherMailInput(opts, rsyslog) || syslogNGInput.MatchString(syslogNG):
		return "syslog also receives lines that the journal lacks"
	case len(inJournal.units) == 0 && (!hasOwnLog || mayHaveOtherServer(opts)): // its user may not be trusted
		return "the journal has no unit of a mail server"
	case !imjournalModule.MatchString(rsyslog) && !storesSyslog(opts):
		return "the mail server does not log through journald"
	}
	return ""
}

var (
	comment = regexp.MustCompile(`(?m)(^|\s)#.*$|^\s*/\*(?s:.*?)\*/`)
	include = regexp.MustCompile(`(?i)(?:\$IncludeConfig\s+|\binclude\s*\([^)]*?file\s*=\s*")([^\s"]+)`)

	imjournalModule = regexp.MustCompile(`(?i)(load\s*=\s*"|\$ModLoad\s+)imjournal`)
	rsyslogInput    = regexp.MustCompile(
		`(?i)\binput\s*\([^)]*\)|\$(\w+serverrun|addunixlistensocket|inputfilefacility)\s+\S+`)
	boundRuleset = regexp.MustCompile(`ruleset\s*=\s*"([^"]+)"`)
	mailFacility = regexp.MustCompile(`facility[\s="]+(mail|2)\b`)

	syslogNGInput = regexp.MustCompile(`\bsource\s*\w*\s*\{[^}]*\b(udp6?|tcp6?|network|syslog|network-drivers)\s*\(`)
	journaldLimit = regexp.MustCompile(`(?m)^\s*(Storage|MaxLevelStore)\s*=\s*(\w+)`)
)

// readConfig returns the text of the files that match the patterns and of those that they include, without comments.
// It reports whether all of them could be read.
func readConfig(opts *Options, patterns ...string) (text string, isComplete bool) {
	isComplete = true
	for i := 0; i < len(patterns); i++ {
		pattern := patterns[i]
		if strings.HasSuffix(pattern, "/") {
			pattern += "*"
		}

		paths, _ := filepath.Glob(opts.underRoot(pattern))
		for _, path := range paths {
			data, err := os.ReadFile(path)
			isComplete = isComplete && !os.IsPermission(err)
			content := comment.ReplaceAllString(string(data), "")
			text += content + "\n"

			for _, match := range include.FindAllStringSubmatch(content, -1) {
				if !slices.Contains(patterns, match[1]) {
					patterns = append(patterns, match[1])
				}
			}
		}
	}
	return text, isComplete
}

// hasOtherMailInput reports whether an rsyslog configuration brings the mail files lines from elsewhere than journald.
func hasOtherMailInput(opts *Options, config string) bool {
	inputs := rsyslogInput.FindAllString(config, -1)
	inputs = slices.DeleteFunc(inputs, func(input string) bool { return isChrootSocket(opts, input) })

	config = strings.ToLower(config)
	return slices.ContainsFunc(inputs, func(input string) bool {
		input = strings.ToLower(input)
		if match := boundRuleset.FindStringSubmatch(input); match != nil && !mayWriteMailFile(config, match[1]) {
			return false
		}
		if strings.Contains(input, `"imfile"`) || strings.HasPrefix(input, "$inputfile") {
			return mailFacility.MatchString(input)
		}
		return !strings.Contains(input, `"imjournal"`)
	})
}

// mayWriteMailFile reports whether an rsyslog ruleset names one of syslogFiles or calls another ruleset. That is
// assumed if its definition is not found.
func mayWriteMailFile(config, ruleset string) bool {
	header := regexp.MustCompile(`ruleset\s*\([^)]*name\s*=\s*"` + regexp.QuoteMeta(ruleset) + `"[^{]*\{`)
	position := header.FindStringIndex(config)
	if position == nil {
		return true
	}

	body := config[position[1]:]
	depth := 1
	end := strings.IndexFunc(body, func(r rune) bool {
		switch r {
		case '{':
			depth++
		case '}':
			depth--
		}
		return depth == 0
	})

	isNamed := func(word string) bool { return strings.Contains(body[:end], word) }
	return end < 0 || isNamed("call ") || slices.ContainsFunc(syslogFiles, isNamed)
}

// storesSyslog reports whether journald receives the messages for syslog, and stores those of the level info.
func storesSyslog(opts *Options) bool {
	socket := opts.underRoot("/dev/log")
	journaldSocket := opts.underRoot("/run/systemd/journal/dev-log")
	if matchesAnyFile(socket) && matchesAnyFile(journaldSocket) && !sameFile(socket, journaldSocket) {
		return false
	}

	config, _ := readConfig(opts, journaldConfigs(opts)...)
	settings := map[string]string{}
	for _, match := range journaldLimit.FindAllStringSubmatch(config, -1) {
		settings[match[1]] = match[2]
	}
	storesInfo := slices.Contains([]string{"", "info", "debug", "6", "7"}, settings["MaxLevelStore"])
	return storesInfo && settings["Storage"] != "none"
}

// journaldConfigs returns journald's configuration files in the order in which it reads them. A file replaces those of
// the same name in the directories of lower priority; see journald.conf(5).
func journaldConfigs(opts *Options) (paths []string) {
	pathByName := map[string]string{}
	for _, prefix := range []string{"/lib", "/usr/lib", "/usr/local/lib", "/run", "/etc"} {
		root := opts.underRoot(prefix)
		dropIns, _ := filepath.Glob(root + "/systemd/journald.conf.d/*.conf")
		main, _ := filepath.Glob(root + "/systemd/journald.conf")
		for _, path := range append(main, dropIns...) {
			name := strings.TrimPrefix(path, root)
			pathByName[name] = prefix + name
		}
	}

	for _, name := range slices.Sorted(maps.Keys(pathByName)) {
		paths = append(paths, pathByName[name])
	}
	return paths
}
