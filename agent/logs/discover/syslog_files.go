package discover

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/timetext"
	"github.com/mxshield/mxshield/agent/logs/daemons"
)

// syslogFiles lists the mail log files in the syslog configs of Debian, Ubuntu, RHEL, Slackware, openSUSE,
// docker-mailserver, Zimbra, Cyrus and iRedMail. iRedMail has one file per Dovecot service. The most common file
// comes first.
//
// zimbra.log has the lines of Zimbra's Postfix. Its IMAP, POP3 and webmail logins are in mailbox.log, audit.log and
// nginx.log, for which there is no parser.
var syslogFiles = []string{
	"/var/log/mail.log", "/var/log/maillog", "/var/log/mail", "/var/log/mail/mail.log", "/var/log/mail.info",
	"/var/log/zimbra.log", "/var/log/imapd.log", "/var/log/dovecot.log", "/var/log/dovecot/dovecot.log",
	"/var/log/dovecot/imap.log", "/var/log/dovecot/pop3.log", "/var/log/dovecot/sieve.log",
	"/var/log/imap",
}

// catchAllFiles lists the files that receive the syslog lines of all programs. Alpine and small systems have no
// separate mail log.
var catchAllFiles = []string{"/var/log/messages", "/var/log/syslog"}

// These constants name the last argument of addSyslogFile.
const mailOnly, allPrograms = false, true

// addSyslogFile selects a syslog file if it has lines from a mail server whose log is not already read from another
// file. A catch-all file such as /var/log/messages is selected only for mail servers that appear in no other file.
func (d *discoverer) addSyslogFile(ctx context.Context, path string, inJournal journalState, catchAll bool) {
	fi, err := os.Stat(path)
	if err != nil || fi.IsDir() {
		return
	}
	isSelected := d.indexOfFile(path) >= 0
	if isSelected || d.isStale(path) {
		return
	}

	sample := sampleLog(path)
	if sample.err != nil {
		if !catchAll {
			d.skipLog(path, "%s", hint.Text(sample.err))
		}
		return
	}

	// Sort the servers in the file into those to read from it, those that are read from another file, and those that
	// have moved to the journal. One server of the first kind is enough to select the file.
	var selected, duplicates []int
	var moved []string
	for _, server := range slices.Sorted(maps.Keys(sample.lastMessages)) {
		name := daemons.All[server].Name
		switch {
		case d.fileByDaemon[server] != "" && (catchAll || d.isReadElsewhere(sample, server)):
			duplicates = append(duplicates, server)
		case d.journalIsNewer(ctx, sample, inJournal, server):
			moved = append(moved, name)
		default:
			selected = append(selected, server)
			if d.fileByDaemon[server] == "" {
				d.fileByDaemon[server] = path
			}
		}
	}

	age := time.Since(sample.mtime)
	switch {
	case len(selected) > 0:
		d.selectSyslogFile(sample, selected, age)
	case len(moved) > 0:
		d.skipLog(path, "last written %s ago; newer lines from %s are in the journal",
			timetext.Truncate(age), hint.JoinWithAnd(moved))
	case len(duplicates) > 0:
		d.skipDuplicate(path, "", duplicates...)
	case !catchAll:
		d.skipLog(path, "contains no mail server lines")
	}
}

// selectSyslogFile selects a syslog file that has lines from the given mail servers, and was last written age ago.
func (d *discoverer) selectSyslogFile(sample *logSample, servers []int, age time.Duration) {
	var names []string
	for _, server := range servers {
		names = append(names, daemons.All[server].Name)
	}

	d.samples = append(d.samples, sample)
	reason := "syslog file with lines from " + hint.JoinWithAnd(names)
	d.Inputs = append(d.Inputs, Log{File: sample.path, Reason: reason, servers: servers})

	if age > 7*24*time.Hour {
		const format = "%s was last written %s ago; if the mail server now logs elsewhere, set `logs` in the config"
		d.Warnings = append(d.Warnings, fmt.Sprintf(format, sample.path, timetext.Truncate(age)))
	}
}

// isReadElsewhere reports whether the mail server's lines in the sample, or newer ones, are in a log file that has
// already been selected.
func (d *discoverer) isReadElsewhere(sample *logSample, server int) bool {
	i := slices.IndexFunc(d.samples, func(other *logSample) bool { return other.path == d.fileByDaemon[server] })
	if i < 0 {
		return true // the server writes its own file, so its syslog lines are older
	}
	other := d.samples[i]
	isCopy := other.sharesLines(sample, server) || sample.sharesLines(other, server)
	return isCopy || other.mtime.Sub(sample.mtime) > staleAfter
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
