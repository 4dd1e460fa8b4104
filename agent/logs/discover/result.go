package discover

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/logs/docker"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// Log describes one log to follow: a file, a container's log, or the journal of some units.
type Log struct {
	File      string // a path or glob pattern
	Container string
	Reason    string // human-readable reason for reading this log

	Units       []string
	ActiveUnits []string // the subset of Units that has records in the journal
	// Users lists the accounts that the units run as, if those are not the usual mail server accounts. Such units are
	// read through a separate journal input.
	Users []string

	Copies        []string // files to which syslog copies the journal's lines; see copiedJournal
	uncopiedUnits []string // the ActiveUnits whose lines are in none of them

	servers      []int    // the mail servers for which the log is selected, as indexes into daemons.All
	replaces     []string // the files that are not read, because this log receives their lines too
	mayBeMissing bool     // it is Exim's reject log
	isExclusive  bool     // the log's lines do not pass through syslog, so no other log receives them
}

// SkippedLog is a log that was found but will not be read.
type SkippedLog struct{ Name, Reason string }

// Result is the result of Logs.
type Result struct {
	Inputs   []Log // logs to follow; never empty
	Skipped  []SkippedLog
	Warnings []string // problems that the operator should fix

	directLogs []directLog
}

// Open returns an input for each discovered log.
func (r Result) Open(file tail.FileOptions, glob tail.GlobOptions, journalOpts journal.Options) (list []stream.Input) {
	for _, log := range r.Inputs {
		list = append(list, log.Open(file, glob, journalOpts))
	}
	return list
}

// NotReadBy returns the discovered logs that none of the inputs with the given IDs reads.
func (r Result) NotReadBy(ids []string) (list []Log) {
	for _, log := range r.Inputs {
		exists := log.Container != "" || len(log.ActiveUnits) > 0 || matchesAnyFile(log.File)
		if exists && !slices.ContainsFunc(ids, log.isReadBy) {
			list = append(list, log)
		}
	}
	return list
}

// SkippedBeside returns the skipped logs that are read neither by r.Inputs nor by the inputs with the given IDs. A file
// that has no lines of a mail server may still be read for a log format, or for lack of another log.
func (r Result) SkippedBeside(ids []string) (list []SkippedLog) {
	ids = slices.Clone(ids)
	for _, log := range r.Inputs {
		ids = append(ids, log.Name())
	}
	readsJournal := slices.ContainsFunc(ids, func(id string) bool { return strings.HasPrefix(id, "journal:") })

	for _, skipped := range r.Skipped {
		if skipped.Name == "journal" && readsJournal {
			skipped.Name = "other units in the journal"
		}
		if !slices.ContainsFunc(ids, Log{File: skipped.Name}.isReadBy) {
			list = append(list, skipped)
		}
	}
	return list
}

// DirectWriter returns the setting of the mail server that writes a file itself, or the zero value.
func (r Result) DirectWriter(path string) mtaconf.LogSetting {
	for _, direct := range r.directLogs {
		if (Log{File: path}).isReadBy(fileID(direct.path)) {
			return direct.LogSetting
		}
	}
	return mtaconf.LogSetting{}
}

// isReadBy reports whether the input with the given ID, such as "file:/var/log/mail.log" or "journal:postfix", reads at
// least part of the log.
func (l Log) isReadBy(id string) bool {
	kind, name, _ := strings.Cut(id, ":")
	switch kind {
	case "syslog", "stdin": // syslog and stdin may receive the lines of any log
		return true
	case "docker":
		return l.Container == name
	case "journal":
		return slices.ContainsFunc(l.ActiveUnits, func(unit string) bool {
			match, _ := filepath.Match(name, unit)
			return name == MailJournal || match || unit == name || unit == name+".service"
		})
	case "file":
		return slices.ContainsFunc(append([]string{l.File}, l.Copies...), func(file string) bool {
			match, _ := filepath.Match(name, file)
			isPart, _ := filepath.Match(file, name)
			return file != "" && (match || isPart || sameFile(name, file))
		})
	}
	return false
}

// Name returns the ID of the Input that would follow this log.
func (l Log) Name() string {
	return l.Open(tail.FileOptions{}, tail.GlobOptions{}, journal.Options{}).ID()
}

// Open returns an input that follows the log.
func (l Log) Open(file tail.FileOptions, glob tail.GlobOptions, journalOpts journal.Options) stream.Input {
	switch {
	case tail.IsGlob(l.File):
		glob.File = file
		return tail.NewGlob(l.File, glob)
	case l.File != "":
		return tail.NewFile(l.File, file)
	case l.Container != "":
		return docker.New(l.Container, docker.Options{File: file, Journal: journalOpts, Checkpoints: glob.Checkpoints})
	}

	if l.Users != nil {
		journalOpts.Users = l.Users
	} else {
		// Use a fixed name, so that the input ID does not change with the set of units.
		journalOpts.Name = cmp.Or(journalOpts.Name, MailJournal)
	}
	if len(l.Copies) > 0 {
		return newCopiedJournal(l, file, glob.Checkpoints, journalOpts)
	}
	return journal.New(l.Units, journalOpts)
}

// MailJournal is the name, in the config and in input IDs, for the journal of all mail server units.
const MailJournal = "mail"
