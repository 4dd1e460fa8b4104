package daemons

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// noServer is the index that ForLine and ForUnit return for any other program.
const noServer = -1

// TestDaemonTableListsEverySupportedMTA checks that All has a user, a unit and a tag for every mail server that
// package maillog parses, and that each line of maillog's corpus is attributed to a server.
func TestDaemonTableListsEverySupportedMTA(t *testing.T) {
	mailServers := maillog.MTANames()[maillog.Auto+1 : maillog.Format] // all names but "auto" and "format"
	for _, name := range mailServers {
		isComplete := func(d Daemon) bool {
			return strings.EqualFold(d.Name, name) && len(d.users) > 0 && len(d.Units) > 0 && len(d.tags) > 0
		}
		if !slices.ContainsFunc(All, isComplete) {
			t.Errorf("All has no entry for %s with users, units and tags", name)
		}

		mta, _ := maillog.ParseMTA(name)
		isMTA := mta != maillog.Dovecot
		if isMTA && !slices.Contains(slices.Collect(maps.Values(ByProcess())), mta) {
			t.Errorf("All has no entry for %s with its MTA and processes", name)
		}

		lines := syslogLinesWithEvents(t, name)
		if len(lines) < 3 {
			t.Errorf("the corpus has %d syslog lines for %s, want at least 3", len(lines), name)
		}
		for _, line := range lines {
			_, afterHost, _ := strings.Cut(line, " mx1 ")
			if strings.HasPrefix(afterHost, "auth") || strings.HasPrefix(afterHost, "last message repeated") {
				continue // PAM writes "auth" lines to auth.log, and syslogd writes the repeat notices
			}
			if server, _ := ForLine([]byte(line)); server == noServer {
				t.Errorf("ForLine(%.120q) = %d, want a mail server", line, server)
			}
		}
	}
}

// syslogLinesWithEvents returns the lines in maillog's corpus for a mail server that have a syslog header and yield an
// event. Only such lines need a tag, because direct logs are found by path.
func syslogLinesWithEvents(t *testing.T, name string) (found []string) {
	t.Helper()
	corpus, err := os.ReadFile("../../parse/maillog/testdata/" + name + ".txt")
	must(t, err)

	// In the corpus, each sample line is followed by a line with its event, or with "none".
	lines := strings.Split(string(corpus), "\n")
	for i, line := range lines[:len(lines)-1] {
		_, afterHost, _ := strings.Cut(line, " mx1 ")
		event, isSample := strings.CutPrefix(lines[i+1], "\t= ")
		if isSample && event != "none" && afterHost != "" {
			found = append(found, line)
		}
	}
	return found
}

func TestDiscoveryRecognizesDovecotInstances(t *testing.T) {
	for text, want := range map[string]int{
		"dovecot2[7]: master: starting up":     Dovecot,
		"backend: imap-login: Login: user=<a>": Dovecot,
		"backend: job done":                    noServer,
		"tickets[7]: imap-login: Login":        noServer,
	} {
		if got, _ := ForLine([]byte("Mar  2 10:00:00 mx1 " + text)); got != want {
			t.Errorf("ForLine(%q) = %d, want %d", text, got, want)
		}
	}
}

func TestDaemonForLineRecognizesSyslogTags(t *testing.T) {
	const header = "Dec 10 08:00:00 mx1 "
	tests := []struct {
		want int
		line string
	}{
		{Postfix, header + "postfix/smtpd[71]: connect from unknown[192.0.2.1]"},
		{Postfix, "2026-12-10T08:00:00.123456+01:00 mx1 postfix-in/smtpd[7]: x"},
		{Postfix, header + "mx2/submission/smtpd[7]: x"},
		{Postfix, "<22>1 2026-12-10T08:00:00Z mx1 postfix/smtpd 7 - - x"},
		{Postfix, "Dec 10 08:00:00 [postfix/smtpd] x"},
		{Dovecot, header + "dovecot: imap-login: Login: user=<anna>, method=PLAIN, rip=192.0.2.1, lip=192.0.2.9"},
		{OpenSMTPD, header + "smtpd[7]: 0123456789abcdef smtp connected address=..."},
		{Sendmail, header + "sm-mta[7]: x"},
		{Exim, header + "exim[7]: x"},
		{Courier, header + "imapd-ssl: LOGIN FAILED"},
		{Cyrus, header + "cyrus/imaps[7]: badlogin"},
		{noServer, header + "CRON[7]: (root) CMD (true) by postfix/smtpd[71]: dovecot: connect"},
		{noServer, header + "kernel: postfix/smtpd[7]: x"},
		{noServer, ""},
		{noServer, "     "},
	}
	for _, tt := range tests {
		if got, _ := ForLine([]byte(tt.line)); got != tt.want {
			t.Errorf("ForLine(%q) = %d, want %d", tt.line, got, tt.want)
		}
	}
}

func TestDaemonForUnitRecognizesMailUnits(t *testing.T) {
	for unit, want := range map[string]int{
		"postfix@-.service":        Postfix,
		"postfix@mx2.service":      Postfix,
		"dovecot.service":          Dovecot,
		"exim4.service":            Exim,
		"opensmtpd.service":        OpenSMTPD,
		"smtpd.service":            OpenSMTPD,
		"courier-imap-ssl.service": Courier,
		"cyrus-imapd.service":      Cyrus,
		"sm-client.service":        Sendmail,
		"ssh.service":              noServer,
		"postfix.slice":            noServer,
		"":                         noServer,
	} {
		if got := ForUnit(unit); got != want {
			t.Errorf("ForUnit(%q) = %d, want %d", unit, got, want)
		}
	}
}
