package discover

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/logs/daemons"
)

// journalState describes which mail servers log to the journal.
type journalState struct {
	exists     bool             // the host has a journal
	units      map[int][]string // mail server units with records, by index into daemons.All
	otherUnits []string         // units of programs that are not mail servers
	err        error            // why the units of an existing journal could not be listed
}

// These constants limit the units that are recorded for a mail server.
const (
	maxUnitNameLen = 255
	maxUnits       = 64
)

// journalUnits queries the journal for the units that have written to it. socketDir is the directory of journald's
// sockets.
func journalUnits(ctx context.Context, journalctl []string, socketDir string) journalState {
	state := journalState{units: map[int][]string{}}
	if _, err := exec.LookPath(journalctl[0]); err != nil {
		return state // without journalctl, the journal cannot be read anyway
	}
	_, err := os.Stat(socketDir)
	state.exists = err == nil

	args := append(slices.Clone(journalctl), "--no-pager", "--field=_SYSTEMD_UNIT")
	list, err := privsep.Output(ctx, args[0], args[1:]...)
	if err != nil {
		if state.exists {
			state.err = err
		}
		return state
	}

	for unit := range strings.Lines(list) {
		unit = strings.TrimSpace(unit)
		if unit == "" {
			continue
		}

		state.exists = true // it has records, even if journald's sockets are not visible
		switch server := daemons.ForUnit(unit); {
		case server == daemons.None:
			state.otherUnits = append(state.otherUnits, unit)
		case len(unit) <= maxUnitNameLen && len(state.units[server]) < maxUnits:
			state.units[server] = append(state.units[server], unit)
		}
	}

	for _, list := range state.units {
		slices.Sort(list)
	}
	return state
}

// lastRecordTime returns when any of the units last wrote to the journal.
func lastRecordTime(ctx context.Context, journalctl, units []string) (at time.Time, ok bool) {
	args := append(slices.Clone(journalctl), "--no-pager", "--quiet", "--lines=1",
		"--output=json", "--output-fields=_UID")
	for _, u := range units {
		args = append(args, "--unit="+u)
	}

	out, err := privsep.Output(ctx, args[0], args[1:]...)
	if err != nil {
		return at, false
	}

	// The record has a field such as "__REALTIME_TIMESTAMP" : "1795316820774834", with or without the spaces.
	_, micros, _ := strings.Cut(strings.ReplaceAll(out, " ", ""), `"__REALTIME_TIMESTAMP":"`)
	micros, _, _ = strings.Cut(micros, `"`)
	n, err := strconv.ParseInt(micros, 10, 64)
	return time.UnixMicro(n), err == nil
}

// minJournalLead is how much newer than a log file the journal's last record must be before discovery concludes that
// the file is no longer written.
const minJournalLead = 10 * time.Minute

// journalIsNewer reports whether a mail server has stopped logging to a file and now logs to the journal. This happens
// when a distribution upgrade removes the syslog daemon.
func (d *discoverer) journalIsNewer(ctx context.Context, sample *logSample, inJournal journalState, server int) bool {
	if len(inJournal.units[server]) == 0 {
		return false
	}

	age := time.Since(sample.mtime)
	if age < minJournalLead { // the file was written too recently to conclude that it is no longer used
		return false
	}

	last, ok := lastRecordTime(ctx, d.opts.Journalctl, daemons.All[server].Units)
	if !ok {
		return age > staleAfter
	}
	return last.Sub(sample.mtime) > minJournalLead
}

// preferJournal replaces the selected syslog files with the journal, or says why they are needed.
func (d *discoverer) preferJournal(inJournal journalState) {
	if !inJournal.exists || len(d.samples) == 0 {
		return
	}

	reason := needsSyslogFiles(d.opts, inJournal, slices.ContainsFunc(d.directLogs, directLog.isOfRunningMTA))
	for _, sample := range d.samples {
		i := d.indexOfFile(sample.path)
		if reason != "" {
			d.Inputs[i].Reason += "; " + reason
			continue
		}

		d.journal.servers = append(d.journal.servers, d.Inputs[i].servers...)
		d.journal.replaces = append(d.journal.replaces, d.Inputs[i].replaces...)
		d.Inputs = slices.Delete(d.Inputs, i, i+1)
		d.copies = append(d.copies, sample.path)
		d.skipLog(sample.path, "a copy of the journal, used only for past lines")
	}
}

// addJournal selects the units of the mail servers that are not read from a file. A server that has not logged anything
// yet is expected to log to the syslog mail file if that is read, and to the journal otherwise.
func (d *discoverer) addJournal(inJournal journalState) {
	if !inJournal.exists {
		return
	}

	readsSyslogFile := len(d.samples) > len(d.copies)
	log := d.journal
	log.Copies = d.copies
	log.Reason = "no mail server has logged to the journal yet"

	var inFiles []int
	var duplicates []string
	for server, daemon := range daemons.All {
		active := inJournal.units[server]
		path := d.fileByDaemon[server]
		switch {
		case slices.Contains(d.copies, path):
			log.ActiveUnits = append(log.ActiveUnits, active...)
		case path == "" && (len(active) > 0 || !readsSyslogFile):
			log.ActiveUnits = append(log.ActiveUnits, active...)
			log.uncopiedUnits = append(log.uncopiedUnits, active...)
			if len(active) > 0 {
				log.servers = append(log.servers, server)
			}
		default:
			inFiles = append(inFiles, server)
			if len(active) > 0 {
				duplicates = append(duplicates, daemon.Name+" is already read from "+path)
			}
		}
	}

	if len(duplicates) > 0 {
		d.skipLog("journal", "%s", strings.Join(duplicates, ", "))
	}
	if len(inFiles) == len(daemons.All) {
		return
	}

	log.Units = daemons.Units(inFiles...)
	if len(log.ActiveUnits) > 0 {
		log.Reason = "contains lines from " + hint.JoinWithAnd(log.ActiveUnits)
	}
	d.Inputs = append(d.Inputs, log)
}

// warnAboutStalwart warns if Stalwart is the only mail server and has no log file. Its output in the journal is not
// safe to read: journald starts a new record at a NUL byte, which Stalwart does not escape in a client's text.
func (d *discoverer) warnAboutStalwart(inJournal journalState) {
	hasLines := func(log Log) bool { return log.File != "" || log.Container != "" || len(log.ActiveUnits) > 0 }
	if slices.Contains(inJournal.otherUnits, "stalwart.service") && !slices.ContainsFunc(d.Inputs, hasLines) {
		d.Warnings = append(d.Warnings, "Stalwart's output in the journal is not read; "+
			"make it log to a file in /var/log/stalwart, or add its log file to `logs`")
	}
}
