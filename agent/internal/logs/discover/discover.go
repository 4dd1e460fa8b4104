// Package discover finds the logs of the installed mail servers in files, the journal and containers. Logs searches
// once. Auto is an input that repeats the search and follows what it finds.
package discover

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/timetext"
	"github.com/mxshield/mxshield/agent/internal/logs/daemons"
	"github.com/mxshield/mxshield/agent/internal/logs/docker"
	"github.com/mxshield/mxshield/agent/internal/logs/journal"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// Options specifies where to search for logs. Zero values select the defaults, which tests override.
type Options struct {
	Root       string   // prefix for every default path; default: none
	Postconf   string   // name or path of postconf; default "postconf"
	Doveconf   string   // name or path of doveconf; default "doveconf"
	Exim       []string // names or paths of Exim; default exim4, exim
	Journalctl []string // command line that runs journalctl; default {"journalctl"}
	Files      []string // syslog files for mail, most common first; default syslogFiles
	Now        func() time.Time
	OtherLogs  []Log // logs of programs other than the known mail servers; used if they exist
}

// syslogFiles lists the mail log files in the syslog configs of Debian, Ubuntu, RHEL, Slackware, openSUSE,
// docker-mailserver, Zimbra, Cyrus and iRedMail. iRedMail has one file per Dovecot service.
var syslogFiles = []string{"/var/log/mail.log", "/var/log/maillog", "/var/log/mail", "/var/log/mail/mail.log", "/var/log/mail.info", "/var/log/zimbra.log", "/var/log/imapd.log",
	"/var/log/dovecot.log", "/var/log/dovecot/dovecot.log", "/var/log/dovecot/imap.log", "/var/log/dovecot/pop3.log", "/var/log/dovecot/sieve.log"}

// catchAllFiles lists the files that receive the syslog lines of all programs. Alpine and small systems have no
// separate mail log.
var catchAllFiles = []string{"/var/log/messages", "/var/log/syslog"}

func (o *Options) setDefaults() {
	o.Postconf = cmp.Or(o.Postconf, "postconf")
	o.Doveconf = cmp.Or(o.Doveconf, "doveconf")
	if o.Exim == nil {
		o.Exim = []string{"exim4", "exim"}
	}
	if len(o.Journalctl) == 0 {
		o.Journalctl = []string{"journalctl"}
	}
	if len(o.Files) == 0 {
		for _, p := range syslogFiles {
			o.Files = append(o.Files, o.underRoot(p))
		}
	}
	if o.Now == nil {
		o.Now = time.Now
	}
}

func (o *Options) underRoot(path string) string { return filepath.Join(o.Root, path) }

// Log describes one log to follow: a file, a container's log, or the journal of some units.
type Log struct {
	File      string // a path or glob pattern
	Container string
	Units     []string
	// Users lists the accounts that the units run as, if those are not the usual mail server accounts. Such units are
	// read through a separate journal input.
	Users       []string
	ActiveUnits []string // the subset of Units that has records in the journal
	Reason      string   // human-readable reason for reading this log
}

// SkippedLog is a log that was found but will not be read.
type SkippedLog struct{ Name, Reason string }

// Result is the result of Logs.
type Result struct {
	Inputs   []Log // logs to follow; never empty
	Skipped  []SkippedLog
	Notes    []string // informational messages for the operator
	Warnings []string // problems that the operator should fix
}

// Open returns an input for each discovered log.
func (d Result) Open(fo tail.FileOptions, g tail.GlobOptions, jo journal.Options) (list []stream.Input) {
	for _, f := range d.Inputs {
		list = append(list, f.Open(fo, g, jo))
	}
	return list
}

// NotReadBy returns the discovered logs that none of the inputs with the given IDs reads.
func (d Result) NotReadBy(ids []string) (list []Log) {
	for _, f := range d.Inputs {
		if !slices.ContainsFunc(ids, f.isReadBy) && (f.Container != "" || len(f.ActiveUnits) > 0 || matchesAnyFile(f.File)) {
			list = append(list, f)
		}
	}
	return list
}

