package discover

import (
	"bytes"
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/daemons"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// This file finds the log files that Postfix, Exim and Dovecot write themselves. It takes them from each server's
// setting, and falls back on the paths that distributions use.

// A directLog is a file that a mail server writes directly, without syslog.
type directLog struct {
	mtaconf.LogSetting // of its server

	path      string
	daemon    int    // index into daemons.All
	isDefault bool   // the setting does not name the path
	mainLog   string // if this is Exim's reject log, the path of its main log
}

// findDirectLogs queries each mail server for its log files. If a server cannot be queried, the files at its default
// paths are used.
func findDirectLogs(ctx context.Context, opts *Options) (logs []directLog, warnings []string) {
	settings, errs := mtaconf.LogSettings(ctx, opts.DiscoverOptions)
	for _, err := range errs {
		warnings = append(warnings, err.Error())
	}

	add := func(log directLog) {
		if !slices.ContainsFunc(logs, func(l directLog) bool { return l.path == log.path }) {
			logs = append(logs, log)
		}
	}

	settingOf := map[int]mtaconf.LogSetting{}
	for _, setting := range settings {
		server := slices.IndexFunc(daemons.All, func(d daemons.Daemon) bool { return d.MTA == setting.Server })
		settingOf[server] = setting
		for _, path := range setting.Files {
			add(directLog{LogSetting: setting, path: filepath.Clean(path), daemon: server})
		}
	}

	// Try the default paths of the servers whose setting is unknown.
	for server, d := range daemons.All {
		setting := settingOf[server]
		for _, file := range d.Files {
			if !setting.IsKnown && isDirectLog(file, opts) && !slices.Contains(setting.OtherFiles, file) {
				add(directLog{LogSetting: setting, path: opts.underRoot(file), daemon: server, isDefault: true})
			}
		}
	}
	return withRejectLogs(logs), warnings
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

// isStale reports whether the log is at a default path and has not been written for a long time. Its server may then
// have switched to syslog. Exim's reject log is judged by its main log.
func (l directLog) isStale() bool {
	fi, err := os.Stat(cmp.Or(l.mainLog, l.path))
	return l.isDefault && err == nil && time.Since(fi.ModTime()) > staleAfter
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
	if direct.isDefault {
		fi, err := os.Stat(direct.path)
		isEmpty = err != nil || fi.Size() == 0
	} else {
		reason += " (" + direct.Name + ")"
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
			isExclusive:  !direct.IsCopiedToSyslog,
		})
	}
	if d.fileByDaemon[direct.daemon] == "" && !isEmpty && !direct.IsPartial {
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
