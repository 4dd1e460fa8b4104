package check

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/logs/discover"
	"github.com/mxshield/mxshield/agent/logs/inputs"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file says whether an unprivileged local user can add lines to a log, and so get any client blocked.

const (
	cannotForge = "local users cannot forge lines in this log"
	canForge    = "note: any local user can forge lines in this log "

	cannotGetBlocked = "lines that local users forge in this log cannot get a client blocked"

	useJournal = "; to prevent this, read the journal instead (`{journal: mail}` under logs), " +
		"or a file that the mail server writes itself"
	useDirectLog  = "; to prevent this, read a file that the mail server writes itself"
	readRejectLog = "; to prevent this, let Exim write its reject log (write_rejectlog) and read that too"
)

// These are the permissions of users who are neither a file's owner nor in its group.
const (
	othersWrite   fs.FileMode = 0o002
	othersExecute fs.FileMode = 0o001
)

// A forgeryCheck knows which programs write the logs of this host.
type forgeryCheck struct {
	found    discover.Result
	inputIDs []string // of the logs that the agent would read
}

func newForgeryCheck(logs config.Logs, found discover.Result) forgeryCheck {
	f := forgeryCheck{found: found}
	for _, log := range inputs.Configured(logs) {
		f.inputIDs = append(f.inputIDs, inputs.OpenInput(log, tail.FileOptions{}, journal.Options{}, nil, nil).ID())
	}
	if len(logs.Inputs) == 0 {
		for _, log := range found.Inputs {
			f.inputIDs = append(f.inputIDs, log.Name())
		}
	}
	return f
}

// describe returns a line for each way to forge a log, or one that says that there is none. It returns nothing for a
// container or standard input, whose writers are unknown.
func (f forgeryCheck) describe(ctx context.Context, log config.Log) []string {
	switch {
	case log.MTA == maillog.PHP:
		return []string{"websites write this log, but its lines cannot get a client blocked"}
	case log.Journal != "":
		return []string{cannotForge}
	case log.Network == "udp":
		return []string{canForge + "by sending them to the UDP port" + useJournal}
	case log.Syslog != "":
		return []string{canForge + "if a syslog daemon forwards the lines of all users to it" + useJournal}
	case log.File != "":
		return f.describeFiles(ctx, log.File)
	}
	return nil
}

// describeFiles is like describe, for the files that match a pattern.
func (f forgeryCheck) describeFiles(ctx context.Context, pattern string) (lines []string) {
	paths, _ := filepath.Glob(pattern)
	if len(paths) == 0 {
		paths = []string{pattern}
	}

	const maxFiles = 64
	for _, path := range paths[:min(len(paths), maxFiles)] {
		for _, line := range []string{describePermissions(path), f.describeWriter(ctx, path)} {
			if line != "" && !slices.Contains(lines, line) {
				lines = append(lines, line)
			}
		}
	}

	if len(lines) == 0 {
		return []string{cannotForge}
	}
	return lines
}

// describeWriter returns how a user can make the writer of a file log arbitrary lines, or "".
func (f forgeryCheck) describeWriter(ctx context.Context, path string) string {
	switch writer := f.found.DirectWriter(path); writer.Server {
	case maillog.Postfix:
		return describePostlog(writer.Postlog)
	case maillog.Exim:
		return f.describeExim(ctx, path)
	case maillog.Dovecot:
		return ""
	}

	if discover.IsSyslogFile(discover.Options{}, path) {
		remedy := useJournal
		if slices.ContainsFunc(f.found.Inputs, func(log discover.Log) bool { return log.File == path }) {
			remedy = useDirectLog // discovery has found that the journal cannot replace the file
		}
		return canForge + "through syslog (logger -p mail.info)" + remedy
	}
	return "note: the writer of this log is unknown; local users can forge lines if syslog writes it, " +
		"or if it is Exim's main log and the reject log is not read (see `mxshieldctl manual security`)"
}

// describePostlog covers maillog_file. Only the group postdrop can reach the socket of postlogd. Postfix 3.7 and later
// install postlog setgid to that group, but Debian's packages do not.
func describePostlog(postlog string) string {
	if !hasMode(postlog, fs.ModeSetgid|othersExecute) {
		return ""
	}
	return canForge + "with postlog, which is setgid; to prevent this, run `chmod g-s " + postlog +
		"` now and after each upgrade of Postfix, or unset maillog_file and read the journal"
}

// describeExim covers Exim's own files. With the arguments, Exim logs the caller's working directory to its main log,
// and does not escape line breaks in it. The parser takes the offences that may be in such a name from the reject log.
func (f forgeryCheck) describeExim(ctx context.Context, path string) string {
	name := filepath.Base(path)
	if strings.Contains(name, "reject") || strings.Contains(name, "panic") {
		return ""
	}

	logsArguments, isKnown := mtaconf.EximLogsArguments(ctx, mtaconf.DiscoverOptions{})
	condition := "because Exim's log_selector has +arguments or +all"
	if !isKnown {
		condition = "if Exim's log_selector has +arguments or +all"
	}

	switch {
	case isKnown && !logsArguments:
		return ""
	case discover.ReadsRejectLog(f.inputIDs, path):
		return cannotGetBlocked
	}
	return canForge + condition + readRejectLog
}

// describePermissions returns how any user can write or replace a file, or "".
func describePermissions(path string) string {
	path = resolveLinks(path)
	writable := ""
	if hasMode(path, othersWrite) {
		writable = path
	}

	// A directory can hide what is below it, or let users replace it. The sticky bit protects existing entries.
	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		dir := filepath.Dir(path)
		_, err := os.Stat(path)
		isProtected := err == nil && hasMode(dir, fs.ModeSticky)
		switch {
		case !hasMode(dir, othersExecute):
			writable = ""
		case hasMode(dir, othersWrite) && !isProtected:
			writable = dir
		}
	}

	if writable == "" {
		return ""
	}
	return canForge + "because " + writable + " is world-writable; " +
		"to prevent this, remove that permission or move the log"
}

// hasMode reports whether a file exists and has all of the mode bits.
func hasMode(path string, bits fs.FileMode) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode()&bits == bits
}

// resolveLinks returns path without symbolic links, if it exists.
func resolveLinks(path string) string {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	return filepath.Clean(path)
}