// isReadBy reports whether the input with the given ID reads at least part of the log.
func (f Log) isReadBy(id string) bool {
	kind, what, _ := strings.Cut(id, ":")
	switch kind {
	case "syslog", "stdin": // syslog and stdin may receive the lines of any log
		return true
	case "docker":
		return f.Container == what
	case "journal":
		return len(f.ActiveUnits) > 0 && (what == MailJournal || slices.ContainsFunc(f.ActiveUnits, func(u string) bool {
			ok, _ := filepath.Match(what, u)
			return ok || u == what || u == what+".service"
		}))
	case "file":
		match, _ := filepath.Match(what, f.File)
		return f.File != "" && (match || sameFile(what, f.File))
	}
	return false
}

func (f *Log) fileUnderRoot(opts *Options) string {
	if f.File == "" {
		return ""
	}
	return opts.underRoot(f.File)
}

// Name returns the ID of the Input that would follow this log.
func (f Log) Name() string {
	return f.Open(tail.FileOptions{}, tail.GlobOptions{}, journal.Options{}).ID()
}

// Open returns an input that follows the log.
func (f Log) Open(fo tail.FileOptions, g tail.GlobOptions, jo journal.Options) stream.Input {
	switch {
	case tail.IsGlob(f.File):
		g.File = fo
		return tail.NewGlob(f.File, g)
	case f.File != "":
		return tail.NewFile(f.File, fo)
	case f.Container != "":
		return docker.New(f.Container, docker.Options{File: fo, Journal: jo, Checkpoints: g.Checkpoints})
	}
	if f.Users != nil {
		jo.Users = f.Users
		return journal.New(f.Units, jo)
	}
	jo.Name = cmp.Or(jo.Name, MailJournal) // use a fixed name, so that the input ID does not change with the set of units
	return journal.New(f.Units, jo)
}

// MailJournal is the name, in the config and in input IDs, for the journal of all mail server units.
const MailJournal = "mail"

const forgeableLogNote = "any local user can forge lines in %s through syslog (logger -t postfix/smtpd); to prevent this for Postfix, set maillog_file in main.cf"

// staleAfter is how long a log file must go unmodified before discovery prefers the journal, provided that the journal
// has records of the same mail server.
const staleAfter = 24 * time.Hour

// Logs finds the logs of all mail servers on this host. Each mail server is read from one source. In order of
// preference, that is the file it writes directly, the file that syslog writes, or the journal. The journal is also
// chosen if it still receives records and the file is no longer written.
//
// Logs runs postconf, doveconf, exim and journalctl, each for at most 5 s. It fails only if ctx is done.
func Logs(ctx context.Context, opts Options) (Result, error) {
	opts.setDefaults()
	s := &discoverer{opts: &opts, fileByDaemon: map[int]string{}}
	var own []directLog
	own, s.Warnings = findDirectLogs(ctx, &opts)
	for _, l := range own {
		s.addDirectLog(l, false)
	}
	j := journalUnits(ctx, opts.Journalctl, opts.underRoot("/run/systemd/journal"))
	if j.err != nil {
		s.Warnings = append(s.Warnings, fmt.Sprintf("cannot list the units in the journal: %v", j.err))
	}
	for _, path := range opts.Files {
		s.addSyslogFile(ctx, path, j, false)
	}
	for _, path := range catchAllFiles {
		s.addSyslogFile(ctx, opts.underRoot(path), j, true)
	}
	s.resolveStaleLogs(j)
	s.addContainers()
	s.addJournal(j)
	for _, f := range opts.OtherLogs {
		if f.File != "" && matchesAnyFile(opts.underRoot(f.File)) || f.File == "" && slices.ContainsFunc(j.otherUnits, func(u string) bool { return slices.Contains(f.Units, u) }) {
			f.File = f.fileUnderRoot(&opts)
			f.ActiveUnits = f.Units
			s.Inputs = append(s.Inputs, f)
		}
	}
	if len(s.Inputs) == 0 {
		s.Inputs = []Log{{File: opts.Files[0], Reason: "no mail log or systemd journal found; waiting for this file to be created"}}
	}
	return s.Result, ctx.Err()
}

