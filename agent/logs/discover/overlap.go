package discover

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/daemons"
)

// A syslog file that is selected for one mail server can also receive the lines of another, whose own log is selected
// too. This file deselects a log that has no lines of its own. If both are read, the parser ignores the copies.

// skipRepeatedSyslogFiles deselects each syslog file whose lines are also in a later one, such as /var/log/syslog.
func (d *discoverer) skipRepeatedSyslogFiles() {
	for _, sample := range slices.Clone(d.samples) {
		later := d.samples[slices.Index(d.samples, sample)+1:]
		if i := slices.IndexFunc(later, sample.isPartOf); i >= 0 {
			d.replace(sample.path, &d.Inputs[d.indexOfFile(later[i].path)])
			d.samples = slices.DeleteFunc(d.samples, func(s *logSample) bool { return s == sample })
		}
	}
}

// isPartOf reports whether another file receives the lines of all mail servers in s, and not only some levels. It
// compares the period that both samples cover.
func (s *logSample) isPartOf(other *logSample) bool {
	otherLines := other.lines()
	if len(otherLines) == 0 {
		return false
	}
	inOther := map[string]bool{}
	for _, l := range otherLines {
		inOther[l.message] = true
	}

	hasCommonLine := false
	for _, l := range s.lines() {
		switch {
		case l.server() == daemons.None:
		case inOther[l.message]:
			hasCommonLine = true
		case !l.time.Before(otherLines[0].time):
			return false
		}
	}
	return hasCommonLine
}

// skipEximFilesInSyslog deselects Exim's own files if a selected syslog file receives their lines.
func (d *discoverer) skipEximFilesInSyslog() {
	paths, lastWritten := d.eximFilesWithCopies()
	if len(paths) == 0 {
		return
	}

	for _, sample := range d.samples {
		// If Exim has been quiet since the start of the sample, the previous search still applies.
		lines := sample.lines()
		wasReplaced := slices.ContainsFunc(d.opts.followed, func(log Log) bool {
			return log.File == sample.path && slices.Contains(log.replaces, paths[0])
		})
		isUnchanged := wasReplaced && len(lines) > 0 && lastWritten.Before(lines[0].time)

		copies := slices.DeleteFunc(lines, func(l line) bool { return l.server() != daemons.Exim })
		if isUnchanged || len(copies) > 0 && lastWritten.Sub(endTime(copies)) <= maxCopyDelay {
			for _, path := range paths {
				d.replace(path, &d.Inputs[d.indexOfFile(sample.path)])
			}
			return
		}
	}
}

// skipEximFilesInJournal deselects Exim's own files if the journal has their lines in the mail facility, although
// syslog's files do not. A journal that replaces such files is read for that whole facility.
func (d *discoverer) skipEximFilesInJournal(ctx context.Context, inJournal journalState) {
	paths, lastWritten := d.eximFilesWithCopies()
	if len(paths) == 0 || len(d.copies) == 0 || len(inJournal.units[daemons.Exim]) == 0 {
		return
	}

	command := append(slices.Clone(d.opts.Journalctl), "SYSLOG_FACILITY=2")
	lastCopied, ok := lastRecordTime(ctx, command, inJournal.units[daemons.Exim])
	if !ok || lastWritten.Sub(lastCopied) > maxCopyDelay {
		return
	}
	for _, path := range paths {
		d.replace(path, &d.journal)
	}
}

// maxCopyDelay is how much older than the last line in Exim's files its last line in syslog may be. After that, syslog
// is taken to send Exim's lines elsewhere.
const maxCopyDelay = time.Minute

// eximFilesWithCopies returns the selected files whose lines Exim also sends to syslog, and the time of their last
// line.
func (d *discoverer) eximFilesWithCopies() (paths []string, lastWritten time.Time) {
	for _, direct := range d.directLogs {
		if !direct.IsCopiedToSyslog || d.indexOfFile(direct.path) < 0 {
			continue
		}
		paths = append(paths, direct.path)

		// A pattern stands for a date, so its last match is the newest file.
		if matches, _ := filepath.Glob(direct.path); len(matches) > 0 {
			if end := endTime(sampleLog(matches[len(matches)-1]).lines()); end.After(lastWritten) {
				lastWritten = end
			}
		}
	}
	return paths, lastWritten
}

// replace deselects a file, and has its mail servers read from another log.
func (d *discoverer) replace(path string, by *Log) {
	i := d.indexOfFile(path)
	by.servers = slices.Concat(by.servers, d.Inputs[i].servers)
	by.replaces = slices.Concat(by.replaces, d.Inputs[i].replaces, []string{path})
	for server, file := range d.fileByDaemon {
		if file == path {
			d.fileByDaemon[server] = by.File
		}
	}

	name := by.File
	if name == "" {
		name = "the journal"
	}
	d.skipLog(path, "%s has the same lines", name)
	d.Inputs = slices.Delete(d.Inputs, i, i+1)
}
