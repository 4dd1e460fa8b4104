package discover

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/logs/daemons"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// This file finds the log files that Postfix, Exim and Dovecot write themselves. It asks each server for its setting,
// and falls back on the server's config files and then on the paths that distributions use.

// A directLog is a file that a mail server writes directly, without syslog.
type directLog struct {
	path    string
	daemon  int    // index into daemons.All
	setting string // the setting that names the file; empty for a default path
	mainLog string // if this is Exim's reject log, the path of its main log

	isCopiedToSyslog bool // the server sends the same lines to syslog
	isPartial        bool // the server sends other lines to syslog
}

// findDirectLogs queries each mail server for its log files. If a server cannot be queried, the files at its default
// paths are used.
func findDirectLogs(ctx context.Context, opts *Options) (logs []directLog, warnings []string) {
	eximValue, eximIsKnown := eximLogPath(ctx, opts.Exim, opts.Root)
	dovecot := findDovecotLogging(ctx, opts)
	add := func(server int, setting string, paths ...string) {
		log := directLog{
			daemon:           server,
			setting:          setting,
			isCopiedToSyslog: server == daemons.Exim && eximSyslogPattern.MatchString(eximValue),
			isPartial:        server == daemons.Dovecot && dovecot.isKnown && dovecot.usesSyslog(),
		}
		for _, path := range paths {
			log.path = filepath.Clean(path)
			if !slices.ContainsFunc(logs, func(l directLog) bool { return l.path == log.path }) {
				logs = append(logs, log)
			}
		}
	}

	path, err := postfixLog(ctx, opts.Postconf)
	if err != nil {
		warnings = append(warnings, err.Error())
	} else if path != "" {
		add(daemons.Postfix, "maillog_file in Postfix's main.cf", path)
	}

	add(daemons.Exim, "log_file_path in the Exim config", parseEximLogPath(eximValue)...)
	add(daemons.Dovecot, "log_path in the Dovecot config", dovecot.files()...)

	// Try the default paths of the servers whose setting is unknown.
	hasKnownSetting := map[int]bool{daemons.Exim: eximIsKnown, daemons.Dovecot: dovecot.isKnown}
	for server, d := range daemons.All {
		if hasKnownSetting[server] {
			continue
		}
		for _, file := range d.Files {
			if isDirectLog(file, opts) && !slices.Contains(dovecot.sectionLogs, file) {
				add(server, "", opts.underRoot(file))
			}
		}
	}
	return withRejectLogs(ctx, opts, logs), warnings
}

// isDirectLog reports whether a mail server's default log path holds a file that the server writes itself. A few of
// these paths, such as /var/log/dovecot.log, are also used by syslog.
func isDirectLog(file string, opts *Options) bool {
	path := opts.underRoot(file)
	fi, err := os.Stat(path)
	if err != nil || !fi.Mode().IsRegular() {
		return false
	}
	return !slices.Contains(syslogFiles, file) || !isWrittenBySyslog(path)
}

// isWrittenBySyslog reports whether the last line of a Dovecot log was written by syslog rather than by Dovecot itself.
// The file name does not show this, because some hosts have syslog write Dovecot's lines to one of Dovecot's default
// log paths. Only syslog adds the prefix "HOST INSTANCE: ":
//
//	Jan 31 12:00:00 mx1 dovecot: imap-login: Login: ...    written by syslog
//	Jan 31 12:00:00 imap-login: Info: Login: ...           written by Dovecot
func isWrittenBySyslog(path string) bool {
	text := bytes.TrimSpace(sampleLog(path).text)
	lastLine := text[bytes.LastIndexByte(text, '\n')+1:]
	words := bytes.Fields(lastLine)

	// Only the first syslog tag counts, because a client may control the text after it.
	tagIndex := slices.IndexFunc(words, func(word []byte) bool { return word[len(word)-1] == ':' })
	return tagIndex > 0 && daemons.IsDovecotInstance(words[tagIndex], bytes.Join(words[tagIndex+1:], []byte(" ")))
}

// postfixLog returns the file that Postfix (3.4 or later) writes directly, or "" if Postfix logs to syslog or standard
// output.
func postfixLog(ctx context.Context, postconf string) (string, error) {
	value, err := privsep.Output(ctx, postconf, "-x", "-h", "maillog_file")
	value = strings.TrimSpace(value)
	switch {
	case mtaconf.IsNotInstalled(err):
		return "", nil
	case err != nil:
		return "", fmt.Errorf("cannot get the log file path from Postfix: %w", err)
	case value == "" || value == "/dev/stdout":
		return "", nil
	case !filepath.IsAbs(value) || strings.ContainsAny(value, "\r\n"):
		return "", fmt.Errorf("maillog_file in Postfix's main.cf is not an absolute path: %.100q", value)
	}
	return value, nil
}

// eximLogPathPattern matches the log_file_path setting in Exim's config.
var eximLogPathPattern = regexp.MustCompile(`(?m)^[ \t]*log_file_path[ \t]*=[ \t]*(.+)$`)