// discoverer holds the state of one call of Logs.
type discoverer struct {
	Result
	opts         *Options
	fileByDaemon map[int]string // file chosen for each mail server, by index into daemons
	samples      []*logSample   // samples of the chosen syslog files
	staleLogs    []directLog    // files at default paths that have not been written for a long time
}

func (s *discoverer) skipLog(what, why string, a ...any) {
	s.Skipped = append(s.Skipped, SkippedLog{what, fmt.Sprintf(why, a...)})
}

// addDirectLog selects a log file that a mail server writes directly, without syslog. If the file is at a default path
// and has not been written for a long time, the server may have switched to syslog, so the file is only added to
// staleLogs. If no other log turns up, resolveStaleLogs calls addDirectLog again with lastResort set.
func (s *discoverer) addDirectLog(l directLog, lastResort bool) {
	why := "written directly by " + daemons.All[l.daemon].Name
	empty := false // if the file is empty, the server's lines may be in another file
	if l.setting != "" {
		why += " (" + l.setting + ")"
	} else if fi, err := os.Stat(l.path); err == nil {
		if !lastResort && s.opts.Now().Sub(fi.ModTime()) > staleAfter {
			s.staleLogs = append(s.staleLogs, l)
			return
		}
		empty = fi.Size() == 0
	}
	// Two mail servers may share one file.
	if i := slices.IndexFunc(s.Inputs, func(f Log) bool { return sameFile(f.File, l.path) }); i >= 0 {
		s.Inputs[i].Reason += ", and " + why
	} else {
		s.Inputs = append(s.Inputs, Log{File: l.path, Reason: why})
	}
	if s.fileByDaemon[l.daemon] == "" && !empty {
		s.fileByDaemon[l.daemon] = l.path
	}
}

// resolveStaleLogs decides on the log files that have not been written for a long time. It selects such a file only if
// its mail server has no other log.
func (s *discoverer) resolveStaleLogs(j journalState) {
	for _, l := range s.staleLogs {
		switch at := s.fileByDaemon[l.daemon]; {
		case at != "" && !slices.ContainsFunc(s.staleLogs, func(o directLog) bool { return o.path == at }):
			s.skipLog(l.path, "not written recently; %s is read from %s", daemons.All[l.daemon].Name, at)
		case at == "" && len(j.units[l.daemon]) > 0:
			s.skipLog(l.path, "not written recently; %s logs to the journal", daemons.All[l.daemon].Name)
		default:
			s.addDirectLog(l, true)
		}
	}
}

