package discover

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// eximLineAged returns a line that Exim wrote to its own log age ago.
func eximLineAged(age time.Duration, text string) string {
	return time.Now().Add(-age).Format(time.DateTime) + " H=(pc) [192.0.2.7] " + text
}

// syslogLineAged returns a line that syslog wrote age ago.
func syslogLineAged(age time.Duration, tag, text string) string {
	return time.Now().Add(-age).Format(time.RFC3339) + " mx1 " + tag + ": " + text
}

func (h *mailHost) setEximLogPath(value string) {
	h.opts.Exim = []string{h.commandPrinting("log_file_path = " + strings.Replace(value, "ROOT", h.opts.Root, 1))}
}

func (h *mailHost) search() Result {
	h.t.Helper()
	found, err := Logs(h.t.Context(), h.opts)
	must(h.t, err)
	return found
}

// names returns the input IDs of the logs, as they appear on the simulated host.
func (h *mailHost) names(logs []Log) string {
	var names []string
	for _, log := range logs {
		names = append(names, strings.Replace(log.Name(), h.opts.Root, "", 1))
	}
	return strings.Join(names, " ")
}

// Dovecot has a syslog facility that only the catch-all file receives.
func TestRepeatedSyslogFileIsSkipped(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/var/log/mail.log", justNow, postfixLine)
	h.writeFile("/var/log/syslog", justNow, postfixLine, dovecotSyslogLine)
	h.wantDiscovered(selected("file:/var/log/syslog", anyReason), skipped("/var/log/mail.log", "has the same lines"))
}

// The catch-all file receives only Postfix's warnings.
func TestPartlyRepeatedSyslogFileIsKept(t *testing.T) {
	h := newMailHost(t)
	login := syslogLineAged(time.Hour, "dovecot", "imap-login: Login")
	connect := syslogLineAged(time.Minute, "postfix/smtpd[7]", "connect from unknown[192.0.2.7]")
	warning := syslogLineAged(time.Minute, "postfix/smtpd[7]", "warning: hostname does not resolve")
	h.writeFile("/var/log/mail.log", justNow, connect, warning)
	h.writeFile("/var/log/messages", justNow, login, warning)

	both := []wantLog{{"file:/var/log/mail.log", "Postfix"}, {"file:/var/log/messages", "Dovecot"}}
	h.wantDiscovered(both, noneSkipped)
}

// The catch-all file receives only the level info, and few of Postfix's lines are warnings.
func TestSyslogFileWithRareLevelIsKept(t *testing.T) {
	h := newMailHost(t)
	login := syslogLineAged(time.Hour, "dovecot", "imap-login: Login")
	connect := syslogLineAged(time.Minute, "postfix/smtpd[7]", "connect from unknown[192.0.2.7]")
	failure := syslogLineAged(time.Minute, "postfix/smtpd[7]", "warning: unknown[192.0.2.7]: SASL LOGIN authentication failed")
	connects := slices.Repeat([]string{connect}, 20)
	h.writeFile("/var/log/mail.log", justNow, slices.Concat([]string{failure}, connects)...)
	h.writeFile("/var/log/messages", justNow, slices.Concat([]string{login}, connects)...)

	both := []wantLog{{"file:/var/log/mail.log", "Postfix"}, {"file:/var/log/messages", "Dovecot"}}
	h.wantDiscovered(both, noneSkipped)
}

func TestEximIsReadFromOneLog(t *testing.T) {
	const (
		both     = "syslog : ROOT/exim/%slog"
		ownFiles = "file:/exim/mainlog file:/exim/rejectlog "
		mailLog  = "file:/var/log/mail.log"
	)
	login := syslogLineAged(justNow, "dovecot", "imap-login: Login")
	copied := syslogLineAged(justNow, "exim[70]", eximLineAged(justNow, "rejected"))
	oldCopy := syslogLineAged(time.Hour, "exim[70]", eximLineAged(time.Hour, "rejected"))

	for _, tt := range []struct {
		name, setting, syslogLine string
		lastInJournal             time.Duration // age of Exim's last record; 0 without a journal
		want                      string
	}{
		{"files and syslog", both, copied, 0, mailLog},
		{"dated files and syslog", "ROOT/exim/%slog%D:syslog", copied, 0, mailLog},
		{"another facility", both, cronLine, 0, ownFiles + mailLog},
		{"another facility since an hour", both, oldCopy, 0, ownFiles + mailLog},
		{"syslog turned off", "ROOT/exim/%slog", copied, 0, ownFiles + mailLog},
		{"journal", both, copied, time.Second, "journal:mail"},
		{"journal, filtered by syslog", both, cronLine, time.Second, "journal:mail"},
		{"journal, another facility", both, oldCopy, time.Hour, ownFiles + "journal:mail"},
		{"journal, syslog turned off", "ROOT/exim/%slog", copied, time.Second, ownFiles + "journal:mail"},
	} {
		h := newMailHost(t)
		h.setEximLogPath(tt.setting)
		h.writeFile("/exim/mainlog", justNow, eximLineAged(justNow, "rejected"))
		h.writeFile("/exim/rejectlog", justNow, eximLineAged(justNow, "rejected"))
		h.writeFile("/var/log/mail.log", justNow, tt.syslogLine, login)
		if tt.lastInJournal > 0 {
			h.fakeJournal(time.Now().Add(-tt.lastInJournal), "exim4.service", "dovecot.service")
		}

		found := h.search()
		if got := h.names(found.Inputs); got != tt.want || len(found.Warnings) > 0 {
			t.Errorf("%s: selected %q with the warnings %q, want %q and none", tt.name, got, found.Warnings, tt.want)
		}
		if tt.want != "journal:mail" {
			continue
		}

		// Exim's past lines must be in either the file or the journal.
		log := found.Inputs[0]
		wantUnits(t, log, []string{"exim4.service", "dovecot.service"}, "")
		if got, want := slices.Contains(log.uncopiedUnits, "exim4.service"), tt.syslogLine != copied; got != want {
			t.Errorf("%s: Exim's past lines are read from the journal: %t, want %t", tt.name, got, want)
		}
	}
}

