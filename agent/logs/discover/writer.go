package discover

import (
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/logs/daemons"
)

// DirectWriter returns the index in daemons.All of the mail server that writes a file itself, or daemons.None.
func (r Result) DirectWriter(path string) int {
	for _, direct := range r.directLogs {
		if (Log{File: path}).isReadBy(fileID(direct.path)) {
			return direct.daemon
		}
	}
	return daemons.None
}

// IsSyslogFile reports whether a file is one of syslog's usual ones, or is named in its configuration.
func IsSyslogFile(opts Options, path string) bool {
	config, _ := readConfig(&opts, append([]string{rsyslogConfig}, syslogNGConfigs...)...)
	words := strings.FieldsFunc(config, func(r rune) bool { return strings.ContainsRune(" \t\n\";", r) })

	return slices.ContainsFunc(slices.Concat(syslogFiles, catchAllFiles, words), func(word string) bool {
		name := strings.TrimPrefix(word, "-")
		return strings.HasPrefix(name, "/") && sameFile(opts.underRoot(name), path)
	})
}