// addSyslogFile selects a syslog file if it has lines from a mail server whose log is not already read from another
// file. A catch-all file such as /var/log/messages is selected only for mail servers that appear in no other file.
func (s *discoverer) addSyslogFile(ctx context.Context, path string, j journalState, catchAll bool) {
	fi, err := os.Stat(path)
	if err != nil || fi.IsDir() || slices.ContainsFunc(s.Inputs, func(f Log) bool { return sameFile(f.File, path) }) ||
		slices.ContainsFunc(s.staleLogs, func(l directLog) bool { return l.path == path }) {
		return
	}
	p := sampleLog(path)
	if p.err != nil {
		if !catchAll {
			s.skipLog(path, "%s", hint.Text(p.err))
		}
		return
	}
	var selected, twice, moved []string
	for _, server := range p.serverIndexes() {
		name := daemons.All[server].Name
		switch {
		case s.fileByDaemon[server] != "" && (catchAll || s.isReadElsewhere(p, server)):
			twice = append(twice, name+" is already read from "+s.fileByDaemon[server])
		case s.journalIsNewer(ctx, p, j, server):
			moved = append(moved, name)
		default:
			selected = append(selected, name)
			if s.fileByDaemon[server] == "" {
				s.fileByDaemon[server] = path
			}
		}
	}
	age := s.opts.Now().Sub(p.mtime)
	switch {
	case len(selected) > 0:
		s.samples = append(s.samples, p)
		s.Inputs = append(s.Inputs, Log{File: path, Reason: "syslog file with lines from " + hint.JoinWithAnd(selected)})
		if slices.Contains(selected, daemons.All[daemons.Postfix].Name) {
			s.Notes = append(s.Notes, fmt.Sprintf(forgeableLogNote, path))
		}
		if age > 7*24*time.Hour {
			s.Warnings = append(s.Warnings, fmt.Sprintf("%s was last written %s ago; if the mail server now logs elsewhere, set `logs` in the config", path, timetext.Truncate(age)))
		}
	case len(moved) > 0:
		s.skipLog(path, "last written %s ago; newer lines from %s are in the journal", timetext.Truncate(age), hint.JoinWithAnd(moved))
	case len(twice) > 0:
		s.skipLog(path, "%s", strings.Join(twice, ", "))
	case !catchAll:
		s.skipLog(path, "contains no mail server lines")
	}
}

// isReadElsewhere reports whether the mail server's lines in the sample p, or newer ones, are in a log file that has
// already been selected.
func (s *discoverer) isReadElsewhere(p *logSample, server int) bool {
	i := slices.IndexFunc(s.samples, func(o *logSample) bool { return o.path == s.fileByDaemon[server] })
	if i < 0 {
		return true // the server writes its own file, so its syslog lines are older
	}
	o := s.samples[i]
	return o.sharesLines(p, server) || p.sharesLines(o, server) || o.mtime.Sub(p.mtime) > staleAfter
}

// journalIsNewer reports whether a mail server has stopped logging to a file and now logs to the journal. This happens
// when a distribution upgrade removes the syslog daemon.
func (s *discoverer) journalIsNewer(ctx context.Context, p *logSample, j journalState, server int) bool {
	if len(j.units[server]) == 0 {
		return false
	}
	age := s.opts.Now().Sub(p.mtime)
	if age < 10*time.Minute { // the file was written too recently to conclude that it is no longer used
		return false
	}
	last, ok := lastRecordTime(ctx, s.opts.Journalctl, daemons.All[server].Units)
	if !ok {
		return age > staleAfter
	}
	return last.Sub(p.mtime) > 10*time.Minute
}

// addJournal selects the units of the mail servers that are not read from a file. A server that has not logged anything
// yet is expected to log to the syslog mail file if there is one, and to the journal otherwise.
func (s *discoverer) addJournal(j journalState) {
	if !j.exists {
		return
	}
	var wrote, twice []string
	units := daemons.SelectUnits(func(server int) bool {
		if at := s.fileByDaemon[server]; at != "" {
			if len(j.units[server]) > 0 {
				twice = append(twice, daemons.All[server].Name+" is already read from "+at)
			}
			return false
		}
		wrote = append(wrote, j.units[server]...)
		return len(j.units[server]) > 0 || len(s.samples) == 0
	})
	if len(twice) > 0 {
		s.skipLog("journal", "%s", strings.Join(twice, ", "))
	}
	switch {
	case len(units) == 0:
	case len(wrote) == 0:
		s.Inputs = append(s.Inputs, Log{Units: units, Reason: "no mail server has logged to the journal yet"})
	default:
		s.Inputs = append(s.Inputs, Log{Units: units, ActiveUnits: wrote, Reason: "contains lines from " + hint.JoinWithAnd(wrote)})
	}
}

// formatPorts formats a list as "port 25" or "ports 25 and 587".
func formatPorts(ports []string) string {
	if len(ports) == 1 {
		return "port " + ports[0]
	}
	return "ports " + hint.JoinWithAnd(ports)
}