// eximSyslogPattern matches a value of log_file_path that has the item "syslog" beside another one.
var eximSyslogPattern = regexp.MustCompile(`^\s*syslog\s*:|:\s*syslog\s*(:|$)`)

// eximLogPath returns the value of Exim's log_file_path. If running Exim fails, for example because of the agent's
// systemd sandbox, its config file is read instead. ok is false if neither method yields a path.
func eximLogPath(ctx context.Context, programs []string, root string) (value string, ok bool) {
	for _, program := range programs {
		value, err := privsep.Output(ctx, program, "-bP", "log_file_path")
		if err != nil {
			continue
		}
		// The output has the form "log_file_path = /var/log/exim4/%slog".
		_, value, _ = strings.Cut(strings.TrimSpace(value), "=")
		if value == "" {
			break // Exim uses its compiled-in default path
		}
		return value, true
	}

	for _, path := range mtaconf.EximConfigs {
		text, err := os.ReadFile(filepath.Join(root, path))
		if err != nil {
			continue
		}
		if m := eximLogPathPattern.FindSubmatch(text); m != nil {
			value = string(m[1]) // a value without a path may be an Exim macro, which cannot be resolved here
			return value, len(parseEximLogPath(value)) > 0
		}
	}
	return "", false
}

// parseEximLogPath parses log_file_path, a list of paths and the word "syslog". In a path, %s stands for main, reject
// or panic, and %D and %M stand for the date (Exim specification, chapter 53). It returns the main logs. For example,
// /var/log/exim/%s-%D yields the pattern /var/log/exim/main-*.
func parseEximLogPath(value string) (logs []string) {
	for _, path := range strings.Split(value, ":") {
		path = strings.TrimSpace(path)
		if !filepath.IsAbs(path) || !strings.Contains(path, "%s") {
			continue
		}
		path = strings.NewReplacer("%D", "*", "%M", "*").Replace(path)
		logs = append(logs, strings.Replace(path, "%s", "main", 1))
	}
	return logs
}

// isStale reports whether the log is at a default path and has not been written for a long time. Its server may then
// have switched to syslog. Exim's reject log is judged by its main log.
func (l directLog) isStale() bool {
	fi, err := os.Stat(cmp.Or(l.mainLog, l.path))
	return l.setting == "" && err == nil && time.Since(fi.ModTime()) > staleAfter
}

// isOfRunningMTA reports whether Postfix or Exim has written the log recently. It may have been rotated since.
func (l directLog) isOfRunningMTA() bool {
	paths, _ := filepath.Glob(l.path + "*")
	return l.daemon != daemons.Dovecot && slices.ContainsFunc(paths, func(path string) bool {
		fi, err := os.Stat(path)
		return err == nil && time.Since(fi.ModTime()) < staleAfter
	})
}

// addDirectLog selects a log file that a mail server writes directly, without syslog.
func (d *discoverer) addDirectLog(direct directLog) {
	reason := "written directly by " + daemons.All[direct.daemon].Name
	isEmpty := false // if a file at a default path is empty, the server's lines may be in another file
	if direct.setting != "" {
		reason += " (" + direct.setting + ")"
	} else {
		fi, err := os.Stat(direct.path)
		isEmpty = err != nil || fi.Size() == 0
	}

	// Two mail servers may share one file.
	if i := d.indexOfFile(direct.path); i >= 0 {
		d.Inputs[i].Reason += ", and " + reason
		d.Inputs[i].servers = append(d.Inputs[i].servers, direct.daemon)
	} else {
		d.Inputs = append(d.Inputs, Log{
			File:         direct.path,
			Reason:       reason,
			servers:      []int{direct.daemon},
			mayBeMissing: direct.mainLog != "",
			isExclusive:  !direct.isCopiedToSyslog,
		})
	}
	if d.fileByDaemon[direct.daemon] == "" && !isEmpty && !direct.isPartial {
		d.fileByDaemon[direct.daemon] = direct.path
	}
}

// resolveStaleLogs decides on the log files that have not been written for a long time. It selects such a file only if
// its mail server has no other log.
func (d *discoverer) resolveStaleLogs(inJournal journalState) {
	for _, stale := range d.staleLogs {
		name := daemons.All[stale.daemon].Name
		chosen := d.fileByDaemon[stale.daemon]
		switch {
		case chosen != "" && !d.isStale(chosen):
			d.skipDuplicate(stale.path, "not written recently; ", stale.daemon)
		case chosen == "" && len(inJournal.units[stale.daemon]) > 0:
			d.skipLog(stale.path, "not written recently; %s logs to the journal", name)
		default:
			d.addDirectLog(stale)
		}
	}
}

// isStale reports whether the file at path is one of d.staleLogs.
func (d *discoverer) isStale(path string) bool {
	return slices.ContainsFunc(d.staleLogs, func(l directLog) bool { return l.path == path })
}