// After a rotation, syslog's file has no line of a quiet Exim.
func TestQuietEximStaysInSyslog(t *testing.T) {
	h := newMailHost(t)
	h.setEximLogPath("syslog : ROOT/exim/%slog")
	login := syslogLineAged(time.Minute, "dovecot", "imap-login: Login")
	h.writeFile("/exim/mainlog", time.Hour, eximLineAged(time.Hour, "rejected"))
	h.writeFile("/var/log/mail.log", time.Minute, syslogLineAged(time.Hour, "exim[70]", "rejected"), login)
	h.opts.followed = h.search().Inputs

	h.writeFile("/var/log/mail.log", time.Minute, login)
	if got, want := h.names(h.search().Inputs), "file:/var/log/mail.log"; got != want {
		t.Errorf("selected %q, want %q", got, want)
	}

	h.writeFile("/exim/mainlog", justNow, eximLineAged(justNow, "not in syslog"))
	if got, want := h.names(h.search().Inputs), "file:/exim/mainlog file:/var/log/mail.log"; got != want {
		t.Errorf("selected %q after a line that syslog lacks, want %q", got, want)
	}
}

// startAuto follows the logs from the checkpoints, without searching again.
func (h *mailHost) startAuto(found Result, checkpoints map[string][]byte) *logtest.MultiRun {
	fileOpts := tail.FileOptions{ParseTimestamp: logtest.ParseTimestamp, PollInterval: 10 * time.Millisecond}
	opts := AutoOptions{
		File:                  fileOpts,
		Checkpoints:           checkpoints,
		InitialRescanInterval: time.Hour,
	}
	return logtest.StartMulti(h.t, NewAuto(found, opts), checkpoints)
}

// The previous run has read both files, and lines were written while the agent was stopped.
func TestReplacingFileResumesAtItsCheckpoint(t *testing.T) {
	h := newMailHost(t)
	mailLog, syslog := h.opts.underRoot("/var/log/mail.log"), h.opts.underRoot("/var/log/syslog")
	one, two := lineAged(time.Hour, "one"), lineAged(time.Minute, "two")
	h.writeFile("/var/log/mail.log", justNow, one)
	r := h.startAuto(Result{Inputs: []Log{{File: mailLog}}}, nil)
	r.WantLines(one)
	r.Stop()
	checkpoints := r.Checkpoints

	h.writeFile("/var/log/syslog", justNow, one, dovecotSyslogLine)
	r = h.startAuto(Result{Inputs: []Log{{File: syslog}}}, nil)
	r.WantLines(one, dovecotSyslogLine)
	r.Stop()
	checkpoints[fileID(syslog)] = r.Checkpoints[fileID(syslog)]

	logtest.AppendTo(t, mailLog, two+"\n")
	logtest.AppendTo(t, syslog, two+"\n")
	r = h.startAuto(h.search(), checkpoints)
	r.WantLines(two)
	if r.Checkpoints[fileID(mailLog)] != nil {
		t.Error("the replaced file still has a checkpoint, so its lines would be read again if it is selected later")
	}
}

func TestOutdatedCheckpointIsIgnored(t *testing.T) {
	log := Log{File: "/var/log/syslog", replaces: []string{"/var/log/exim/main-*"}}
	for lag, want := range map[time.Duration]bool{time.Second: false, time.Hour: true} {
		now := time.Now()
		in := NewAuto(Result{Inputs: []Log{log}}, AutoOptions{Checkpoints: map[string][]byte{
			"file:/var/log/syslog":      stream.Checkpoint{Time: now.Add(-lag).UnixMicro()}.Encode(),
			"file:/var/log/exim/main-1": stream.Checkpoint{Time: now.UnixMicro()}.Encode(),
		}})
		if got := in.checkpoints[log.Name()] == nil; got != want {
			t.Errorf("a checkpoint that is %v behind is ignored: %t, want %t", lag, got, want)
		}
	}
}
